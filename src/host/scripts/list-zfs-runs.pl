# Prints "process PID START" for each living process that Proxmox's replication state names. If there is one, it adds
# "job ID SENT TOTAL" for each job whose log has not ended, in bytes. TOTAL covers the disks that the run has begun.
# A log gets a line every second, so it is summed up here. See docs/dev/facts/zfs.md#the-progress-of-a-run.
use strict;
use warnings;

sub text {
    open(my $file, '<', $_[0]) or return '';
    local $/ = undef;
    return <$file> // '';
}

sub bytes {
    my ($number, $unit) = @_;
    return $number * 1024**index('BKMGT', $unit);
}

sub print_progress {
    my ($job) = @_;
    open(my $log, '<', "/var/log/pve/replicate/$job") or return;
    my ($earlier, $total, %sent) = (0, 0);
    while (my $line = <$log>) {
        return if $line =~ /: end replication job/;
        if ($line =~ /: total estimated size is ([\d.]+)([BKMGT])/) {
            ($earlier, $total, %sent) = ($total, $total + bytes($1, $2));
        }
        # The count begins again with each snapshot of a stream.
        elsif ($line =~ /: \d\d:\d\d:\d\d +([\d.]+)([BKMGT]) +(\S+)/) {
            $sent{$3} = bytes($1, $2);
        }
    }
    $earlier += $_ for values %sent;
    printf "job %s %.0f %.0f\n", $job, $earlier, $total;
    return;
}

my $is_running;
for my $pid (text('/var/lib/pve-manager/pve-replication-state.json') =~ /"pid"\s*:\s*"?(\d+)/g) {
    my ($fields) = text("/proc/$pid/stat") =~ /.*\) (.*)/s or next;
    my ($state, $start) = (split / /, $fields)[0, 19];
    next if $state eq 'Z';
    print "process $pid $start\n";
    $is_running = 1;
}
if ($is_running && opendir(my $logs, '/var/log/pve/replicate')) {
    print_progress($_) for sort grep { /^\d+-\d+$/ } readdir $logs;
}
