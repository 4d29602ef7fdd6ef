# Runs LVM commands where nothing of tailmox can kill them. programs.ts joins the files of this directory into programs,
# which all begin with this one and udev.pl.
use strict;
use warnings;
use POSIX ();

my $failure_status = 1;
my ($was_interrupted, @cleanups);

# Perl's own status after `die` may be 255, which would look like a failure of ssh.
sub main {
    my ($work) = @_;
    $ENV{PATH} .= ':/usr/sbin:/sbin';
    $ENV{LVM_SUPPRESS_FD_WARNINGS} = 1;
    $SIG{$_} = sub { $was_interrupted = 1; die "it was interrupted\n" } for qw(TERM INT HUP PIPE);
    my $has_worked = eval { $work->(@ARGV); flush_checked(\*STDOUT, 'the output'); 1 };
    my $error = $@;
    $SIG{$_} = sub { } for qw(TERM INT HUP PIPE);
    eval { $_->(); 1 } or print STDERR $@ for reverse @cleanups;
    # Neither LVM nor the kernel says what keeps a volume busy.
    print STDERR $error, $error =~ /busy|in use|used by another device/ ? describe_holders(@ARGV) : ();
    POSIX::_exit($has_worked ? 0 : $failure_status);
}

# Perl also flushes when a buffer is full and before each fork, and drops what it could not write then. Only `close`
# brings the error of that write back into `$!` (docs/dev/facts/hosts.md#failed-writes-in-perl).
sub flush_checked {
    my ($handle, $what) = @_;
    return if $handle->flush && !$handle->error;
    close($handle);
    die "cannot write $what: $!\n";
}

sub run_lvm {
    my @command;
    for my $word (@_, ';') {
        $word eq ';' ? lvm(splice @command) : push @command, $word;
    }
}

# The owner's threshold for extending a pool must not end a sync or a failover, whose room tailmox has checked itself. LVM
# refuses before it changes anything. The override is not the rule, because LVM would also pass it on to the kernel's
# table of the pool (docs/dev/facts/lvm-thin.md#refused-volumes).
sub lvm {
    my @command = @_;
    hide_from_udev();
    return if eval { run_shielded('backup/archive=0', @command); 1 };
    die $@ if $@ !~ /^Cannot create new thin volume, .* reached threshold/m;
    return run_shielded('backup/archive=0 activation/thin_pool_autoextend_threshold=100', @command);
}

# SIGKILL in the middle of an LVM command leaves a guest's disk suspended (docs/dev/facts/lvm-thin.md#killed-commands).
# The command therefore shares no session, pipe or cgroup with this process, which may be killed at any time.
sub run_shielded {
    my ($config, $program, @arguments) = @_;
    my $output = file_in_memory();
    my $pid = child(sub {
        POSIX::setsid();
        open(STDIN, '<', '/dev/null') && open(STDOUT, '>', '/dev/null') && open(STDERR, '>&', $output) or die "$!\n";
        if (open(my $score, '>', '/proc/self/oom_score_adj')) { syswrite($score, '-1000') }
        my @scope = (qw(systemd-run --quiet --collect --scope), "--description=tailmox: $program", '--');
        become(-d '/run/systemd/system' ? @scope : (), $program, '--config', $config, @arguments);
    });
    waitpid($pid, 0);
    return if $? == 0;
    seek($output, 0, 0);
    die join('', map { s/^ +//r } <$output>) || "$program gave no reason\n";
}

# On a full root file system, a file in /tmp would lose the reason for which a command has failed.
sub file_in_memory {
    local $ENV{TMPDIR} = '/run';
    open(my $file, '+>', undef) or die "cannot create a temporary file: $!\n";
    return $file;
}

sub child {
    my ($work) = @_;
    my $pid = fork() // die "cannot start a process: $!\n";
    return $pid if $pid;
    $SIG{$_} = 'DEFAULT' for qw(TERM INT HUP PIPE);
    eval { $work->() };
    print STDERR $@;
    POSIX::_exit($@ ? 1 : 0);
}

sub become {
    no warnings 'exec';
    exec { $_[0] } @_ or die "cannot run $_[0]: $!\n";
}
