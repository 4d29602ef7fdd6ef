package PVE::QemuServer;

# What tailmox uses of qemu-server (docs/facts/proxmox.md#another-number).
use strict;
use warnings;

sub check_running {
  my ($vmid, $nocheck) = @_;
  return -e "/run/qemu-server/$vmid.pid" if $nocheck && !-f "/etc/pve/qemu-server/$vmid.conf";
  die "unable to find configuration file for VM $vmid on this node\n" if !-f "/etc/pve/qemu-server/$vmid.conf";
  open(my $status, '-|', 'qm', 'status', $vmid) or die "qm: $!\n";
  return scalar(<$status>) !~ /stopped/;
}

1;
