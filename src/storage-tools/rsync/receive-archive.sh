# Usage: VERB WORK ARGUMENT...
# The receiving end of a copy. WORK is a directory for one guest, which Proxmox does not list:
#
#   archive   The basis, from which rsync takes what it need not send. rsync replaces it with the complete archive.
#   parts/    What rsync has received so far.
#
# rsync checks every block that it takes from the basis, so no interruption can leave anything here that does harm.
set -eu
verb=$1 work=$2
shift 2
mkdir -p "$work/parts"
cd "$work"
# The receiver of a broken connection may still be there.
exec 9>lock
flock -w 900 9

case $verb in
prepare)
  # Takes the previous archive, if there is one. rsync never writes into its basis, so a link is enough.
  if [ ! -e archive ] && [ "$#" -gt 0 ]; then ln -- "$1" archive; fi
  for part in parts/* parts/.archive.*; do
    [ -f "$part" ] || continue
    # rsync takes only one basis. With the received part alone, all of the rest would be sent in full.
    size=$(stat -c %s -- "$part")
    if [ -e archive ]; then tail -c "+$((size + 1))" archive >>"$part"; fi
    mv -T -- "$part" archive
  done
  ;;
receive)
  # A sender that could not start reports that itself.
  read -r server || exit 0
  printf '\nstart-of-rsync\n'
  set -f
  # shellcheck disable=SC2086 # The words are rsync's own options.
  exec rsync ${server#rsync }
  ;;
publish)
  # Takes the digest of the original, and the path under which Proxmox lists the copy.
  sync archive
  if [ "$(sha256sum <archive)" != "$1  -" ]; then
    rm -rf -- "$work"
    echo "the copy differs from the original, and has been deleted" >&2
    exit 1
  fi
  mkdir -p "${2%/*}"
  mv -T -- archive "$2"
  sync "${2%/*}"
  rm -rf -- "$work"
  ;;
*) exit 2 ;;
esac
