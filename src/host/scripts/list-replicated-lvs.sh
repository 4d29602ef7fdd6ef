# Runs lvs with these arguments, but only on the source or the target of a job on LVM-thin, or on the target of a
# directory's mirror, because it can wake disks.
node=$(uname -n)
grep -qsxE "[[:space:]]+(source|target)[[:space:]]+${node%%.*}[[:space:]]*" /etc/pve/tailmox-replication.cfg ||
  grep -qsE "\"target\": ?\"${node%%.*}\"" /etc/pve/tailmox-directories.json || exit 0
exec lvs "$@"
