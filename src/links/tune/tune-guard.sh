#!/bin/sh
# Written by tailmox tune. Takes corosync's old settings back unless the new ones are confirmed.
id=@ID@ rank=@RANK@ within=@WITHIN@ patience=20
dir=/var/lib/tailmox/tune/@ID@
pve=/etc/pve/corosync.conf
own=/etc/corosync/corosync.conf
record=/etc/pve/tailmox-tune.json
unit=tailmox-tune.service

seconds() { cut -d. -f1 /proc/uptime; }
quorate() { timeout 5 corosync-quorumtool -s >/dev/null 2>&1; }
same() { timeout 5 cmp -s "$1" "$2"; }
none_of_ours() {
  [ -s "$pve" ] || return 1
  for conf in old new back; do ! same "$pve" "$dir/$conf.conf" || return 1; done
}
# A member that returns from a power cut can put /etc/pve back to the old file, while corosync keeps the later one.
to_take_back() {
  same "$pve" "$dir/new.conf" && return
  same "$pve" "$dir/old.conf" && { same "$own" "$dir/new.conf" || same "$own" "$dir/back.conf"; }
}
confirmed() { timeout 5 grep -q "\"id\": \"$id\"" "$record" 2>/dev/null; }
# A change of /etc/pve that all agreed to: what is read after it is what all have, and not what this host last knew.
agreed() {
  timeout -k 1 30 cp "$dir/id" "$pve.tailmox-$rank" && timeout -k 1 30 rm -f "$pve.tailmox-$rank"
}
leave() {
  echo "$1"
  systemctl disable --quiet "$unit"
  rm -f "/etc/systemd/system/$unit"
  exit 0
}
# Puts a file where corosync reads it, whole or not at all, and starts corosync with it.
put() {
  cp "$1" "$own.tailmox" && sync "$own.tailmox" && mv -f "$own.tailmox" "$own" && sync -f "$own"
  systemctl reset-failed corosync
  timeout 60 systemctl restart corosync
}
# Gives the old settings to all members. The file written first serves as agreed() does: a confirmation that came
# meanwhile is seen.
publish() {
  [ -n "$wanted" ] || wanted=$now
  [ $((now - wanted)) -ge $((rank * 5)) ] || return 0
  timeout -k 1 30 cp "$dir/back.conf" "$pve.tailmox-$rank" || return 0
  if confirmed || ! to_take_back; then
    timeout -k 1 10 rm -f "$pve.tailmox-$rank"
    return 0
  fi
  echo "not confirmed: the old settings go to all members"
  timeout -k 1 30 mv -f -T "$pve.tailmox-$rank" "$pve" &&
    timeout 2 logger -t tailmox -p warning "Put back $pve, because the new timeouts of tailmox tune were not confirmed"
  # Up to corosync 3.1.10 timers that follow from the token lag one reload.
  sleep 4
  timeout 10 corosync-cfgtool -R
}

boot=$(cat /proc/sys/kernel/random/boot_id)
if [ ! -s "$dir/armed" ]; then
  echo "$boot $(seconds)" >"$dir/armed.new" && mv "$dir/armed.new" "$dir/armed" && sync "$dir/armed"
fi
read -r armed_boot armed_at <"$dir/armed"
wanted='' without=0 looked=$(seconds)

while :; do
  now=$(seconds)
  passed=$((now - looked)) looked=$now
  # A look comes every 2 s and takes at most 5. A round that hung longer says nothing about quorum.
  [ "$passed" -le 7 ] || passed=7
  over=''
  if [ "$armed_boot" != "$boot" ] || [ $((now - armed_at)) -ge "$within" ]; then over=yes; fi
  if quorate; then
    if confirmed; then
      if same "$pve" "$dir/new.conf" && same "$own" "$dir/back.conf"; then
        echo "confirmed by the others: following them"
        put "$pve"
      fi
      leave "confirmed"
    elif same "$pve" "$dir/back.conf"; then
      if same "$own" "$dir/back.conf"; then leave "the old settings are back"; fi
    elif to_take_back; then
      if [ -n "$over" ] || [ -e "$dir/alone" ]; then publish; fi
    elif same "$pve" "$dir/old.conf"; then
      if [ -n "$over" ]; then leave "nothing was changed"; fi
    elif [ -n "$over" ] && agreed && none_of_ours; then
      leave "somebody else has changed corosync.conf since: left alone"
    fi
  else
    # With bad settings quorum comes and goes: what counts is how long it was away in all.
    without=$((without + passed))
    if [ "$without" -ge "$patience" ]; then hard=yes; fi
  fi
  # This host may keep its quorum, and yet write nothing for all, while others come and go.
  if [ -n "$over" ] && [ "$armed_boot" = "$boot" ] && [ $((now - armed_at)) -ge $((within + 45)) ]; then hard=yes; fi
  if [ -n "$hard" ]; then
    hard='' without=0
    if same "$own" "$dir/back.conf"; then
      systemctl is-active --quiet corosync || put "$dir/back.conf"
    elif same "$own" "$dir/new.conf" || same "$own" "$dir/old.conf"; then
      echo "no quorum: the old settings come back on this host"
      : >"$dir/alone"
      put "$dir/back.conf"
    fi
  fi
  sleep 2
done
