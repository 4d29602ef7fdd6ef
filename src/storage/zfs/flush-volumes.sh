# shellcheck shell=sh
# Arguments: datasets. Makes their `written` property count every acknowledged write.
# The last writes before a power failure are only in the intent log until the dataset is mounted or has its device, and
# `written` counts a write only after its transaction group. A replica that must not be mounted has canmount=noauto.
for volume; do
  state=$(zfs get -Ho value mounted,canmount "$volume") || exit
  case $(echo "$state" | xargs) in
  "no on") zfs mount "$volume" || exit ;;
  "- -") try=0; until [ -b "/dev/zvol/$volume" ]; do
      [ $((try += 1)) -le 30 ] || { echo "$volume is locked, or has no device" >&2; exit 1; }; sleep 1
    done ;;
  esac
done
# shellcheck disable=SC2046 # Each pool is one argument.
zpool sync $(printf '%s\n' "$@" | cut -d/ -f1 | sort -u)
