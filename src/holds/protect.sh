#!/bin/sh
# Written by tailmox. Protects data that has not been replicated: a ZFS snapshot with a hold makes every incoming
# replication run fail before it can roll a volume back. tailmox-compare.service releases the hold once nothing can be
# lost. See: tailmox help failover
#
#   hold     takes the holds that this boot still lacks
#   watch    takes them again when quorum is lost, when a guest changes its node without a migration, or when another
#            node's guest is deleted; keeps the configurations of replicated guests; runs periods.pl and give-way.pl
#   remove   uninstalls the protection; on a cluster node it refuses while there are holds

# The tests run this script against a directory of their own.
root=${TAILMOX_ROOT:-}
# "pool DATASET", "storage ID" and "job VMID" lines. /etc/pve is not mounted yet when the holds are taken at boot.
# The line "thin" says that a guest on LVM-thin has had a job. Those need no holds, so this script never runs LVM.
known=$root/var/lib/tailmox/replicated
run=$root/run/tailmox
pve=$root/etc/pve
thin_jobs=$pve/tailmox-replication.cfg
periods=$root/var/lib/tailmox/periods
give_way=$root/var/lib/tailmox/give-way
await_change=$root/var/lib/tailmox/await-change.pl
# VMID.conf          the latest configuration of a guest on another node
# VMID.own           the same for a guest on this node
# VMID.TIME.former   that of a guest on another node that may have been deleted or replaced
# VMID.TIME.earlier  the same for a guest on this node, or one that changed while this node was away; it causes no hold
configs=$root/var/lib/tailmox/guests
# What was true when this node last owned a guest. src/failover/instances.ts decides by it what may be stopped.
# VMID.conf          its configuration, only if this node had no majority
# VMID.last          its configuration, if it is replicated and has left this node without a migration
# VMID.known         the IDs of the owner's decisions that this node knew
owned=$run/owned
compare=tailmox-compare.service
# Even without any change, each loop does its work once in 20 minutes.
IDLE_ROUNDS=600

# Names may contain blanks, so only line breaks separate them.
set -f
IFS='
'

is_clustered() { [ -e "$root/etc/corosync/corosync.conf" ]; }
pools() { [ ! -e "$known" ] || sed -n 's/^pool //p' "$known"; }
has_line() { case "$IFS$1$IFS" in *"$IFS$2$IFS"*) ;; *) return 1 ;; esac; }

# Prints the snapshots of a storage's volumes, oldest first. Returns 2 if the pool is not imported.
snapshots() {
  listed=$(zfs list -H -d 2 -t snapshot -s createtxg -o name,userrefs "$1" 2>&1) && { echo "$listed"; return; }
  case $listed in *'does not exist'* | *'ZFS modules'* | *'not found') return 2 ;; esac
  echo "$listed" >&2
  return 1
}

# Arguments: a storage's dataset, and a pattern for VMIDs. A volume is skipped if it has had a hold since its last sync.
hold_pool() {
  all=$(snapshots "$1") || return
  jobs=$(sed -n 's/^job //p' "$known" | tr '\n' ' ')
  wanted=$(echo "$all" | awk -F '\t' -v guests="$2" -v jobs=" $jobs" -v name="tailmox-lost-$(date +%s%3N)" '
    { split($1, part, "@"); volume = part[1]; base = volume; sub(/.*\//, "", base); split(base, word, "-") }
    base !~ "^(vm|subvol)-(" guests ")-" { next }
    part[2] ~ /^(tailmox-lost-|recv-)/ && $2 > 0 { delete exposed[volume]; next }
    part[2] ~ /^__replicate_[0-9]/ || index(jobs, " " word[2] " ") { exposed[volume] = 1 }
    END { for (volume in exposed) print volume "@" name }')
  [ -n "$wanted" ] || return 0
  # shellcheck disable=SC2086
  if zfs snapshot $wanted 2>/dev/null; then zfs hold tailmox $wanted; return; fi
  # One volume without space for a snapshot must not leave the others unprotected.
  status=0
  for one in $wanted; do zfs snapshot "$one" && zfs hold tailmox "$one" || status=1; done
  return $status
}

# Succeeds if it has dealt with a pool. One that failed, or is not imported yet, is tried again by the next call.
hold_remaining() {
  is_clustered || return 1
  mkdir -p "$run" && chmod 700 "$run" && : >>"$run/held-pools"
  progress=1
  errors=''
  for pool in $(pools); do
    ! grep -qxF -- "$pool" "$run/held-pools" || continue
    if said=$(hold_pool "$pool" '[0-9]+' 2>&1); then
      echo "$pool" >>"$run/held-pools"
      progress=0
    elif [ -n "$said" ]; then
      errors="$errors$said$IFS"
    fi
  done
  printf %s "$errors" >"$run/hold-errors"
  return $progress
}

# Without replicas, it has work only once a guest has been failed over, or this node has been cut off.
start_comparison() {
  [ -n "$(pools; grep -sx thin "$known"; ls "$owned" 2>/dev/null)" ] || timeout 10 test -e "$root/etc/pve/tailmox-takeovers.json" ||
    timeout 10 test -e "$root/etc/pve/tailmox-decisions.json" || return 0
  systemctl start --no-block $compare
}

# A comparison that began earlier could release a hold that is needed now, so it is restarted.
hold_again() {
  systemctl stop $compare
  if [ $# -eq 0 ]; then
    rm -f "$run/held-pools"
  else
    for pool in $(pools); do
      hold_pool "$pool" "$1"
      [ $? -ne 1 ] || rm -f "$run/held-pools"
    done
  fi
  hold_remaining
  start_comparison
}

# Prints what this node's /etc/pve says, one fact per line. "complete" means that .vmlist was read to its end.
read_view() {
  timeout 10 grep -hs '' "$pve/.members" "$pve/.vmlist" "$pve/storage.cfg" "$pve/replication.cfg" "$thin_jobs" | awk '
    { split($0, quoted, "\"") }
    /^"nodename":/ { print "self " quoted[4] }
    /^"cluster":.*"quorate": *1/ { print "quorate" }
    /^ *"[^"]*": *\{ *"id":.*"online": *1/ { print "online " quoted[2] }
    /^"[0-9]+": *\{ *"node":/ { gsub(/[^0-9]/, "", quoted[13]); print "guest", quoted[2], quoted[6], quoted[10], quoted[13] }
    /^"[0-9]+":.*\} *\}$/ || /^"version": *[0-9]+$/ { ending = 1 }
    ending && $0 == "}" { print "complete"; ending = 0 }
    /^[a-z]+:/ { section = $1 }
    /^zfspool:/ && $2 ~ /^[A-Za-z][A-Za-z0-9._-]*$/ { print "storage " $2 }
    section == "zfspool:" && $1 == "pool" { sub(/^[ \t]*pool[ \t]+/, ""); sub(/[ \t\r]+$/, ""); print "pool " $0 }
    $1 == "thin:" && $2 ~ /^[0-9]+-thin[0-9]+$/ { sub(/-.*/, "", $2); print "thin"; print "thin-job " $2 }
    $1 == "local:" && $2 ~ /^[0-9]+-[0-9]+$/ { sub(/-.*/, "", $2); print "job " $2 }'
}

# A pool stays in the list when its storage is removed, because it may still have holds.
remember() {
  old=$(cat "$known" 2>/dev/null)
  new=$({ echo "$old" | grep -E '^pool |^thin$'; echo "$1" | grep -E '^(pool|storage|job) |^thin$'; } | sort -u)
  [ "$new" != "$old" ] || return 0
  echo "$new" >"$known.new" && sync "$known.new" && mv "$known.new" "$known" && sync "${known%/*}"
}

# Prints the guests that left this node, or an offline node, between two views. A migration has sent everything first.
taken_guests() {
  printf '%s\nnow\n%s\n' "$1" "$2" | awk '
    $1 == "now" { now = 1; split("", online) }
    $1 == "self" { self = $2 }
    $1 == "online" { online[$2] = 1 }
    $1 == "guest" && !now { was[$2] = $3 }
    $1 == "guest" && now && ($2 in was) && was[$2] != $3 && (was[$2] == self || !(was[$2] in online)) { print $2 }' |
    while read -r guest; do
      [ -n "$(find "$root/var/log/pve/tasks" -name "UPID:*migrate:$guest:*" -mmin -1 2>/dev/null)" ] || echo "$guest"
    done
}

# Prints the strongest mark that a configuration has, as in src/pve/guests/identity.ts. While a guest is being created
# or destroyed, its configuration says nothing about whose disks the VMID has, so this prints "stub".
identity_of() {
  printf '%s\n' "$1" | awk '
    BEGIN { byte = "[0-9a-f][0-9a-f]"; mac = byte ":" byte ":" byte ":" byte ":" byte ":" byte }
    /^\[/ { exit }
    /^lock:[ \t]*(create|destroyed)/ { stub = 1 }
    /^smbios1:/ && match(tolower($0), /uuid=[0-9a-z_-]+/) { uuid = substr($0, RSTART, RLENGTH) }
    /^net[0-9]+:/ && match(tolower($0), mac) { macs = macs " " substr($0, RSTART, RLENGTH) }
    /^(host)?name:/ { name = $0 }
    END { print (stub ? "stub" : uuid != "" ? uuid : macs != "" ? macs : name) }'
}

# Prints "VMID VERSION PATH" for each guest whose configuration is kept, and "VMID" for a copy whose guest is gone.
wanted_configs() {
  { echo "$1"; find "$configs" -type f -printf 'file %f\n' 2>/dev/null; } | awk '
    $1 == "guest" { where[$2] = $5 " nodes/" $3 "/" ($4 == "lxc" ? "lxc" : "qemu-server") "/" $2 ".conf" }
    $1 == "job" || $1 == "thin-job" { wanted[$2] = 1 }
    $1 == "file" { split($2, part, "."); wanted[part[1]] = 1; if ($2 ~ /^[0-9]+\.(conf|own)$/) copied[part[1]] = 1 }
    END { for (id in wanted) if (id in where) print id, where[id]; else if (id in copied) print id }'
}

# Arguments: a VMID whose guest is gone or has changed, and "own" if the VMID is on this node now. Proxmox lets no
# replication run reach a guest's own node, and must be free to delete or replace the volumes there, so they get no hold.
retire() {
  if [ -e "$configs/$1.own" ]; then
    mv "$configs/$1.own" "$configs/$1.$(date +%s%3N).earlier" || return
  else
    mv "$configs/$1.conf" "$configs/$1.$(date +%s%3N).former" || return
    [ "$2" = own ] || former="${former:+$former|}$1"
  fi
  retired=1
  sync "$configs"
}

# Arguments: a VMID, and the path of its configuration. A file that is empty or cannot be read changes nothing.
keep_config() {
  text=$(timeout 10 cat "$root/etc/pve/$2" 2>/dev/null) || return
  case $text in *[![:space:]]*) ;; *) return 1 ;; esac
  case $2 in "nodes/$self/"*) kind=own ;; *) kind=conf ;; esac
  latest=$configs/$1.conf previous=''
  [ ! -e "$configs/$1.own" ] || latest=$configs/$1.own
  [ ! -e "$latest" ] || previous=$(cat "$latest") || return
  [ "$text" != "$previous" ] || [ "$latest" != "$configs/$1.$kind" ] || return 0
  identity=$(identity_of "$text")
  if [ -n "$previous" ] && [ "$identity" != "$(identity_of "$previous")" ]; then
    retire "$1" $kind || return
  elif [ -n "$previous" ] && [ "$text" != "$previous" ]; then
    # While this node was away, a backup may have been restored over the guest, with other names for its disks.
    case $IFS$before in *"$IFS$1 "*) ;; *) ln "$latest" "$configs/$1.$(date +%s%3N).earlier" && retired=1 ;; esac
  fi
  [ "$identity" != stub ] || return 0
  [ ! -e "$latest" ] || [ "$latest" = "$configs/$1.$kind" ] || mv "$latest" "$configs/$1.$kind" || return
  (umask 077; mkdir -p "$configs" && printf '%s\n' "$text" >"$configs/new") &&
    sync "$configs/new" && mv "$configs/new" "$configs/$1.$kind" && sync "$configs"
}

# Brings the copies up to date with a view, and fails if some are left for the next round. `current` lists the versions
# that need not be read again. A round reads only a limited number, because the holds must not wait for long.
keep_configs() {
  has_line "$1" complete || return 1
  before=$current current='' former='' retired='' reads=50 postponed=''
  self=$(echo "$1" | sed -n 's/^self //p')
  for entry in $(wanted_configs "$1"); do
    if [ "$entry" = "${entry%% *}" ]; then
      retire "$entry" || postponed=1
    elif has_line "$before" "$entry"; then
      current=$current$entry$IFS
    elif [ $reads -gt 0 ] && keep_config "${entry%% *}" "${entry##* }"; then
      current=$current$entry$IFS reads=$((reads - 1))
    else
      # After a timeout, the other files would hang as well.
      [ $? -ne 124 ] || reads=0
      postponed=1
    fi
  done
  if [ -n "$former" ]; then
    echo "holding the replicas of guests that may have been deleted or replaced: $former"
    hold_again "$former"
  elif [ -n "$retired" ]; then
    start_comparison
  fi
  [ -z "$postponed" ]
}

# Whether this node has quorum only because somebody has lowered the expected votes.
is_forced() {
  timeout 10 corosync-quorumtool -s 2>/dev/null | awk -F : '
    $1 ~ /^[ \t]*nodeid$/ { all += 1 }
    $1 ~ /^[ \t]*quorum_votes$/ { all += $2 - 1 }
    $1 == "Expected votes" { expected = $2 + 0 }
    $1 == "Total votes" { present = $2 + 0 }
    END { exit !(expected > 0 && expected < all && 2 * present <= all) }' "$root/etc/corosync/corosync.conf" -
}

# Brings $owned up to date with a view. Quorum returns before pmxcfs has chosen a database, so a majority counts only
# after 15 rounds. `steady` counts them.
note_owned() {
  if [ "$1" != "$judged" ]; then
    judged=$1 forced=''
    if has_line "$1" quorate && is_forced; then forced=1; fi
  fi
  if [ -n "$forced" ] || [ "$misses" -ge 3 ]; then steady=0; else steady=$((steady + 1)); fi
  if [ $steady -eq 0 ]; then side=minority; elif [ $steady -lt 15 ]; then side=unsure; else side=majority; fi
  [ "$side$1" != "$described" ] && has_line "$1" complete || return 0
  described=$side$1
  (
    umask 077
    home=$root/etc/pve/nodes/$(echo "$1" | sed -n 's/^self //p')
    # These are read first, so that a decision that has just taken a guest away does not count as known.
    ids=$(timeout 10 grep -os '"id": *"[^"]*"' "$root/etc/pve/tailmox-decisions.json" | sort -u)
    paths=$(timeout 10 find "$home/qemu-server" "$home/lxc" -name '[0-9]*.conf' 2>/dev/null)
    [ -n "$paths" ] && mkdir -p "$owned" || exit
    # shellcheck disable=SC2086
    [ $side != minority ] || timeout 10 cp $paths "$owned"
    for path in $paths; do
      file=$owned/${path##*/}
      [ -z "$ids" ] || echo "$ids" >"${file%.conf}.known"
      [ $side != majority ] || [ ! -e "$file" ] || rm "$file"
      [ $side != majority ] || [ ! -e "${file%.conf}.last" ] || rm "${file%.conf}.last"
    done
  )
}

# Argument: VMIDs separated by "|". Such a guest may still run here, on disks that an older /etc/pve does not name.
note_taken() {
  for guest in $(echo "$1" | tr '|' '\n'); do
    [ ! -e "$configs/$guest.own" ] || (umask 077; mkdir -p "$owned" && cp "$configs/$guest.own" "$owned/$guest.last")
  done
}

# Waits for the next round. Arguments: the most rounds of 2 s to wait, and the paths whose change ends the wait.
pause() {
  most=$1 is_hanging=''
  shift
  if [ "$most" -gt 1 ] && [ -s "$await_change" ]; then
    seen=$(perl "$await_change" "$most" "$seen" "$root/etc/corosync/corosync.conf" "$pve/.members" "$@") && return
    [ $? -ne 142 ] || { is_hanging=1; return 0; }
  fi
  seen=''
  sleep 2
}

# The watcher waits for a change only when it has nothing to count or to try again.
pause_watcher() {
  most=$IDLE_ROUNDS
  set -- "$pve/.vmlist" "$pve/storage.cfg" "$pve/replication.cfg" "$thin_jobs" "$run/lost-period" "$run/held-pools"
  # storage.cfg also names the pools that only other nodes have. The kernel shows when one is imported.
  imported=$root/proc/spl/kstat/zfs
  for pool in $(pools | grep -svxFf "$run/held-pools"); do
    if [ -d "$imported" ] && [ ! -d "$imported/${pool%%/*}" ]; then set -- "$@" "$imported/${pool%%/*}/state"; else most=5; fi
  done
  has_line "$view" complete && [ "$side" != unsure ] || most=1
  case $misses in 1 | 2) most=1 ;; esac
  if has_line "$view" quorate && { [ "$view" != "$kept" ] || [ -e "$run/lost-period" ]; }; then most=1; fi
  pause $most "$@"
}

# This has a process of its own, because a write to /etc/pve can wait for a long time, and the holds must not.
copy() {
  [ ! -e "$periods.pl" ] || report_copy ''
  while [ -e "$periods.pl" ]; do
    if said=$(perl "$periods.pl" 2>&1); then most=$IDLE_ROUNDS; else most=1; fi
    [ "$said" = "$reported" ] || report_copy "$said"
    pause $most "$pve/.version" "$pve" "$periods" || return
  done
}

report_copy() { (umask 077; mkdir -p "$run"); printf %s "$1" >"$run/copy-errors"; reported=$1; }

# A guest may change its node while the service restarts, so the next watcher begins with the last view that was handled.
note() { (umask 077; mkdir -p "$run") && echo "$1" >"$run/guest-view.new" && mv "$run/guest-view.new" "$run/guest-view"; }

# Only ZFS has holds, so a node that has never had such a storage is spared the process.
start_giving_way() {
  [ -z "$is_giving_way" ] && [ -n "$(pools)" ] || return 0
  is_giving_way=1
  while [ -e "$give_way.pl" ]; do perl "$give_way.pl"; sleep 2; done &
}

watch() {
  noted=$(cat "$run/guest-view" 2>/dev/null)
  copy &
  is_giving_way=''
  start_giving_way
  start_comparison
  last='' kept='' current='' misses=0 round=0 steady=0 judged='' forced='' described=''
  while :; do
    view=''
    [ -n "$is_hanging" ] || view=$(read_view)
    if has_line "$view" quorate; then
      misses=0
      if [ "$view" != "$last" ]; then
        remember "$view"
        start_giving_way
        taken=$(taken_guests "${last:-$noted}" "$view" | paste -s -d '|' -)
        if [ -n "$taken" ]; then
          echo "holding the volumes of guests that changed their node without a migration: $taken"
          hold_again "$taken"
          note_taken "$taken"
        elif hold_remaining || [ "$(echo "$view" | grep -c '^online ')" -gt "$(echo "$last" | grep -c '^online ')" ]; then
          # The /etc/pve of a node that returns may replace ours, and with it the list of saved data.
          start_comparison
        fi
        last=$view
        note "$view"
      fi
      if [ "$view" != "$kept" ]; then
        kept=''
        if keep_configs "$view"; then kept=$view; fi
      fi
      [ ! -e "$run/lost-period" ] || systemctl start --no-block $compare
    elif is_clustered; then
      # The versions in .vmlist begin again when pmxcfs restarts.
      kept='' current=''
      # A restart of corosync or pve-cluster is over within three rounds.
      misses=$((misses + 1))
      if [ $misses -eq 3 ]; then
        echo "no quorum: holding the replicated volumes"
        hold_again
      fi
    elif [ -e "$configs" ]; then
      # The guests of a cluster that this host has left are not deleted guests of the next one.
      rm -rf "$configs"
      kept='' current=''
    fi
    note_owned "$view"
    round=$((round + 1))
    if { [ -n "$seen" ] || [ $((round % 5)) -eq 0 ]; } && hold_remaining; then start_comparison; fi
    pause_watcher || return
  done
}

# Prints the snapshots that tailmox holds.
holds() {
  for pool in $(pools); do
    all=$(snapshots "$pool") || [ $? -eq 2 ] || return 1
    held=$(echo "$all" | awk -F '\t' '$2 > 0 { print $1 }')
    [ -n "$held" ] || continue
    # shellcheck disable=SC2086
    tags=$(zfs holds -H $held) || return 1
    echo "$tags" | awk -F '\t' '$2 == "tailmox" { print $1 }'
  done
}

remove() {
  if is_clustered && { [ -e "$run/lost-period" ] || [ -e "$periods/set-aside/index.json" ]; }; then
    echo "$periods has changes to /etc/pve that exist only there. See: tailmox doctor" >&2
    return 1
  fi
  systemctl stop tailmox-protect.service $compare
  if ! left=$(holds) || { [ -n "$left" ] && is_clustered; }; then
    systemctl start tailmox-protect.service
    echo "These snapshots protect data that may exist only here: $(echo "${left:-unknown}" | paste -s -d ' ' -)" >&2
    return 1
  fi
  # Nothing replicates to a standalone host, and the volumes themselves keep their data.
  for one in $left; do
    case ${one#*@} in tailmox-lost-* | recv-*) zfs destroy -d "$one" || return ;; esac
    zfs release tailmox "$one" || return
  done
  systemctl disable --quiet tailmox-protect.service
  units=$root/etc/systemd/system
  # A unit that the owner has masked is a link to /dev/null, and stays.
  for unit in tailmox-protect.service $compare; do [ -c "$units/$unit" ] || rm -f "$units/$unit"; done
  rm -f "$known" "$run/held-pools" "$run/hold-errors" "$run/holds.json"
  rm -rf "$periods" "$periods.pl" "$run/pve-view" "$run/lost-period" "$run/copy-errors" "$run/periods.lock" "$run/guest-view"
  rm -rf "$configs" "$owned" "$give_way" "$give_way.pl" "$await_change"
  # In a cluster, the marks of the other nodes have to stay.
  is_clustered || timeout 10 find "$root/etc/pve/priv" -maxdepth 1 -name 'tailmox-period-*' -delete 2>/dev/null
  systemctl daemon-reload
  rm -f "$root/var/lib/tailmox/protect.sh"
}

case $1 in
  hold) hold_remaining; [ ! -s "$run/hold-errors" ] || { cat "$run/hold-errors" >&2; exit 1; } ;;
  watch | remove) "$1" ;;
  *) echo "usage: $0 hold|watch|remove" >&2; exit 2 ;;
esac
