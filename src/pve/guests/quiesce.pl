# Arguments: run|release qm|pct VMID (docs/dev/facts/lvm-thin.md#taking-a-version).
#
# "run" reads a request as JSON, and runs its command while the guest writes nothing. Its last line is "done", "busy" if a
# task has the guest's lock, or "changed" if the configuration is not the expected one or the guest has not stood still.
#
# A marker file is written before each freeze or pause, and "release" undoes what the markers say. systemd runs it however
# "run" has ended. What the owner has paused or frozen gets no marker.
use strict;
use warnings;
use Digest::SHA qw(sha1_hex);
use Fcntl qw(:flock);
use JSON::PP qw(decode_json);
use POSIX qw(WNOHANG _exit);
use Time::HiRes qw(sleep clock_gettime CLOCK_MONOTONIC);

my ($verb, $tool, $vmid) = @ARGV;
my $root = $ENV{TAILMOX_ROOT} // '';
# "unthawed" is a freeze of an earlier run that could not be undone. "hasty" is a guest that has ended a freeze by itself.
my ($frozen, $paused, $unthawed, $hasty) = map { "$root/run/tailmox/quiesce-$vmid.$_" } qw(frozen paused unthawed hasty);
my $is_vm = $tool eq 'qm';
my ($relies_on_freeze, $has_thawed_early);
$SIG{PIPE} = sub { };

my $outcome = eval { $verb eq 'run' ? run(decode_json(join '', <STDIN>)) : do { release(60); '' } };
print STDERR $@ if !defined $outcome;
print "\n$outcome\n" if $outcome;
exit(defined $outcome ? 0 : 1);

sub run {
    my ($request) = @_;
    my $is_expected = sub { sha1_hex(text_of("$root$request->{path}")) eq $request->{sha1} };
    # Loading Proxmox's modules takes a second, for which the lock is not needed.
    load_modules($request->{agent}) if $is_vm && instance();
    release_earlier();
    my $unlock = lock_briefly() or return 'busy';
    my $outcome = eval {
        return 'changed' if !$is_expected->();
        my $instance = instance();
        # The agent of a paused VM would get the request when the VM is resumed.
        ($is_vm ? \&quiesce_vm : \&quiesce_container)->($request) if $instance && is_running();
        my $was_still = !is_running();
        run_within($request->{seconds}, @{ $request->{command} });
        my $is_undisturbed = instance() eq $instance && !($was_still && is_running());
        $is_undisturbed && $is_expected->() ? 'done' : 'changed';
    };
    my $error = $@;
    eval { release(60); 1 } or $error .= $@;
    $unlock->();
    die $error if $error;
    return $outcome if !($relies_on_freeze && $has_thawed_early);
    mark($hasty, instance());
    return 'changed';
}

# An agent that has gone for good must not end the guest's replication. It may also be merely busy with our freeze, so
# each run tries again for as long as this instance of the guest lives.
sub release_earlier {
    rename $unthawed, $frozen if !-e $frozen;
    my $is_released = eval { release(0); 1 };
    $has_thawed_early = 0;
    return if $is_released;
    my $error = $@;
    die $error if !is_running();
    unlink $paused;
    rename $frozen, $unthawed;
}

# Proxmox's commands wait 10 s for this lock, so a child gives it up before one of them can fail.
sub lock_briefly {
    my $folder = "$root/run/lock/" . ($is_vm ? 'qemu-server' : 'lxc');
    mkdir $folder;
    open my $lock, '>>', $is_vm ? "$folder/lock-$vmid.conf" : "$folder/pve-config-$vmid.lock" or die "$folder: $!\n";
    return if !within(2, sub { flock $lock, LOCK_EX | LOCK_NB });
    my $child = fork // die "fork: $!\n";
    if (!$child) {
        close $_ for *STDOUT, *STDERR;
        sleep 7;
        flock $lock, LOCK_UN;
        _exit(0);
    }
    return sub { flock $lock, LOCK_UN; kill 'KILL', $child; waitpid $child, 0 };
}

sub quiesce_container {
    my ($request) = @_;
    # LVM freezes a mounted file system for its snapshot, which is enough for one disk.
    return if $request->{disks} < 2;
    # A process that waits for a frozen FUSE server can never be frozen itself. The volumes are then a moment apart.
    return if $request->{fuse} && serves_fuse(@{ $request->{fuse} });
    mark($frozen, instance());
    run_within(30, 'timeout', 25, 'lxc-freeze', '-n', $vmid);
}

# A pause costs the VM that time on its clock, so it is only for several disks that could change between their snapshots.
sub quiesce_vm {
    my ($request) = @_;
    my $has_several = $request->{disks} > 1;
    if ($request->{agent} && may_freeze() && freeze_status() eq 'thawed') {
        # A frozen agent does not answer this question.
        my $is_enough = $has_several && $request->{attached} - freezable_disks() < 2;
        mark($frozen, instance());
        # As in Proxmox's own snapshots, a freeze that fails leaves the disks as a power failure would.
        PVE::QemuConfig->__snapshot_freeze($vmid, 0);
        $relies_on_freeze = $is_enough && text_of($hasty) ne instance() . "\n" && freeze_status() eq 'frozen';
    }
    return if !$has_several || $relies_on_freeze || !is_running();
    mark($paused, instance(), pause_tasks());
    qmp('stop');
}

sub may_freeze {
    load_modules(1);
    PVE::Cluster::cfs_update();
    return (PVE::QemuConfig->__snapshot_check_freeze_needed($vmid, PVE::QemuConfig->load_config($vmid), 0))[1];
}

sub freeze_status {
    return eval { qmp('guest-fsfreeze-status') } // '';
}

# How many disks have a file system that the agent freezes. It leaves out ZFS, and disks that a program uses directly.
sub freezable_disks {
    my $systems = eval { qmp('guest-get-fsinfo') };
    return 0 if ref $systems ne 'ARRAY';
    my @disks = map { @{ $_->{disk} // [] } } grep { $_->{type} !~ /^(?:vfat|iso9660|udf|cdfs|zfs)$/i } @$systems;
    my %addresses = map { join(' ', @{ $_->{'pci-controller'} }{qw(bus slot function)}, @$_{qw(bus-type bus target unit)}) => 1 } @disks;
    return scalar keys %addresses;
}

# The command is find-fuse-server.pl, which a backup asks too.
sub serves_fuse {
    my (@command) = @_;
    open my $output, '-|', @command, $vmid, $root or die "find-fuse-server.pl: $!\n";
    my $answer = <$output> // '';
    close $output;
    return $answer ne "none\n";
}

sub release {
    my ($seconds) = @_;
    for my $marker (grep { -e } $paused, $frozen) {
        my ($instance, @tasks) = split /\n/, text_of($marker);
        my $undo = $marker eq $paused ? sub { resume(@tasks) } : sub { thaw($seconds > 0) };
        my $attempt = sub { eval { $undo->() if $instance && instance() eq $instance; 1 } or do { sleep 1; 0 } };
        within($seconds, $attempt) or die "guest $vmid could not be resumed or thawed: $@";
        unlink $marker;
    }
}

sub resume {
    my %known = map { $_ => 1 } @_;
    qmp('cont') if qmp('query-status')->{status} eq 'paused' && !grep { !$known{$_} } pause_tasks();
}

sub thaw {
    my ($is_patient) = @_;
    return run_within(30, 'lxc-unfreeze', '-n', $vmid) if !$is_vm;
    qmp('guest-ping', 3) if !$is_patient;
    # Proxmox waits as long, because a thaw runs the guest's own hooks.
    my $answer = qmp('guest-fsfreeze-thaw', 180);
    # Windows ends a freeze by itself after 10 s, and then answers with an error.
    die "the guest agent has refused\n" if ref $answer && qmp('guest-fsfreeze-status') ne 'thawed';
    $has_thawed_early = ref $answer || !$answer;
}

# The owner can pause the VM during our pause, once the lock has been given up.
sub pause_tasks {
    return text_of("$root/var/log/pve/tasks/active") =~ /^(UPID:\S+:qmpause:$vmid:)\S* .* OK$/mg;
}

# The ID of the guest's process, or an empty string if it is off.
sub instance {
    return lxc_info('-p') if !$is_vm;
    my ($pid) = text_of("$root/run/qemu-server/$vmid.pid") =~ /^(\d+)/;
    return $pid && text_of("$root/proc/$pid/cmdline") =~ /\b$vmid\.pid\0/ ? $pid : '';
}

sub is_running {
    return $is_vm ? instance() && qmp('query-status')->{status} eq 'running' : lxc_info('-s') eq 'RUNNING';
}

# It prints nothing for a container that has never run on this node.
sub lxc_info {
    open my $output, '-|', 'lxc-info', '-q', '-H', @_, '-n', $vmid or die "lxc-info: $!\n";
    return (<$output> // '') =~ s/\s+//gr;
}

# The monitor alone takes a third of the time.
sub load_modules {
    my ($with_agent) = @_;
    require PVE::QemuServer if $with_agent;
    require PVE::QemuServer::Monitor;
}

sub qmp {
    my ($command, $seconds) = @_;
    load_modules();
    return PVE::QemuServer::Monitor::mon_cmd($vmid, $command, timeout => $seconds // 30);
}

# A command that is late is left to finish, because killing LVM can block the pool.
sub run_within {
    my ($seconds, @command) = @_;
    my $child = fork // die "fork: $!\n";
    if (!$child) {
        exec { $command[0] } @command or _exit(127);
    }
    within($seconds, sub { waitpid $child, WNOHANG }) or die "guest $vmid may be kept waiting for only $seconds s\n";
    die "the command ended with status " . ($? >> 8 || $?) . "\n" if $?;
}

sub within {
    my ($seconds, $holds) = @_;
    my $end = clock_gettime(CLOCK_MONOTONIC) + $seconds;
    until ($holds->()) {
        return 0 if clock_gettime(CLOCK_MONOTONIC) > $end;
        sleep 0.005;
    }
    return 1;
}

sub mark {
    my ($path, @lines) = @_;
    open my $file, '>', $path or die "$path: $!\n";
    print $file map { "$_\n" } @lines;
    close $file or die "$path: $!\n";
}

sub text_of {
    open my $file, '<', $_[0] or return $!{ENOENT} || $!{ESRCH} ? '' : die "$_[0]: $!\n";
    return join '', <$file>;
}
