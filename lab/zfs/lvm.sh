# Part of boot.sh: the volume group as Proxmox's installer makes it. LVM's programs run in the host's root, for the sake
# of its libraries and /etc/lvm, but see only this kernel's devices.
for directory in dev proc sys; do mount -o bind /$directory /host/$directory; done
mkdir -p /host/run/lvm /host/run/lock/lvm
for directory in run/lvm run/lock/lvm; do mount -t tmpfs tmpfs /host/$directory; done
mount -o bind /host/usr/lib/lab-zfs/sbin /host/usr/sbin
export DM_DISABLE_UDEV=1
lvm() { chroot /host /usr/sbin/lvm "$@"; }

if [ -e /host/var/lib/lab-zfs/has-lvm ]; then
  # A real host also boots with a damaged pool.
  lvm vgchange -aay || true
else
  lvm vgcreate pve /dev/ubdb
  lvm lvcreate -L 8M -n swap pve
  lvm lvcreate -L 8M -n root pve
  lvm lvcreate --type thin-pool -L 3G --chunksize 64K --poolmetadatasize 16M -n data pve
  touch /host/var/lib/lab-zfs/has-lvm
  sync /host/var/lib/lab-zfs/has-lvm
fi
