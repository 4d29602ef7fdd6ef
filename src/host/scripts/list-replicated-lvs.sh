# Runs lvs with these arguments, but only in a cluster that replicates a guest on LVM-thin.
grep -qs '^thin:' /etc/pve/tailmox-replication.cfg || exit 0
exec lvs "$@"
