# Gives volumes to another guest. qm and pct can only do that together with a change of both configurations, and choose
# the names themselves.
# Arguments: the new VMID, then the volume ID and the new name of each volume.
use strict;
use PVE::Storage;
my ($vmid, @volumes) = @ARGV;
my $storages = PVE::Storage::config();
while (my ($volid, $name) = splice(@volumes, 0, 2)) {
  # Proxmox does not repeat a rename if the dataset is busy for a moment (docs/dev/facts/zfs.md#busy-datasets).
  for (my $left = 10; !eval { PVE::Storage::rename_volume($storages, $volid, $vmid, $name); 1 }; $left--) {
    die $@ if !$left || $@ !~ /dataset is busy/;
    sleep 1;
  }
}
