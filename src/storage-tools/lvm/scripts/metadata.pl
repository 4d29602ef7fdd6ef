# Finds the chunks in which two thin volumes differ, from the B-trees that map their chunks to the pool's. It skips the
# subtrees that they share, whereas thin_delta loads both trees into memory (docs/dev/facts/lvm-thin.md#the-metadata).
use List::Util qw(min max);

sub open_metadata {
    my ($pool, $block) = @_;
    my $metadata = open_device('/dev/mapper/' . device_name($pool) . '_tmeta', O_RDONLY);
    my $superblock = read_checked($metadata, $block, 160774);
    my ($magic, $version, $root, $details, $sectors, $features) = unpack('@32 Q< V @320 Q<2 V @360 V', $superblock);
    die "the metadata of $pool has a format that this tailmox does not know\n"
        if $magic != 27022010 || $version > 2 || $features;
    return { %$metadata, superblock => $superblock, root => $root, details => $details, chunk => $sectors * 512 };
}

# Each block begins with its checksum and its own number.
sub read_checked {
    my ($metadata, $block, $salt) = @_;
    my $data = read_at($metadata, $block * 4096, 4096);
    my ($checksum, $number) = unpack('V x4 Q<', $data);
    return $data
        if $number == $block && ($metadata->{skips_checksums} || $checksum == (crc32c(substr($data, 4)) ^ $salt));
    die "block $block of $metadata->{path} is damaged\n";
}

my (@crc_low, @crc_high);

sub crc32c {
    if (!@crc_low) {
        # A CRC is linear, so the tables for both halves of a word follow from its single bits.
        @crc_low = @crc_high = (0);
        for my $bit (0 .. 31) {
            my ($crc, $table) = (1 << $bit, $bit < 16 ? \@crc_low : \@crc_high);
            $crc = ($crc >> 1) ^ ($crc & 1 ? 0x82f63b78 : 0) for 1 .. 32;
            push @$table, map { $_ ^ $crc } @$table;
        }
    }
    my $crc = 0xffffffff;
    $crc = $crc_low[($crc ^= $_) & 0xffff] ^ $crc_high[$crc >> 16] for unpack('V*', $_[0]);
    return $crc;
}

# The values of an inner node are blocks, each of which has no key below its own.
sub read_node {
    my ($metadata, $block) = @_;
    my $data = read_checked($metadata, $block, 121107);
    my ($flags, $count, $capacity, $value_size) = unpack('x4 V x8 V3', $data);
    die "block $block of $metadata->{path} is not a node\n" if "$flags $value_size" !~ /^(?:1 8|2 8|2 24)$/;
    # Of a volume's details, only the transaction that has created it is needed.
    my ($value, $start) = ($value_size == 8 ? 'Q<' : '(x8 Q< x8)', 32 + 8 * $capacity);
    return ($flags == 1, [unpack("x32 Q<$count", $data)], [unpack("x$start $value$count", $data)]);
}

# Returns the "root" or the "details" of the volume with this thin ID, if the pool has it.
sub look_up {
    my ($metadata, $tree, $id) = @_;
    my $block = $metadata->{$tree};
    while (1) {
        my ($is_inner, $keys, $values) = read_node($metadata, $block);
        my $index = (grep { $keys->[$_] <= $id } 0 .. $#$keys)[-1] // return;
        return $keys->[$index] == $id ? $values->[$index] : undef if !$is_inner;
        $block = $values->[$index];
    }
}

# Reports the first chunk and the count of each difference, in order. A single volume is compared with an empty one.
# Nodes outside the chunks from `$first` to before `$end` are not read, so the reports are only right within those.
sub walk_trees {
    my ($metadata, $first, $end, $report, @ids) = @_;
    # These stacks hold what is left of each tree, as [key, value, is a node], with the lowest key on top.
    my ($new, $old) = ((map { [[0, look_up($metadata, 'root', $_) // die("no volume has ID $_\n"), 1]] } @ids), []);
    while (@$new || @$old) {
        my ($one, $other) = ($new->[-1], $old->[-1]);
        if ($one && $other && $one->[1] == $other->[1] && $one->[2] == $other->[2]
            && ($one->[2] || $one->[0] == $other->[0])) {
            pop @$_ for $new, $old;
            next;
        }
        my $key = min(map { $_ ? $_->[0] : () } $one, $other);
        last if $key >= $end;
        my @lowest = grep { @$_ && $_->[-1][0] == $key } $new, $old;
        my @unread = grep { $_->[-1][2] } @lowest;
        if (!@unread) {
            pop @$_ for @lowest;
            $report->($key, 1);
        }
        for my $stack (@unread) {
            my ($is_inner, $keys, $values) = read_node($metadata, pop(@$stack)->[1]);
            if ($is_inner || $one && $other) {
                # The low bits of a mapping are a time.
                my $shift = $is_inner ? 0 : 24;
                my $skipped = 0;
                $skipped++ while $skipped < $#$keys && $keys->[$skipped + 1] <= $first;
                push @$stack, map { [$keys->[$_], $values->[$_] >> $shift, $is_inner] } reverse $skipped .. $#$keys;
            } elsif (@$keys && $keys->[-1] - $keys->[0] == $#$keys) {
                $report->($keys->[0], scalar @$keys);
            } else {
                $report->($_, 1) for @$keys;
            }
        }
    }
}

# Returns a function that yields the start and the end of each range after `$from` in which a volume may differ from its
# base, or from zeros. The ranges wait in a file, so that the reservation ends before any data is read.
sub changed_ranges {
    my ($from, $volume, $base) = @_;
    die "$volume->{name} and $base->{name} are in different pools\n" if $base && $base->{pool} ne $volume->{pool};
    local $ENV{TMPDIR} = '/var/tmp';
    open(my $file, '+>:raw', undef) or die "cannot create a file in /var/tmp: $!\n";
    $_->{backing} //= backing_of($_) for $volume, $base // ();
    with_reservation($volume->{pool}, sub {
        my $metadata = open_metadata($volume->{pool}, $_[0]);
        # A base that was shrunk still shares the chunks beyond its end, but its copies do not have them.
        my $common = $base ? min($base->{size}, $volume->{size}) : 0;
        store_ranges($file, $metadata, $from, $common, $volume, $base);
        store_ranges($file, $metadata, max($from, $common), $volume->{size}, $volume);
    });
    flush_checked($file, 'to /var/tmp');
    seek($file, 0, 0) or die "cannot read from /var/tmp: $!\n";
    return sub {
        defined read($file, my $range, 16) or die "cannot read from /var/tmp: $!\n";
        return unpack('Q2', $range);
    };
}

# Names what a volume shows where its tree has no chunk: '' for zeros, or the device of an external origin. Only the
# kernel's table has that for a snapshot (docs/dev/facts/lvm-thin.md#external-origins). Any other table matches no other volume.
sub backing_of {
    my ($volume) = @_;
    my $table = output_of('dmsetup', 'table', device_name($volume->{name}));
    return $table =~ /\A0 \d+ thin \d+:\d+ \d+ ?(\d+:\d+|)\s*\z/ ? $1 : $volume->{name};
}

sub store_ranges {
    my ($file, $metadata, $from, $to, @volumes) = @_;
    return if $from >= $to;
    my ($backing, $other) = ((map { $_->{backing} } @volumes), '');
    return print $file pack('Q2', $from, $to) if $backing ne $other;
    my ($first, $next) = (0, 0);
    my $store = sub {
        my ($start, $end) = (max($from, $first * $metadata->{chunk}), min($to, $next * $metadata->{chunk}));
        print $file pack('Q2', $start, $end) if $start < $end;
    };
    my $report = sub {
        my ($chunk, $count) = @_;
        die "the mappings in $metadata->{path} are out of order\n" if $chunk < $next;
        if ($chunk > $next) {
            $store->();
            $first = $chunk;
        }
        $next = $chunk + $count;
    };
    walk_trees($metadata, (map { $_ / $metadata->{chunk} } $from, $to), $report, map { $_->{id} } @volumes);
    $store->();
}
