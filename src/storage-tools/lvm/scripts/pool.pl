# The kernel's side of a thin pool, and the reservation of a snapshot of its metadata. A pool is named VG/POOL.
use Fcntl qw(:DEFAULT :flock);
use IO::Handle;

my $RESERVATIONS = '/var/lib/tailmox/thin-reservations';

# Long reads and waits call this often.
my $on_tick = sub { };

sub output_of {
    open(my $pipe, '-|', @_) or die "cannot run $_[0]: $!\n";
    my $text = join('', <$pipe>);
    close($pipe) or die "$_[0] $_[1] failed\n";
    return $text;
}

sub device_info { return output_of(qw(dmsetup info -c --noheadings -o), $_[1], device_name($_[0])) =~ s/\s//gr }

sub tell_pool { output_of('dmsetup', 'message', device_name($_[0]) . '-tpool', 0, $_[1]) }

sub pool_status {
    my ($pool) = @_;
    my %status;
    @status{qw(transaction metadata_used metadata_total used total held mode)} =
        output_of(qw(dmsetup status --noflush), device_name($pool) . '-tpool') =~
        m{ thin-pool (\d+) (\d+)/(\d+) (\d+)/(\d+) (\S+) (\S+)} or die "the thin pool $pool has failed\n";
    return \%status;
}

# The lock lasts as long as the handle. Returns nothing if it is still taken after this many seconds.
sub try_lock {
    my ($path, $seconds) = @_;
    for (0 .. $seconds * 10) {
        sysopen(my $lock, $path, O_RDWR | O_CREAT, 0600) or die "cannot open $path: $!\n";
        # LVM deletes its lock files.
        return $lock if flock($lock, LOCK_EX | LOCK_NB) && (stat $lock)[1] == ((stat $path)[1] // -1);
        $on_tick->();
        select(undef, undef, undef, 0.1);
    }
    return;
}

sub own_lock {
    my ($name, $seconds) = @_;
    mkdir('/run/tailmox', 0700);
    return try_lock('/run/tailmox/thin-' . device_name($name) . '.lock', $seconds);
}

# A pool has one reservation, which names no owner and outlives a power failure. So ours are recorded on the disk first.
sub with_reservation {
    my ($pool, $work) = @_;
    my $lock = own_lock($pool, 3600) or die "another sync has been reading the metadata of $pool for an hour\n";
    release_own($pool);
    my $status = pool_status($pool);
    die "another program has reserved a snapshot of the metadata of $pool\n" if $status->{held} ne '-';
    no_room("the thin pool $pool is full or read-only") if $status->{mode} eq 'ro';
    record_reservation($pool, 'intended');
    my $is_reserved;
    my $has_worked = eval {
        tell_pool($pool, 'reserve_metadata_snap');
        $is_reserved = 1;
        my $held = pool_status($pool)->{held};
        record_reservation($pool, $held);
        $work->($held);
        pool_status($pool)->{held} eq $held or die "another program has released the metadata of $pool\n";
    };
    my $error = $@;
    # If the kernel has refused, another program was faster.
    my $was_refused = !$is_reserved && $error =~ /^dmsetup/ && $? >> 8;
    $was_refused ? record_reservation($pool, undef) : release_own($pool, 1);
    die $error if !$has_worked;
}

# The record is a symbolic link, because that is written in one step and needs no free block.
sub record_reservation {
    my ($pool, $held) = @_;
    my $path = "$RESERVATIONS/" . device_name($pool);
    mkdir($_) for $RESERVATIONS =~ s{/[^/]+$}{}r, $RESERVATIONS;
    unlink("$path~");
    my $is_done = defined $held ? symlink($held, "$path~") && rename("$path~", $path) : unlink($path);
    my $directory;
    $is_done && open($directory, '<', $RESERVATIONS) && $directory->sync or die "cannot write $path: $!\n";
}

# The caller holds the pool's lock. Returns whether there was a reservation of ours.
sub release_own {
    my ($pool, $is_from_this_run) = @_;
    my $recorded = readlink("$RESERVATIONS/" . device_name($pool)) // return 0;
    my $held = pool_status($pool)->{held};
    my $is_ours = $held ne '-' && ($recorded eq $held || $recorded eq 'intended');
    # An old record can match by chance, so nothing is released while anything but the pool has the metadata open.
    return 0 if $is_ours && !$is_from_this_run && device_info("${pool}_tmeta", 'open') > 1;
    tell_pool($pool, 'release_metadata_snap') if $is_ours;
    record_reservation($pool, undef);
    return $is_ours;
}

sub no_room {
    $failure_status = 28;
    die "$_[0]\n";
}
