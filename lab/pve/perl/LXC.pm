package PVE::LXC;

# What tailmox uses of pve-container (docs/facts/proxmox.md#another-number). The mock's containers never run.
use strict;
use warnings;

sub check_running { return undef }

1;
