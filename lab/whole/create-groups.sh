#!/bin/sh
# The only program of the machine's first boot. It creates the volume group of Proxmox's installer, and a second one that
# stands for another node. image.ts then writes the root file system into pve/root, which begins 1 MiB into its disk.
export PATH=/usr/sbin:/usr/bin DM_DISABLE_UDEV=1

create_pool() {
  # The disks are new, so nothing has to clear the metadata.
  lvcreate --config allocation/zero_metadata=0 --type thin-pool -L 200G -c 64k --poolmetadatasize 2G -n data "$1"
}

modprobe dm-thin-pool &&
  vgcreate pve /dev/vda --dataalignment 1m && lvcreate -L 2G -n root pve && create_pool pve &&
  vgcreate offsite /dev/vdb && create_pool offsite &&
  vgchange -an && echo 'The volume groups exist.'
echo o >/proc/sysrq-trigger
sleep 600
