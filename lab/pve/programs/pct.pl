#!/usr/bin/perl -T
# A start gets as far as the point where LXC would take over. Every command fails in the end.
use strict;
use warnings;
use PVE::API2::LXC::Status;

PVE::API2::LXC::Status::vm_start("$1") if "@ARGV" =~ /^start (\d+)$/;
die "the mock runs no containers\n";
