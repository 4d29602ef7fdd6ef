package PVE::AbstractConfig;

# What tailmox uses of libpve-guest-common-perl (docs/dev/facts/no-quorum.md).
use strict;
use warnings;
use PVE::Cluster;

sub load_config {
  my ($class, $vmid) = @_;
  return PVE::Cluster::cfs_read_file($class->cfs_config_path($vmid));
}

sub write_config {
  my ($class, $vmid, $config) = @_;
  PVE::Cluster::cfs_write_file($class->cfs_config_path($vmid), $config);
}

# Only the mock has the following functions. The sections end up under the same keys as in Proxmox VE 9.
sub from_text {
  my $section = my $config = {};
  for (split /\n/, $_[0]) {
    if (/^\[(?:PENDING|pve:pending)\]/) { $section = $config->{pending} = {} }
    elsif (/^\[special:(.+)\]/) { $section = $config->{'special-sections'}{$1} = {} }
    elsif (/^\[(.+)\]/) { $section = $config->{snapshots}{$1} = {} }
    elsif (/^#(.*)/) { $section->{description} .= "$1\n" }
    elsif (/^([\w.-]+):\s*(.*)/) { $section->{$1} = $2 }
  }
  return $config;
}

sub to_text {
  my %values = %{ $_[0] };
  my ($notes, $pending, $special, $snapshots) = delete @values{qw(description pending special-sections snapshots)};
  return join '',
    map("#$_\n", split /\n/, $notes // ''),
    map("$_: $values{$_}\n", sort keys %values),
    $pending ? "\n[PENDING]\n" . to_text($pending) : '',
    map("\n[special:$_]\n" . to_text($special->{$_}), sort keys %{ $special // {} }),
    map("\n[$_]\n" . to_text($snapshots->{$_}), sort keys %{ $snapshots // {} });
}

1;
