package PVE::LXC::Config;

# What tailmox uses of pve-container (docs/dev/facts/proxmox.md#another-number).
use strict;
use warnings;
use PVE::Tools;
use parent 'PVE::AbstractConfig';

sub cfs_config_path { return "lxc/$_[1].conf" }

sub parse_pct_config { return PVE::AbstractConfig::from_text($_[1]) }

sub lock_config {
  my ($class, $vmid, $code) = @_;
  mkdir '/run/lock/lxc';
  my $result = PVE::Tools::lock_file("/run/lock/lxc/pve-config-$vmid.lock", 10, $code);
  die $@ if $@;
  return $result;
}

1;
