# shellcheck shell=sh
# Arguments: VMID. Stops that guest if it runs on this node, and then prints "stopped".
# The guest's configuration has moved to another node, so `qm stop` would refuse. On SIGTERM, QEMU completes the writes
# that it has accepted.
vm=/run/qemu-server/$1.pid
if pkill -F "$vm" -f '^/usr/bin/(kvm|qemu)' 2>/dev/null; then pidwait -F "$vm" 2>/dev/null; echo stopped
elif lxc-info -sHn "$1" 2>/dev/null | grep -qv STOPPED; then lxc-stop --kill -n "$1" && echo stopped; fi
