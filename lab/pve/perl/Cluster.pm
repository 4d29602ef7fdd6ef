package PVE::Cluster;

# What tailmox uses of libpve-cluster-perl (docs/dev/facts/no-quorum.md). The only files that it knows are those of guests.
use strict;
use warnings;
use PVE::Tools;

# Unit tests give it a directory of their own. The match untaints the path.
my ($mount) = (($ENV{LAB_PVE_ROOT} // '') . '/etc/pve') =~ /(.*)/;

sub check_cfs_quorum {
  my ($only_asks) = @_;
  return 1 if ((lstat "$mount/local")[2] // 0) & 0200;
  return 0 if $only_asks;
  die "cluster not ready - no quorum?\n";
}

# The mock has no cache to refresh.
sub cfs_update { return }

sub cfs_read_file {
  my ($name) = @_;
  return PVE::AbstractConfig::from_text(PVE::Tools::file_get_contents("$mount/$name"));
}

sub cfs_write_file {
  my ($name, $config) = @_;
  PVE::Tools::file_set_contents("$mount/$name", PVE::AbstractConfig::to_text($config));
}

1;
