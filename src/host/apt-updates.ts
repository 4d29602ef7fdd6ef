/**
 * Prints what `apt-get dist-upgrade` would do with the repositories as they are now. It fetches their lists into a copy,
 * and so changes nothing. A repository that fails is an error, because its updates would be missed silently.
 *
 * Before the simulation it prints "Unfinished PACKAGE" for what dpkg has left half installed, "Offered VERSION" for each
 * pve-manager in a repository, and the sizes. Unfinished packages may have unmet dependencies, and apt simulates
 * nothing then unless it may fix them (docs/facts/proxmox.md#reboots).
 */
export const LIST_UPDATES = [
  "sh",
  "-c",
  `export LC_ALL=C
dir=$(mktemp -d /var/tmp/tailmox-apt.XXXXXX) || exit
trap 'rm -rf "$dir"' EXIT
eval "$(apt-config shell lists Dir::State::Lists/d)"
chmod 755 "$dir" && cp -a "$lists" "$dir/lists" && mkdir -p "$dir/cache/archives/partial" || exit
set -- -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache"
apt-get "$@" -qq --error-on=any update >&2 || exit
dpkg-query -W -f '\${db:Status-Abbrev}|\${Package}\\n' > "$dir/states" || exit
apt-cache "$@" madison pve-manager | sed -n 's/^[^|]*| *\\([^ ]*\\) |.*Packages$/Offered \\1/p'
if sed -n 's/^\\(.[UFHWt].\\|..R\\)|/Unfinished /p' "$dir/states" | grep .; then set -- "$@" --fix-broken; fi
apt-get "$@" --print-uris --yes dist-upgrade 2>/dev/null | grep -E '^(Need to get|After this operation)'
apt-get "$@" --simulate dist-upgrade`,
] as const;

/** Prints the kernels that were installed since this host booted, and what packages have asked for a reboot. */
export const LIST_REBOOT_REASONS = [
  "sh",
  "-c",
  `booted=$(($(date +%s) - $(ps -o etimes= -p 1)))
find /boot -maxdepth 1 -name 'vmlinuz-*' -newerct "@$booted" -printf '%f\\n'
[ ! -e /run/reboot-required ] || { cat /run/reboot-required.pkgs 2>/dev/null | grep . || echo 'a package'; }`,
] as const;
