package PVE::API2::LXC::Status;

# The part of a container's start that needs /etc/pve (docs/dev/facts/no-quorum.md).
use strict;
use warnings;
use PVE::LXC;

sub vm_start {
  my ($vmid) = @_;
  PVE::Cluster::check_cfs_quorum();
  PVE::LXC::prepare_start($vmid);
}

1;
