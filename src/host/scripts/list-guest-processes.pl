# Prints "TOOL VMID OWNER LOCK" for each guest process on this node, also for those that qm and pct do not list because
# the node lacks their configuration. OWNER is "-" if no node has one, and "?" if that is unknown. LOCK is "-" for none.
# "idle VMID" follows for a guest with the lock "migrate" if no task on this node is migrating it.
# The optional argument is the root directory. See docs/dev/facts/proxmox.md#guest-processes.
use strict;
my $root = $ARGV[0] // '';

sub text {
    open(my $file, '<', "$root$_[0]") or return undef;
    local $/;
    return scalar <$file>;
}

sub names {
    opendir(my $folder, "$root$_[0]") or return ();
    return sort grep { !/^\./ } readdir $folder;
}

sub processes {
    my %found;
    for my $id (map { /^(\d+)\.pid$/ } names('/run/qemu-server')) {
        # The file outlives a VM that was killed, and another process may have its ID by now.
        my ($pid) = (text("/run/qemu-server/$id.pid") // '') =~ /^(\d+)/ or next;
        my $command = text("/proc/$pid/cmdline") // '';
        $found{"qm $id"} = 1 if $command =~ m{^/usr/bin/(?:kvm|qemu)} && $command !~ /\0-id\0(?!$id\0)/;
    }
    my $sockets = text('/proc/net/unix') // die "cannot read /proc/net/unix: $!\n";
    $found{"pct $_"} = 1 for $sockets =~ m{ \@/var/lib/lxc/(\d+)/command$}mg;
    return \%found;
}

sub owner {
    my ($tool, $id) = split / /, $_[0];
    my $folder = $tool eq 'qm' ? 'qemu-server' : 'lxc';
    my @nodes = names('/etc/pve/nodes');
    # A configuration that is moving to another node can be missed once.
    for my $node (@nodes, @nodes) {
        my $config = text("/etc/pve/nodes/$node/$folder/$id.conf");
        next if !defined $config && $!{ENOENT};
        return '? -' if !defined $config;
        $config =~ s/^\[.*//ms;
        return "$node " . ($config =~ /^lock:\s*(\S+)/m ? $1 : '-');
    }
    return @nodes && -e "$root/etc/pve/.members" ? '- -' : '? -';
}

# Trying to take the lock could make a migration fail, so this looks for its inode among the locks that are held.
sub is_idle {
    my $locks = text('/proc/locks') // return 0;
    my $inode = (stat "$root/var/lock/pve-manager/pve-migrate-$_[0]")[1] // return $!{ENOENT};
    return $locks !~ /:$inode /;
}

my %owners = map { $_ => owner($_) } keys %{ processes() };
my @idle = grep { is_idle($_) } map { /(\d+)/ } grep { $owners{$_} =~ / migrate$/ } sort keys %owners;
# A guest that has stopped meanwhile may have been migrated or deleted since.
print "$_ ", $owners{$_} // '? -', "\n" for sort keys %{ processes() };
print "idle $_\n" for @idle;
