# Written by tailmox. At boot: takes the newest corosync.conf that a member has.
own=/etc/corosync/corosync.conf
dir=/run/tailmox-newest-conf
mkdir "$dir" 2>/dev/null && [ "$(systemctl is-system-running)" = starting ] || exit 0
me=$(uname -n | cut -d. -f1)
seconds() { cut -d. -f1 /proc/uptime; }
value() { awk -v key="$1:" '$1 == key { print $2; exit }' "$2"; }
nodes() { awk '$1 == "name:" { n = $2 } $1 ~ /^ring[0-7]_addr:$/ && (a == "" || $1 < k) { k = $1; a = $2 } /}/ { if (n != "" && a != "") print n, a; n = a = "" }' "$1"; }
ask() {
  timeout 10 ssh -n -o BatchMode=yes -o ConnectTimeout=4 -o StrictHostKeyChecking=yes -o HostKeyAlias="$1" \
    -o UserKnownHostsFile="/etc/pve/nodes/$1/ssh_known_hosts" "root@$2" cat "$own" >"$dir/$1.part" 2>"$dir/$1.error" &&
    mv "$dir/$1.part" "$dir/$1.conf"
}
nodes "$own" | grep -v "^$me " >"$dir/others"
[ -s "$dir/others" ] || exit 0
end=$(($(seconds) + 60))
while :; do
  while read -r name address; do ask "$name" "$address" & done <"$dir/others"
  wait
  ! ls "$dir" | grep -q 'conf$' || break
  if { [ -e /etc/pve/corosync.conf ] || systemctl is-failed --quiet pve-cluster; } && ! grep -L 'Permission denied\|Host key verification failed' "$dir"/*.error | grep -q .; then
    grep -q 'Permission denied' "$dir"/*.error && echo "no member lets this host in: was it removed?" && exit 0
    echo "no member's ssh key is known here: starting with version $(value config_version "$own")"
    exit 0
  fi
  [ "$(seconds)" -lt "$end" ] || { echo "no member answers: starting with version $(value config_version "$own")"; exit 0; }
  sleep 1
done
newest=$own
for conf in "$dir"/*.conf; do
  [ "$(value cluster_name "$conf")" = "$(value cluster_name "$own")" ] || continue
  [ "$(value config_version "$conf")" -gt "$(value config_version "$newest")" ] && newest=$conf
done
[ "$newest" != "$own" ] || exit 0
nodes "$newest" | grep -q "^$me " || { echo "this host was removed from the cluster"; exit 0; }
cp "$newest" "$own.new" && sync "$own.new" && mv "$own.new" "$own" && echo "took version $(value config_version "$own") from $(basename "$newest" .conf)"
