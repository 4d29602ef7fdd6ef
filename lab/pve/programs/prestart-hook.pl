#!/usr/bin/perl
# On a real host, LXC runs this hook in a process of its own, which checks the quorum again (docs/dev/facts/no-quorum.md).
use strict;
use warnings;
use PVE::LXC;

PVE::Cluster::check_cfs_quorum();
PVE::LXC::load_unlocked($ENV{LXC_NAME} // $ARGV[0]);
