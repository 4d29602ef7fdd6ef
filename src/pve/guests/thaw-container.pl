# Thaws a container as Proxmox does. lxc-unfreeze acts on another cgroup, and leaves the container frozen
# (docs/facts/proxmox.md#snapshots).
# Argument: the VMID.
use strict;
require PVE::LXC;
PVE::LXC::thaw($ARGV[0]);
