package PVE::QemuServer;

# What tailmox uses of qemu-server (docs/dev/facts/proxmox.md#another-number).
use strict;
use warnings;
use PVE::QemuConfig;
use PVE::QemuServer::Monitor;

sub check_running {
  my ($vmid, $nocheck) = @_;
  return -e "/run/qemu-server/$vmid.pid" if $nocheck && !-f "/etc/pve/qemu-server/$vmid.conf";
  die "unable to find configuration file for VM $vmid on this node\n" if !-f "/etc/pve/qemu-server/$vmid.conf";
  open(my $status, '-|', 'qm', 'status', $vmid) or die "qm: $!\n";
  return scalar(<$status>) !~ /stopped/;
}

sub parse_vm_config { return PVE::AbstractConfig::from_text($_[1]) }

# Only the mock has these two, for its executable.
sub load_text {
  my ($vmid) = @_;
  return PVE::AbstractConfig::to_text(PVE::QemuConfig->load_config($vmid));
}

sub write_text {
  my ($vmid, $text) = @_;
  PVE::QemuConfig->write_config($vmid, PVE::AbstractConfig::from_text($text));
}

1;
