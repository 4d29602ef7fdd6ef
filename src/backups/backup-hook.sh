#!/bin/sh
# Written by tailmox. vzdump runs this in each phase of tailmox's backup jobs. See: tailmox help backups
# If it fails before a guest's backup, vzdump skips that guest and goes on with the next.
case $1 in backup-start | pre-stop | backup-end | backup-abort) ;; *) exit 0 ;; esac
# vzdump clears the environment.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root

# vzdump freezes a container directly after this phase, which can be hours after the start of its backup.
if [ "$1" = pre-stop ]; then
  if [ "$VMTYPE" = qemu ] || [ "$2" = stop ]; then exit 0; fi
  exec @PROGRAM@ copy --before-backup "$3-freeze"
fi

# tailmox protects the archives that must stay while vzdump prunes. Proxmox's own marks are empty.
for mark in "@ARCHIVES@"/vzdump-*.protected; do
  if [ -s "$mark" ] && read -r word <"$mark" && [ "$word" = tailmox ]; then rm -f -- "$mark"; fi
done
[ "$1" = backup-start ] || exit 0

# Proxmox never deletes what a power failure has left of a backup. Only one backup runs on a node at a time.
own=${TARGET##*/}
for left in "@ARCHIVES@"/vzdump-*.dat "@ARCHIVES@"/vzdump-*.tmp; do
  [ "${left##*/}" = "${own%%.*}.tmp" ] || rm -rf --one-file-system -- "$left"
done
# On ZFS and Btrfs, the copy of a container's files is here instead, under the ID of vzdump's process.
for left in /var/tmp/vzdumptmp*_"$3"; do
  [ "$left" = "/var/tmp/vzdumptmp${PPID}_$3" ] || rm -rf --one-file-system -- "$left"
done

exec @PROGRAM@ copy --before-backup "$3-$2-$own"
