#!/bin/sh
# Written by tailmox. Gives this node its quorum back if the host that is joining it never arrives.
node=@NODE@ address=@ADDRESS@ within=@WITHIN@
conf=/etc/pve/corosync.conf
unit=tailmox-await-join.service

leave() {
  echo "$1"
  systemctl disable --quiet "$unit"
  rm -f "/etc/systemd/system/$unit" /var/lib/tailmox/await-join
  exit 0
}
# A host writes its certificate as the last part of its join.
has_joined() { timeout 10 grep -qs . "/etc/pve/nodes/$node/pve-ssl.pem"; }
is_alone() { timeout 10 corosync-quorumtool -s | grep -q '^Nodes: *1$'; }

waited=0
while :; do
  ! has_joined || leave "$node has joined"
  # By now the other host has rolled itself back, or does so when it boots. An unreadable file decides nothing.
  if [ "$waited" -ge "$within" ] && text=$(timeout 10 cat "$conf") && [ -n "$text" ]; then
    echo "$text" | grep -q "ring[0-7]_addr: *$address\$" || leave "$node is not in the node list"
    [ "$(echo "$text" | grep -c '^[[:space:]]*nodeid:')" -eq 2 ] || leave "the node list has changed: left alone"
    # pmxcfs takes a few seconds to notice the quorum, so the removal may succeed only in a later round.
    if is_alone && timeout 60 pvecm expected 1 && ! has_joined && timeout 60 pvecm delnode "$node"; then
      timeout 2 logger -t tailmox -p warning "Removed $node from the cluster, because its join did not finish"
    fi
  fi
  sleep 5
  waited=$((waited + 5))
done
