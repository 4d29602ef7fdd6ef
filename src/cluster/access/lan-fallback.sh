# Written by tailmox. Gives corosync the LAN while the tailnet is gone.
own=/etc/corosync/corosync.conf
house=/etc/tailmox/house
me=$(uname -n | cut -d. -f1)
seconds() { IFS=. read -r whole _ </proc/uptime; echo "$whole"; }
# The tailnet is the first link, which is usually link 0, and the LAN gets the next number.
numbers() {
  first=$(awk '$1 ~ /^ring[0-7]_addr:$/ && (k == "" || $1 < k) { k = $1 } END { print substr(k, 5, 1) + 0 }' "$own" 2>/dev/null)
  next=$((first + 1))
  mark="# tailmox: link $next is the LAN, until the tailnet is back"
}
has_second() { grep -q "^[^#]*ring[^$first]_addr:"; }
marked() { grep -qsxF "$mark" "$own"; }
plain() { if marked; then grep -v -e "^$mark" -e "ring${next}_addr:" "$own"; else cat "$own"; fi; }
put() { [ -s "$own.lan" ] && sync "$own.lan" && mv "$own.lan" "$own"; }
reload() { timeout 20 corosync-cfgtool -R >/dev/null; }
# A line for each node: id, name, votes, address in the tailnet, address on the LAN or "-".
nodes() {
  plain | awk -v ring="ring${first}_addr:" 'FILENAME != "-" { lan[$1] = $2; next }
    { sub(/#.*/, "") }
    $1 == "nodeid:" { id = $2 }
    $1 == "name:" { name = $2 }
    $1 == "quorum_votes:" { votes = $2 }
    $1 == ring { at = $2 }
    $1 == "device" { print 0, "-", 1, "-", "-" }
    /}/ { if (at != "") print id, name, (votes == "" ? 1 : votes), at, (at in lan ? lan[at] : "-"); at = votes = "" }' "$house" -
}
# Every node needs an address on each link. Those elsewhere get theirs of the first link, which stays down.
with_lan() {
  echo "$mark"
  awk -v ring="ring${first}_addr:" -v added="    ring${next}_addr: " 'FILENAME == ARGV[1] { lan[$1] = $2; next }
    { print }
    $1 == ring { print added ($2 in lan ? lan[$2] : $2) }' "$house" "$own"
}
hears() { case "$stats" in *".node$1.link$2.connected (u8) = 1"*) ;; *) return 1 ;; esac; }
answers() { ping -n -q -c 1 -W 1 "$1" >/dev/null 2>&1; }
# Proxmox's firewall drops echoes, but not the question who has that address.
is_there() { answers "$1" || ip neigh show "$1" | grep -q lladdr; }
needs_lan() {
  case "$stats" in '' | *".link$first.connected (u8) = 0"*) ;; *) return 1 ;; esac
  [ "$next" -le 7 ] && ! plain | has_second || return 1
  nodes | {
    all=0 here=0 lan_only='' at_home=''
    while read -r id name votes tailnet lan; do
      all=$((all + votes))
      if [ "$lan" = - ]; then
        ! hears "$id" "$first" || exit 1
        continue
      fi
      here=$((here + votes))
      if [ "$name" = "$me" ]; then
        ip -o address show | grep -qF " $lan/" && at_home=yes
      elif ! hears "$id" "$first"; then
        if hears "$id" "$next" || { ! answers "$tailnet" && is_there "$lan"; }; then lan_only=yes; fi
      fi
    done
    [ -n "$at_home" ] && [ -n "$lan_only" ] && [ $((2 * here)) -gt "$all" ]
  }
}

on='' since=$(seconds)
numbers
if marked; then on=yes; fi
while sleep 5; do
  [ -s "$own" ] || { on='' since=$(seconds); continue; }
  stats=$(timeout 5 corosync-cmapctl -m stats stats.knet.node 2>/dev/null)
  # As nearly always, every link is up.
  case "$on$stats" in yes* | '' | *".connected (u8) = 0"*) ;; *) since=$(seconds); continue ;; esac
  numbers
  wanted=''
  if needs_lan; then wanted=yes; fi
  if [ "$wanted" = "$on" ]; then
    since=$(seconds)
  elif [ $(($(seconds) - since)) -ge 60 ] && [ -n "$stats" ]; then
    on=$wanted since=$(seconds)
    if [ -n "$on" ]; then
      echo "nodes of this site do not answer in the tailnet: corosync uses the LAN"
    else
      echo "corosync uses the tailnet alone again"
      plain >"$own.lan" && put && reload
    fi
  fi
  [ -n "$on" ] && [ -n "$stats" ] || continue
  # pmxcfs puts the cluster's file back whenever members meet, and any member's reload would then take the link away.
  marked || has_second <"$own" || { with_lan >"$own.lan" && put; }
  case "$stats" in *".link$next."*) ;; *) reload ;; esac
done
