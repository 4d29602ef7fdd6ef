# Runs lvs with these arguments, but only on the source or the target of a job on LVM-thin, because it can wake disks.
node=$(uname -n)
grep -qsxE "[[:space:]]+(source|target)[[:space:]]+${node%%.*}[[:space:]]*" /etc/pve/tailmox-replication.cfg || exit 0
exec lvs "$@"
