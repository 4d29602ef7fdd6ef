# shellcheck shell=sh
# Arguments: VMID [spare]. Stops that guest if it runs on this node, and then prints "stopped". With "spare" it stops
# nothing, and prints "running", or "starting" if a task may be about to start the guest.
# The guest's configuration has moved to another node, so `qm stop` would refuse. On SIGTERM, QEMU completes the writes
# that it has accepted.
vm=/run/qemu-server/$1.pid
qemu='^/usr/bin/(kvm|qemu)'
container_runs() { lxc-info -sHn "$1" 2>/dev/null | grep -qv STOPPED; }
if [ "${2-}" = spare ]; then
  # A start holds this lock from reading the configuration until the process exists, so the lock is tested first
  # (docs/dev/facts/proxmox.md#guest-processes).
  state=''
  for lock in "/run/lock/qemu-server/lock-$1.conf" "/run/lock/lxc/pve-config-$1.lock"; do
    [ ! -e "$lock" ] || flock -n "$lock" true || state=starting
  done
  if pgrep -F "$vm" -f "$qemu" >/dev/null 2>&1 || container_runs "$1"; then state=running; fi
  echo "$state"
elif pkill -F "$vm" -f "$qemu" 2>/dev/null; then pidwait -F "$vm" 2>/dev/null; echo stopped
elif container_runs "$1"; then lxc-stop --kill -n "$1" && echo stopped; fi
