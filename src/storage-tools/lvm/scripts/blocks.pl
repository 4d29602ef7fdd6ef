# The stream between two volumes. Each record has a kind, an offset, a length, and a CRC of the whole stream so far:
#   H  the size of the volume, with a text that says what is copied onto what
#   D  data
#   Z  zeros
#   P  everything before this offset has been sent
#   E  the end
use Compress::Raw::Zlib ();
use Digest::SHA ();

my $BLOCK = 4096;
# Checksums cover this much. Every chunk size is a multiple of it.
my $SPAN = 65536;
# Perl shares these when it passes them on.
my %zeros_of = map { $_ => "\0" x $_ } $BLOCK, $SPAN, $PIECE;

sub zeros { return $zeros_of{ $_[0] } // "\0" x $_[0] }

sub is_zero { return $_[0] eq zeros(length $_[0]) }

sub each_piece {
    my ($start, $end, $visit) = @_;
    while ($start < $end) {
        my $length = min($end - $start, $PIECE - $start % $PIECE);
        $visit->($start, $length);
        $start += $length;
    }
}

sub each_read {
    my ($volume, $ranges, $visit) = @_;
    while (my ($start, $end) = $ranges->()) {
        each_piece($start, $end, sub { $visit->($_[0], read_at($volume, @_)) });
    }
}

sub each_span {
    my ($volume, $ranges, $visit) = @_;
    my $buffer = new_buffer();
    my $visit_spans = sub {
        my ($start, $length) = @_;
        read_into($buffer, $volume, $start, $length);
        for (my $at = 0; $at < $length; $at += $SPAN) {
            my $span = substr($buffer->{bytes}, $buffer->{start} + $at, min($SPAN, $length - $at));
            $visit->($start + $at, $span) if !is_zero($span);
        }
    };
    while (my @range = $ranges->()) { each_piece(@range, $visit_spans) }
}

# Both ends run the scripts of one node, and no checksum is stored, so a release may choose another function. OpenSSL's is
# several times as fast as Perl's own, and Proxmox needs its module. Loading that takes longer than a small sync.
my $sha256;

sub span_sum {
    $sha256 //= eval { require Net::SSLeay; Net::SSLeay->can('SHA256') } // \&Digest::SHA::sha256;
    return pack('Q> a16', $_[0], $sha256->($_[1]));
}

# A checksum of a volume's size, and of its contents in a range.
sub digest_of {
    my ($volume, $from, $to) = @_;
    $to = min($to // $volume->{size}, $volume->{size});
    my $ranges = changed_ranges($from //= 0, { %$volume, size => $to });
    # A sync may wait for the locks that are taken before and after this, so only the reading is idle.
    push @cleanups, sub { output_of(qw(ionice -c 0 -p), $$) };
    output_of(qw(ionice -c 3 -p), $$);
    my $digest = Digest::SHA->new(256)->add(pack('Q>', $volume->{size}));
    each_span($volume, with_sampled_gaps($volume, $from, $to, $ranges), sub { $digest->add(span_sum(@_)) });
    return $digest->hexdigest;
}

# A transfer skips the same gaps as a digest, so data in them would be missing from a replica that passes for equal. This
# reads the first span of the gaps, and about 500 others, which differ from run to run.
sub with_sampled_gaps {
    my ($volume, $at, $to, $ranges) = @_;
    my ($to_skip, $most) = (0, ($to - $at) / $SPAN / 250);
    return sub {
        my @range = $ranges->();
        my $end = $range[0] // $to;
        while ($at + $to_skip < $end) {
            $at += $to_skip;
            die "$volume->{name} has data at byte $at, which its pool does not list, so no sync copies it\n"
                if !is_zero(read_at($volume, $at, min($SPAN, $end - $at)));
            $to_skip = $SPAN * (1 + int rand $most);
        }
        $to_skip -= $end - $at;
        $at = $range[1];
        return @range;
    };
}

sub has_zero_block {
    for (my $at = 0; $at < length $_[0]; $at += $BLOCK) {
        return 1 if !vec($_[0], $at / 4, 32) && is_zero(substr($_[0], $at, $BLOCK));
    }
    return 0;
}

# Reports the kind, the offset and the contents of each run of blocks that differ.
sub each_difference {
    my ($offset, $new, $old, $report) = @_;
    return if $new eq $old;
    # Most pieces of a first sync are sent whole, which needs no copy of their blocks.
    return $report->('D', $offset, $new) if is_zero($old) && !has_zero_block($new);
    my $kinds = '';
    for (my $at = 0; $at < length $new; $at += $BLOCK) {
        my $block = substr($new, $at, $BLOCK);
        $kinds .= $block eq substr($old, $at, $BLOCK) ? (is_zero($block) ? 'z' : 'd') : is_zero($block) ? 'Z' : 'D';
    }
    # Zeros that have not changed join those that have, so that the target can free whole chunks.
    while ($kinds =~ /D+|[Zz]+/g) {
        my ($at, $end) = ($-[0], $+[0]);
        my ($kind) = substr($kinds, $at, $end - $at) =~ /([DZ])/ or next;
        $report->($kind, $offset + $at * $BLOCK, substr($new, $at * $BLOCK, ($end - $at) * $BLOCK));
    }
}

sub read_base {
    my ($base, $at, $length) = @_;
    return $base && $at < $base->{size} ? read_at($base, $at, $length) : zeros($length);
}

my ($stream_crc, $unreported, @zeros) = (0, 0);

sub put {
    my ($kind, $at, $length, $data) = (@_, '');
    my $head = pack('a Q> Q>', $kind, $at, $length);
    $stream_crc = Compress::Raw::Zlib::crc32($_, $stream_crc) for $head, $data;
    write_stream($_) for $head . pack('N', $stream_crc), $data;
    adapt_level();
}

# Neighbouring zeros are joined, because the target can only discard whole chunks.
sub put_zeros {
    my ($at, $length) = @_;
    return $zeros[1] += $length if @zeros && $zeros[0] + $zeros[1] == $at;
    flush_zeros();
    @zeros = ($at, $length);
}

sub flush_zeros { put('Z', splice @zeros) if @zeros }

sub put_run {
    my ($kind, $at, $data) = @_;
    return put_zeros($at, length $data) if $kind eq 'Z';
    flush_zeros();
    put('D', $at, length $data, $data);
}

sub put_progress {
    my ($at, $length) = @_;
    return if ($unreported += $length) < $PIECE;
    put('P', @zeros ? $zeros[0] : $at + $length, 0);
    $unreported = 0;
}

sub send_changes {
    my ($volume, $base, $from) = @_;
    # The target's base may once have been larger, and its old data would reappear.
    my $grown = $base ? max($base->{size}, $from) : $volume->{size};
    put('Z', $grown, $volume->{size} - $grown) if $grown < $volume->{size};
    each_read($volume, changed_ranges($from, $volume, $base), sub {
        my ($at, $data) = @_;
        each_difference($at, $data, read_base($base, $at, length $data), \&put_run);
        put_progress($at, length $data);
    });
}

# The target lists the checksums of its spans that are not zero, and then its size.
sub send_unmatched {
    my ($volume, $from) = @_;
    my $ranges = changed_ranges($from, $volume);
    my $theirs = take(\*STDIN, 24);
    my $clear_before = sub {
        while ((my $at = unpack('Q>', $theirs)) < $_[0]) {
            put_zeros($at, min($SPAN, $volume->{size} - $at));
            $theirs = take(\*STDIN, 24);
        }
    };
    each_span($volume, $ranges, sub {
        my ($at, $span) = @_;
        $clear_before->($at);
        my $is_there = unpack('Q>', $theirs) == $at;
        put_run('D', $at, $span) if !$is_there || $theirs ne span_sum($at, $span);
        $theirs = take(\*STDIN, 24) if $is_there;
        put_progress($at, length $span);
    });
    $clear_before->($volume->{size});
    die "the checksums of the target are damaged\n" if $theirs ne span_sum($volume->{size}, '');
}

sub is_readable {
    my ($handle, $seconds) = @_;
    vec(my $bits = '', fileno $handle, 1) = 1;
    return select($bits, undef, undef, $seconds) > 0;
}

sub take {
    my ($handle, $length) = @_;
    my $data = '';
    while (length $data < $length) {
        $on_tick->() until is_readable($handle, 5);
        sysread($handle, $data, $length - length $data, length $data) or die "the stream has ended early\n";
    }
    return $data;
}

sub take_record {
    my ($handle) = @_;
    my ($head, $crc) = unpack('a17 N', take($handle, 21));
    my ($kind, $at, $length) = unpack('a Q> Q>', $head);
    my $data = $kind =~ /[HD]/ ? take($handle, min($length, $PIECE)) : '';
    $stream_crc = Compress::Raw::Zlib::crc32($_, $stream_crc) for $head, $data;
    die "the stream is damaged\n" if $crc != $stream_crc;
    return ($kind, $at, $length, $data);
}

# sshd takes hours to notice that the sender has lost power, and the copy would stay in use for that long.
sub decompressed_input {
    pipe(my $compressed, my $to_zstd) or die "cannot create a pipe: $!\n";
    my $relay = child(sub {
        close($_) for $compressed, \*STDOUT;
        enlarge_pipe($_) for \*STDIN, $to_zstd;
        while (is_readable(\*STDIN, 180) or die "the sender has been silent for three minutes\n") {
            sysread(STDIN, my $data, $PIECE) or last;
            syswrite($to_zstd, $data) == length $data or last;
        }
    });
    push @cleanups, sub { kill('TERM', $relay) };
    pipe(my $plain, my $from_zstd) or die "cannot create a pipe: $!\n";
    enlarge_pipe($plain);
    child(sub {
        open(STDIN, '<&', $compressed) && open(STDOUT, '>&', $from_zstd) or die "$!\n";
        become(qw(zstd -q -d));
    });
    return $plain;
}

sub write_data {
    my ($volume, $at, $data) = @_;
    my ($chunk, $end) = ($volume->{chunk}, $at + length $data);
    for (my $start = $at - $at % $chunk; $start < $end; $start += $chunk) {
        next if $start == ($volume->{last_chunk} // -1);
        $volume->{last_chunk} = $start;
        claim_chunk($volume);
        next if $volume->{is_zeroing} || $at <= $start && $start + $chunk <= $end;
        # Without zeroing, the rest of a new chunk would show old data of other volumes. A new chunk reads as zeros.
        my ($is_empty, @whole) = (1, $start, min($start + $chunk, $volume->{size}));
        each_piece(@whole, sub { $is_empty &&= is_zero(read_at($volume, @_)) });
        each_piece(@whole, sub { write_at($volume, $_[0], zeros($_[1])) }) if $is_empty;
    }
    write_at($volume, $at, $data);
}

# A discard skips partial chunks, and a pool may ignore it altogether. So whatever it has left is overwritten.
sub write_zeros {
    my ($volume, $at, $length) = @_;
    my $BLKDISCARD = 0x1277;
    if ($length >= $volume->{chunk}) {
        claim_chunk($volume);
        ioctl($volume->{handle}, $BLKDISCARD, my $range = pack('Q2', $at, $length));
        delete $volume->{last_chunk};
    }
    each_piece($at, $at + $length, sub {
        my ($start, $data) = ($_[0], read_at($volume, @_));
        each_difference($start, $data, zeros($_[1]), sub { write_data($volume, $_[1], zeros(length $_[2])) });
    });
}

# The guests write to the pool too, so it is checked again after 64 MiB, and more often near its limit.
sub claim_chunk {
    my ($volume) = @_;
    return if --$volume->{allowance} > 0;
    my ($status, $share) = (pool_status($volume->{pool}), $volume->{limit} / 100);
    my $chunks = $status->{total} * $share - $status->{used};
    my $blocks = $status->{metadata_total} * $share - $status->{metadata_used};
    no_room("the thin pool $volume->{pool} is full or read-only") if $status->{mode} ne 'rw';
    no_room('the ' . ($chunks < 1 ? 'data' : 'metadata') . " of $volume->{pool} has reached $volume->{limit} %")
        if min($chunks, $blocks) < 1;
    $volume->{allowance} = min($chunks / 2, $blocks / 2, 2**26 / $volume->{chunk});
}
