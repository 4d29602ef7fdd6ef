# Counts the QDevice's vote again as soon as another node or the QDevice host is back. Its arguments are a command that
# succeeds if that host responds. A reload or restart of corosync restores the vote as well.
is_ignored() { corosync-cmapctl -g quorum.device.votes 2>/dev/null | grep -q '= 0$'; }
is_alone() { corosync-quorumtool -s | grep -Eq '^Nodes: +1$'; }
while is_ignored && is_alone && ! "$@" 2>/dev/null; do sleep 2; done
if is_ignored; then corosync-cmapctl -s quorum.device.votes u32 1; fi
grep -Eq '^[[:space:]]*device[[:space:]]*\{' /etc/corosync/corosync.conf || exit 0
systemctl reset-failed corosync-qdevice
systemctl restart corosync-qdevice
