package PVE::LXC;

# What tailmox uses of pve-container (docs/dev/facts/proxmox.md#another-number). The mock's containers never run.
use strict;
use warnings;
use PVE::LXC::Config;

sub check_running { return undef }

# Only the mock has these two. As in Proxmox, a start writes the configuration if it has pending changes.
sub prepare_start {
  my ($vmid) = @_;
  my $config = load_unlocked($vmid);
  my $pending = delete $config->{pending} or return;
  PVE::LXC::Config->write_config($vmid, { %$config, %$pending });
}

sub load_unlocked {
  my ($vmid) = @_;
  my $config = PVE::LXC::Config->load_config($vmid);
  die "CT is locked ($config->{lock})\n" if $config->{lock};
  return $config;
}

1;
