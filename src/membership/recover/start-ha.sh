# shellcheck shell=sh
# Arguments: the IDs of the kept side's nodes, such as "10|20", and HA's units. Starts these once corosync sees one of
# those nodes. Until then, HA would take the kept side for failed, and start its guests a second time.
ids=$1
shift
until corosync-cmapctl runtime. 2>/dev/null | grep -Eq "^runtime[.]members[.]($ids)[.]status .*= joined"; do sleep 2; done
exec systemctl start "$@"
