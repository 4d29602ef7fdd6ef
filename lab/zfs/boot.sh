# The first process of a host's ZFS kernel: network, the pool as Proxmox's installer makes it, then the agent.
set -e
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
hostname -F /host/etc/hostname
ip address add 10.99.0.2/30 dev vec0
ip link set vec0 up

if [ -e /host/usr/lib/lab-zfs/lvm.sh ]; then . /host/usr/lib/lab-zfs/lvm.sh; fi

if [ -e /host/usr/lib/lab-zfs/no-rpool ]; then
  zpool import -a -d /dev || true
else
  # Without -f: a pool that cannot be imported is never overwritten.
  zpool import -d /dev/ubda rpool 2>/dev/null || zpool create -o ashift=12 -O compression=on rpool /dev/ubda
  zfs create -p rpool/data
fi

# There is no udev to name the volumes.
cat > /bin/zfs-exec <<'END'
#!/bin/sh
# Only after a change: each program that starts here takes a tenth of a second.
volumes="$(zfs list -Ho name,guid -t volume) $(echo /dev/zd*)"
if [ "$volumes" != "$(cat /named 2>/dev/null)" ]; then
  for device in /dev/zd*; do
    name=/dev/zvol/$(zvol_id "$device" 2>/dev/null) || continue
    [ ! "$name" -ef "$device" ] || continue
    mkdir -p "${name%/*}"
    ln -sf "$device" "$name"
  done
  echo "$volumes" >/named
fi
exec "$@"
END
chmod +x /bin/zfs-exec

exec /host/usr/lib/lab-zfs/agent kernel
