# Asks the programs that use something to end, and prints how many there were. It takes "volume VG/LV" or "lock PATH".
# fuser would do that, but a Proxmox VE host need not have it.
use strict;
use warnings;

sub end_users {
    my ($kind, $name) = @_;
    my %paths = map { $_ => 1 } $kind eq 'lock' ? $name : nodes_of($name);
    # Only the links are read, because looking at an open file can hang together with its file system.
    my %users = map { m{/(\d+)/fd/} ? ($1 => 1) : () } grep { $paths{ readlink($_) // '' } } glob '/proc/[0-9]*/fd/*';
    print kill('TERM', keys %users), "\n";
    return;
}

# The kernel is asked, because a stale link of udev could lead to a guest's disk.
sub nodes_of {
    my ($name) = @_;
    my $minor = eval { device_info($name, 'minor') } // return;
    return ("/dev/dm-$minor", '/dev/mapper/' . device_name($name));
}
