package PVE::QemuConfig;

# What tailmox uses of qemu-server (docs/dev/facts/proxmox.md#another-number).
use strict;
use warnings;
use PVE::Tools;
use parent 'PVE::AbstractConfig';

sub cfs_config_path { return "qemu-server/$_[1].conf" }

sub lock_config {
  my ($class, $vmid, $code) = @_;
  mkdir '/var/lock/qemu-server';
  my $result = PVE::Tools::lock_file("/var/lock/qemu-server/lock-$vmid.conf", 10, $code);
  die $@ if $@;
  return $result;
}

# No VM of the mock has an agent that could freeze it.
sub __snapshot_check_freeze_needed { return (1, 0) }

1;
