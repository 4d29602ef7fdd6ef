# shellcheck shell=sh disable=SC2034
# Starts a guest again if it powers off after `migrate` has stopped waiting. Deleting the migration record ends it.
# Arguments: qm or pct, the VMID, the path of the migration record, and the number of rounds of 10 s.
for round in $(seq "$4"); do
  sleep 10
  [ -e "$3" ] || exit 0
  [ "$("$1" status "$2")" = "status: stopped" ] && "$1" start "$2" && exec rm -f "$3"
done
