# The commands that transfer.ts runs. A volume is named VG/LV.
use IO::Poll ();

my %VERBS = (
    send => \&send_volume,
    receive => \&receive_volume,
    sums => \&print_sums,
    digest => \&print_digest,
    differ => \&print_differing,
    unshared => \&print_unshared,
    needed => \&print_needed,
    unmatched => \&print_unmatched,
    written => \&print_written,
);

my $heartbeat = sub { };

sub run_verb {
    my ($verb, @arguments) = @_;
    my $last = time;
    $on_tick = sub {
        return if abs(time - $last) < 20;
        $last = time;
        # A command gets no signal when its SSH connection ends.
        my $poll = IO::Poll->new;
        $poll->mask(\*STDOUT, IO::Poll::POLLHUP());
        die "nobody waits for the result\n" if $poll->poll(0) > 0;
        $heartbeat->();
    };
    $VERBS{$verb}->(@arguments);
}

sub heading { return "format 1, $_[0] onto $_[1] from byte $_[2]" }

sub send_volume {
    my ($name, $identity, $from, $on, @base) = @_;
    my ($volume, $base) = open_volumes(O_RDONLY, $name, @base);
    for ([$volume, $identity], $base ? [$base, $on] : ()) {
        my ($one, $tag) = @$_;
        die "$one->{name} is not the expected snapshot\n" if $one->{attr} !~ /^.r/ || !grep { $_ eq $tag } tags_of($one);
    }
    my $heading = heading($identity, $on, $from);
    put('H', $volume->{size}, length $heading, $heading);
    $heartbeat = sub { put('P', 0, 0); flush_stream() };
    $on eq 'unknown' ? send_unmatched($volume, $from) : send_changes($volume, $base, $from);
    flush_zeros();
    put('E', 0, 0);
    flush_stream();
}

sub receive_volume {
    my ($name, $limit) = @_;
    my $input = decompressed_input();
    # O_EXCL fails if the volume is mounted, or if another receiver has it.
    my ($volume) = open_volumes(O_RDWR | O_EXCL, $name);
    my %copy = map { /^tmx\.copy\.(\w+)=(.*)/ } tags_of($volume);
    die "$name is not an unfinished copy\n" if !$copy{of} || !$copy{on};
    my $table = output_of('dmsetup', 'table', device_name($volume->{pool}) . '-tpool');
    my ($sectors) = $table =~ / thin-pool \S+ \S+ (\d+)/ or die "$volume->{pool} is not a thin pool\n";
    @$volume{qw(limit saved chunk)} = ($limit, $copy{at} // 0, $sectors * 512);
    $volume->{is_zeroing} = $table !~ /skip_block_zeroing/;
    my (undef, $size, undef, $heading) = take_record($input);
    die "the stream is not meant for $name\n" if $heading ne heading(@copy{qw(of on)}, $volume->{saved});
    die "$name has $volume->{size} bytes instead of $size; the extent sizes of the volume groups may differ\n"
        if $size != $volume->{size};
    my ($reached, $last) = (0, time);
    push @cleanups, sub { checkpoint($volume, $reached) };
    while (1) {
        my ($kind, $at, $length, $data) = take_record($input);
        die "the stream is damaged\n" if $kind !~ /[DZPE]/ || $at + $length > $size;
        last if $kind eq 'E';
        write_data($volume, $at, $data) if $kind eq 'D';
        write_zeros($volume, $at, $length) if $kind eq 'Z';
        $reached = max($reached, $at - $at % $volume->{chunk}) if $kind eq 'P';
        next if abs(time - $last) < 30;
        checkpoint($volume, $reached);
        $last = time;
    }
    pop @cleanups;
    make_durable($volume);
}

# A pool whose metadata fails drops its latest mappings, and becomes read-only.
sub make_durable {
    my ($volume) = @_;
    $volume->{handle}->sync or write_failed($volume);
    no_room("the thin pool $volume->{pool} has become read-only") if pool_status($volume->{pool})->{mode} eq 'ro';
}

sub checkpoint {
    my ($volume, $reached) = @_;
    return if $volume->{has_failed} || $reached <= $volume->{saved};
    make_durable($volume);
    my $before = $volume->{saved};
    $volume->{saved} = $reached;
    lvm('lvchange', '--deltag', "tmx.copy.at=$before", '--addtag', "tmx.copy.at=$reached", $volume->{name});
}

sub print_sums {
    my ($name, $from) = @_;
    my ($volume) = open_volumes(O_RDONLY, $name);
    each_span($volume, changed_ranges($from, $volume), sub { print span_sum(@_) });
    print span_sum($volume->{size}, '');
}

sub print_digest {
    my ($name, @range) = @_;
    print digest_of(open_volumes(O_RDONLY, $name), @range), "\n";
}

sub print_differing {
    my ($volume, $base) = sort { $b->{size} <=> $a->{size} } open_volumes(O_RDONLY, @_);
    my $blocks = 0;
    each_read($volume, changed_ranges(0, $volume, $base), sub {
        my ($at, $new) = @_;
        my $old = read_base($base, $at, length $new);
        $blocks += grep { substr($new, $_ * $BLOCK, $BLOCK) ne substr($old, $_ * $BLOCK, $BLOCK) } 0 .. length($new) / $BLOCK;
    });
    print $BLOCK * ($blocks || $volume->{size} != $base->{size}), "\n";
}

sub print_unshared {
    my @pair = @_ > 1 ? describe_volumes(@_) : ();
    my $is_of_one_disk = @pair && $pair[0]{origin} ne '' && $pair[0]{origin} eq $pair[1]{origin} && is_pool_active(@pair);
    print $is_of_one_disk ? unopened_changes(@pair) : bytes_in(changed_ranges(0, open_volumes(O_RDONLY, @_))), "\n";
}

sub bytes_in {
    my ($ranges, $bytes) = (@_, 0);
    while (my ($start, $end) = $ranges->()) { $bytes += $end - $start }
    return $bytes;
}

sub print_needed {
    my ($volume, $base) = open_volumes(O_RDONLY, @_);
    my $bytes = 0;
    each_span($volume, changed_ranges(0, $volume, $base), sub {
        my ($at, $span) = @_;
        $bytes += length $span if $span ne read_base($base, $at, length $span);
    });
    print "$bytes\n";
}

sub print_unmatched {
    my ($volume) = open_volumes(O_RDONLY, @_);
    my ($ranges, $bytes) = (changed_ranges(0, $volume), 0);
    my $theirs = take(\*STDIN, 24);
    each_span($volume, $ranges, sub {
        my ($at, $span) = @_;
        $theirs = take(\*STDIN, 24) while unpack('Q>', $theirs) < $at && !is_last_sum($theirs);
        $bytes += length $span if $theirs ne span_sum($at, $span);
    });
    $theirs = take(\*STDIN, 24) until is_last_sum($theirs);
    print "$bytes\n";
}

# The other volume may be smaller, so the end of its list is recognised by the checksum of nothing.
sub is_last_sum { return $_[0] eq span_sum(unpack('Q>', $_[0]), '') }

# Proxmox must be able to remove the disk at any time, so it is not opened.
sub print_written {
    my ($disk, $snapshot) = describe_volumes(@_);
    open_volumes(O_RDONLY, $snapshot->{name}) if !is_pool_active($snapshot);
    print unopened_changes($disk, $snapshot) ? "yes\n" : "no\n";
}

sub is_pool_active { return -e '/dev/mapper/' . device_name($_[0]{pool}) . '-tpool' }

# The bytes in which two volumes differ, from the metadata alone, which spares activating and deactivating them. A thin ID
# could go to another volume meanwhile, so the answer "none" counts only after a second look at their UUIDs.
sub unopened_changes {
    # A snapshot has the external origin of its disk.
    my $bytes = bytes_in(changed_ranges(0, map { +{ %$_, backing => '' } } @_));
    my $identities = sub { join ' ', map { @$_{qw(uuid id size)} } @_ };
    return $bytes || ($identities->(describe_volumes(map { $_->{name} } @_)) eq $identities->(@_) ? 0 : $_[0]{size});
}

sub describe_volumes {
    my @fields = qw(lv_full_name pool_lv thin_id lv_kernel_minor lv_size lv_uuid origin lv_attr lv_tags);
    my $report = output_of(qw(lvs --noheadings --separator | --units b --nosuffix -o), join(',', @fields), @_);
    return map {
        my %volume = (name => $_);
        (my $pool, @volume{qw(id minor size uuid origin attr tags)}) =
            $report =~ /^ *\Q$_\E\|([^|]+)\|(\d+)\|(-?\d+)\|(\d+)\|([^|]+)\|([^|]*)\|([^|]+)\|(\S*)/m
            or die "$_ is not a thin volume\n";
        +{ %volume, pool => s{/.*}{/$pool}r };
    } @_;
}

sub tags_of { return split /,/, $_[0]{tags} }

# The lock keeps one reader from deactivating a volume that another is about to open.
sub activation_lock { return own_lock('activation', 600) // die "another sync has waited ten minutes for LVM\n" }

# Their facts are read once they are open. They cannot be removed then, so their thin IDs cannot go to other volumes.
sub open_volumes {
    my ($flags, @names) = @_;
    my $lock = activation_lock();
    my %inactive = map { $_ => 1 } grep { !-e "/dev/$_" } @names;
    lvm(qw(lvchange -ay -K), sort keys %inactive) if %inactive;
    my @volumes = eval { open_nodes($flags, map { [$_, "/dev/$_"] } @names) };
    die $@ if $was_interrupted;
    if (!@volumes) {
        # A link of udev can be missing or stale, whereas the kernel makes these nodes itself.
        $inactive{ $_->{name} } = 1 for grep { $_->{minor} < 0 } describe_volumes(@names);
        lvm(qw(lvchange -ay -K), sort keys %inactive) if %inactive;
        @volumes = open_nodes($flags, map { [$_->{name}, "/dev/dm-$_->{minor}"] } describe_volumes(@names));
    }
    $_->{was_inactive} = $inactive{ $_->{name} } for @volumes;
    push @cleanups, sub { close_volumes(@volumes) };
    return @volumes;
}

# It takes pairs of a name and a path. Device numbers are reused, so each device is compared with LVM's once it is open.
sub open_nodes {
    my ($flags, @nodes) = @_;
    my @devices = map { open_device($_->[1], $flags) } @nodes;
    return map {
        my $device = shift @devices;
        die "$device->{path} is not the device of $_->{name}\n" if (minor_of($device->{handle}) // $_->{minor}) != $_->{minor};
        +{ %$_, %$device };
    } describe_volumes(map { $_->[0] } @nodes);
}

# Without udev, LVM makes nodes of its own, which are named after the volume.
sub minor_of {
    my ($handle) = @_;
    return $1 if (readlink('/proc/self/fd/' . fileno $handle) // '') =~ m{/dm-(\d+)\b[^/]*$};
    my $number = (stat $handle)[6];
    return -b _ ? $number & 0xff | $number >> 12 & 0xfff00 : undef;
}

# Proxmox's own volumes stay active, because it may be about to use them.
sub close_volumes {
    $on_tick = sub { };
    close($_->{handle}) for @_;
    my $lock = activation_lock();
    my @ours = grep { $_->{name} =~ m{/tmx} || $_->{was_inactive} && $_->{name} !~ m{/(?:vm-|base-|snap_vm-)} } @_;
    my @unused = grep { -e "/dev/$_" && device_info($_, 'open') == 0 } map { $_->{name} } @ours;
    lvm('lvchange', '-an', @unused) if @unused;
}
