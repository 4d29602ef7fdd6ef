#!/bin/sh
# shellcheck disable=SC2030,SC2031,SC2046
# Written by tailmox bandwidth. start: corosync first, the rest of the line shared; stop: as before.
# kbit/s: what this host sends in all, and to each other member; what it receives, 0 where the others cannot send more.
# Bytes: the largest buffer of a TCP stream.
total=@TOTAL@
members='@MEMBERS@'
received=@RECEIVED@
buffer=@BUFFER@
dev=tailscale0
own=7a11
between=tailmox-in
table=5260
saved=/run/tailmox-bandwidth
conf=/etc/corosync/corosync.conf

# Kind and handle of what shapes the interface: "htb 7a11:" is ours, handle 0: the kernel's own.
root() { tc qdisc show dev "$dev" root 2>/dev/null | awk 'NR == 1 { print $2, $3 }'; }

stop() {
  [ "$(root)" != "htb $own:" ] || tc qdisc del dev "$dev" root
  if ip link show "$between" >/dev/null 2>&1; then
    tc qdisc del dev "$dev" ingress 2>/dev/null
    ip link del "$between"
  fi
  for family in -4 -6; do
    ip "$family" rule del priority "$table" 2>/dev/null
    ip "$family" route flush table "$table" 2>/dev/null
  done
  for name in tcp_rmem tcp_wmem; do
    [ ! -s "$saved.$name" ] || cat "$saved.$name" >"/proc/sys/net/ipv4/$name"
    rm -f "$saved.$name"
  done
}

start() {
  # This host has left its cluster.
  [ -s "$conf" ] || { stop && exit 0; }
  waited=0
  until ip address show dev "$dev" 2>/dev/null | grep -q 'inet '; do
    [ "$waited" -lt 30 ] || fail "$dev has no address after 30 s"
    sleep 1
    waited=$((waited + 1))
  done
  stop
  for family in -4 -6; do ip "$family" rule add priority "$table" lookup "$table" 2>/dev/null; done
  case "$(root)" in
    *' 0:') shape "$total" || { tc qdisc del dev "$dev" root 2>/dev/null; echo 'not shaped: this kernel has no htb or u32'; } ;;
    *) echo "not shaped: $dev has a qdisc of somebody else ($(root)), or there is no tc" ;;
  esac
  [ "$received" -eq 0 ] || receive || echo 'what arrives is not shaped: this kernel has no ifb, or something else is there'
  share=$((total / ($(echo "$members" | wc -l) + 2)))
  id=100
  known=$(nodes)
  echo "$known" | while read -r name address && [ -n "$name" ]; do
    id=$((id + 1))
    rate=$(echo "$members" | awk -v name="$name" '$1 == name { print $2 }')
    [ -z "$rate" ] || [ "$(root)" != "htb $own:" ] || class "$id" "$share" "$rate" 1
    for ip in $(addresses "$address"); do
      ip route add "$ip" dev "$dev" table "$table" congctl bbr || echo "no BBR to $name"
      [ -z "$rate" ] || [ "$(root)" != "htb $own:" ] || to_member "$ip" "$id"
    done
  done
  for name in tcp_rmem tcp_wmem; do raise "$name"; done
  # What changed while this ran has started nothing.
  [ "$(nodes)" = "$known" ] || start
}

# Never lowers a buffer. Read by cat: sh reads byte by byte, and such a file gives only its first one then.
raise() {
  set -- "$1" $(cat "/proc/sys/net/ipv4/$1")
  [ "$4" -lt "$buffer" ] || return 0
  echo "$2 $3 $4" >"$saved.$1"
  echo "$2 $3 $buffer" >"/proc/sys/net/ipv4/$1"
}

fail() {
  echo "$1" >&2
  exit 1
}

# Name and address of the other members.
nodes() {
  awk -v own="$(uname -n | cut -d. -f1)" '
    $1 ~ /^node({|$)/ { name = address = "" }
    $1 == "name:" { name = $2 }
    $1 ~ /^ring[0-7]_addr:$/ && (address == "" || $1 < link) { link = $1; address = $2 }
    $1 == "}" && name != "" && address != "" { if (name != own) print name, address; name = "" }' "$conf"
}

# All addresses in the tailnet of the host that has this one; or this one alone.
addresses() {
  ip=$(getent ahosts "$1" | awk 'NR == 1 { print $1 }')
  timeout 5 tailscale ip "$ip" 2>/dev/null || echo "$ip"
}

receive() {
  ip link add "$between" type ifb 2>/dev/null && ip link set "$between" up &&
    tc qdisc add dev "$dev" handle ffff: ingress 2>/dev/null &&
    (dev=$between && shape "$received") &&
    tc filter add dev "$dev" parent ffff: protocol all u32 match u32 0 0 action mirred egress redirect dev "$between"
}

# shape RATE: corosync in a class of its own, everybody else in another.
shape() {
  corosync=$(($1 / 4 < 5000 ? $1 / 4 : 5000))
  tc qdisc add dev "$dev" root handle "$own:" htb default 2 2>/dev/null || return 1
  tc class add dev "$dev" parent "$own:" classid "$own:1" htb $(rates "$1" "$1") || return 1
  class 10 "$corosync" "$1" 0
  class 2 "$(($1 / 4))" "$1" 1
  # What measures the line has to see all of it.
  filter ip 1 match ip protocol 17 0xff match ip dport 5400 0xfff8 flowid "$own:10" &&
    filter ip 1 match ip protocol 17 0xff match ip dport 5408 0xfff8 flowid "$own:10" &&
    filter ip 1 match ip protocol 6 0xff match ip dport @PROBE_PORT@ 0xffff flowid "$own:0" &&
    filter ipv6 2 match ip6 protocol 17 0xff match ip6 dport 5400 0xfff8 flowid "$own:10" &&
    filter ipv6 2 match ip6 protocol 17 0xff match ip6 dport 5408 0xfff8 flowid "$own:10" &&
    filter ipv6 2 match ip6 protocol 6 0xff match ip6 dport @PROBE_PORT@ 0xffff flowid "$own:0"
}

# class ID RATE CEILING PRIORITY: with its queue.
class() {
  sure=$(($2 < $3 ? $2 : $3))
  tc class add dev "$dev" parent "$own:1" classid "$own:$1" htb $(rates "$sure" "$3") prio "$4"
  tc qdisc add dev "$dev" parent "$own:$1" fq_codel 2>/dev/null ||
    tc qdisc add dev "$dev" parent "$own:$1" pfifo limit $(($3 / 250 > 30 ? $3 / 250 : 30))
}

# Around each packet lie 60 bytes of WireGuard, UDP and IP. A burst is a millisecond, at least two packets.
rates() {
  burst=$(($2 / 8 > 3000 ? $2 / 8 : 3000))
  echo "rate $1kbit ceil $2kbit burst $burst cburst $burst quantum 3000 overhead 60"
}

filter() {
  protocol=$1 priority=$2
  shift 2
  tc filter add dev "$dev" parent "$own:" protocol "$protocol" prio "$priority" u32 "$@"
}

to_member() {
  case $1 in
    *:*) filter ipv6 4 match ip6 dst "$1" flowid "$own:$2" ;;
    *) filter ip 3 match ip dst "$1" flowid "$own:$2" ;;
  esac
}

"$1"
