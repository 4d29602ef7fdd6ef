/**
 * Prints what `apt-get dist-upgrade` would do with the repositories as they are now. It fetches their lists into a copy,
 * and so changes nothing. A repository that fails is an error: its updates would be missed without a word.
 */
export const LIST_UPDATES = [
  "sh",
  "-c",
  `dir=$(mktemp -d /var/tmp/tailmox-apt.XXXXXX) || exit
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir" && cp -a /var/lib/apt/lists "$dir/lists" && mkdir -p "$dir/cache/archives/partial" || exit
set -- -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache"
apt-get "$@" -qq --error-on=any update >&2 && apt-get "$@" --simulate dist-upgrade`,
] as const;

/** Prints the kernels that were installed since this host booted, and what packages have asked for a reboot. */
export const LIST_REBOOT_REASONS = [
  "sh",
  "-c",
  `booted=$(($(date +%s) - $(ps -o etimes= -p 1)))
find /boot -maxdepth 1 -name 'vmlinuz-*' -newerct "@$booted" -printf '%f\\n'
[ ! -e /run/reboot-required ] || cat /run/reboot-required.pkgs 2>/dev/null || echo 'a package'`,
] as const;
