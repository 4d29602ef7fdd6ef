#!/bin/bash
# Runs thin-speed-inside.ts on a throwaway copy of a Proxmox root, with an sshd that only it can reach. thin-speed.ts
# starts this in new namespaces, where it is the first process, and so collects the CPU time of orphans.
set -eu
lower=$1 work=$2 bun=$3
shift 3
mkdir "$work/memory" "$work/root"
mount -t tmpfs tmpfs "$work/memory"
mkdir "$work/memory/upper" "$work/memory/work"
root=$work/root
mount -t overlay overlay -o "lowerdir=$lower,upperdir=$work/memory/upper,workdir=$work/memory/work" "$root"
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
mount -t tmpfs -o size=90% tmpfs "$root/tmp"
mount -t tmpfs tmpfs "$root/run"
cp "$bun" "$root/tmp/bun"
cp "$work/thin-speed-inside.js" "$root/tmp"
ip link set lo up
# Each end gets half of the cores, as if it were a host of its own.
half=$(($(nproc) / 2))
taskset -c "$half-$(($(nproc) - 1))" chroot "$root" sh -ec '
  rm -rf /root/.ssh
  mkdir /root/.ssh /run/sshd
  for key in /root/.ssh/id_ed25519 /tmp/host; do ssh-keygen -q -t ed25519 -N "" -f $key; done
  cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
  /usr/sbin/sshd -f /dev/null -h /tmp/host -o ListenAddress=127.0.0.1 -o UsePAM=yes'
taskset -c "0-$((half > 0 ? half - 1 : 0))" chroot "$root" env -i HOME=/root PATH=/usr/sbin:/usr/bin /tmp/bun /tmp/thin-speed-inside.js "$@"
# bash would otherwise replace itself with the last command.
exit
