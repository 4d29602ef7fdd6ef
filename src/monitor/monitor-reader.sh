# Written by tailmox monitor on: it reads figures of this host for tailmox-monitor.service, and changes nothing.
set -f
cd @FACTS_DIR@ || exit 1
# The files of an earlier start must go, because the rounds are counted from 0 again.
rm -f now often seldom units guests
round=0 units_due=0 guest_sums='' found=''
gather() { @GATHER@ "$round-$id" "$@"; }
# With tailmox network, a guest on the wrong LAN must not wait for the seldom round. Without sums, /etc/pve is absent or hangs.
read_guests() {
  found=$(grep -E '^[0-9a-f]{64}  /etc/pve/' "$part.new") && [ -e @NETWORK_UNIT@ ] || return 0
  [ "$found" != "$guest_sums" ] || [ "$part" = seldom ] || return 0
  guest_sums=$found
  gather @GUESTS_PROBE@ > guests.new && mv guests.new guests && grep -q "^$round-$id .* 0$" guests || guest_sums=''
}
probe() {
  part=$1
  case $part in
    now) set -- @NOW_PROBES@ ;;
    often) set -- @OFTEN_PROBES@ ;;
    seldom) set -- @SELDOM_PROBES@ ;;
  esac
  [ ! -e @NETWORK_UNIT@ ] || set -- "$@" @NETWORK_PROBES@
  # systemctl costs the most, and systemd changes this directory whenever a service starts or ends
  # (docs/dev/facts/hosts.md#the-state-of-units). Every sixth round catches the rest, such as a stopped timer.
  # shellcheck disable=SC3013
  if [ $round -ge $units_due ] || [ ! -d /run/systemd/units ] || ! [ units.asked -nt /run/systemd/units ]; then
    units_due=$round
    echo >units.asked
    set -- "$@" @UNIT_PROBES@
  fi
  # Ping the nodes that corosync.conf lists now, on its first link.
  [ "$part" = now ] ||
    ring=$(awk '$1 ~ /^ring[0-7]_addr:$/ && (k == "" || $1 < k) { k = $1 } END { print k }' /etc/corosync/corosync.conf)
  [ "$part" = now ] || while read -r key address; do
    case "$key $address" in
      "$ring @ADDRESS@") ;;
      "$ring "[0-9]*) set -- "$@" "echo-$address" 5 9 ping -n -W 1 -c 6 -i 0.1 "$address" ;;
    esac
  done < /etc/corosync/corosync.conf
  read -r id < /proc/sys/kernel/random/uuid
  if gather "$@" > "$part.new" && read_guests && mv "$part.new" "$part" && [ $units_due -eq $round ]; then
    ln -f "$part" units && ! grep -Eq "^ActiveState=(activating|deactivating|reloading)$|^$round-$id .* late$" units &&
      units_due=$((round + 6))
  fi
  round=$((round + 1))
}
news=
trap news=1 USR1
while :; do
  journalctl --quiet --follow --lines=0 --identifier=corosync --output=cat --grep=@EVENTS@ |
    while read -r _; do kill -USR1 $$; done
  sleep @ROUND_S@
done &
count=0 soon='' sums=''
while :; do
  next=now
  [ $((count % 2)) -ne 0 ] && [ -z "$soon" ] || next=often
  soon=
  if [ "$news" ]; then
    # Read the votes first, because the rest takes seconds. Read everything again soon, because changes come in groups.
    news='' soon=1 next=often
    probe now
  fi
  [ $((count % 20)) -ne 0 ] || next=seldom
  probe $next
  before=$sums sums='' sum=''
  for word in $found; do
    case $word in */.members | *.json | *replication.cfg) sums="$sums $sum $word" ;; *) sum=$word ;; esac
  done
  [ "$sums" = "$before" ] || [ $next = seldom ] || probe seldom
  count=$((count + 1))
  pause=@ROUND_S@
  # A flapping link must not cause more than one round in 5 s.
  [ -z "$soon" ] || { sleep 5; pause=15; }
  [ "$news" ] || { sleep $pause & wait $! || kill $!; }
done
