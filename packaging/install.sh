#!/bin/sh
# Installs tailmox on this host, or upgrades it. Nothing is changed before signature and checksum are right.
#   sh install.sh [FOLDER|URL]     where tailmox_*.deb, SHA256SUMS and SHA256SUMS.sig are
#   --allow-downgrades             also where a newer tailmox is installed
set -eu
from=                  # the release page: to be set here, with the first release (docs/releasing.md)
key=${TAILMOX_KEY:-}   # the public key that releases are signed with: "ssh-ed25519 AAAA...": likewise
older=
for word; do
  case $word in --allow-downgrades) older=$word ;; *) from=$word ;; esac
done

stop() { echo "$1. Nothing was changed." >&2; exit 1; }
[ "$from" ] || stop "Name the directory or URL of the release: sh install.sh FOLDER|URL"
[ "$key" ] || stop "Set the public key that the release is signed with: TAILMOX_KEY='ssh-ed25519 AAAA...' sh install.sh $from"
[ "$(id -u)" = 0 ] || stop "Only root can install packages"
command -v ssh-keygen >/dev/null ||
  stop "ssh-keygen is missing, so the signature cannot be checked. Install it: apt-get install openssh-client"

new=$(mktemp -d)
trap 'rm -rf "$new"' EXIT
chmod 755 "$new"       # apt reads it as a user of its own
get() {
  case $from in
    *://*) /usr/lib/apt/apt-helper -o APT::Sandbox::User=root download-file "$from/$1" "$new/$1" >/dev/null ;;
    *) cp "$from/$1" "$new/$1" ;;
  esac || stop "$from/$1 cannot be read"
}

get SHA256SUMS
get SHA256SUMS.sig
echo "tailmox $key" > "$new/signers"
ssh-keygen -Y verify -f "$new/signers" -I tailmox -n file -s "$new/SHA256SUMS.sig" < "$new/SHA256SUMS" ||
  stop "SHA256SUMS is not signed by $key"
deb=$(grep -o "tailmox_[^/]*_$(dpkg --print-architecture)\.deb$" "$new/SHA256SUMS") || stop "The release has no package for this CPU architecture"
get "$deb"
(cd "$new" && sha256sum --check --ignore-missing SHA256SUMS) || stop "$deb is damaged, or not the one that was signed"

# The package checks the CPU itself, but apt would bury the reason among its own errors. Older packages have no check.
dpkg-deb --control "$new/$deb" "$new/control"
[ ! -e "$new/control/preinst" ] || sh "$new/control/preinst" install || stop "tailmox cannot run on this host"

offered=$(dpkg-deb --field "$new/$deb" Version)
installed=$(dpkg-query -W -f '${db:Status-Status} ${Version}' tailmox 2>/dev/null | sed -n 's/^installed //p')
if [ "$installed" ] && [ -z "$older" ] && dpkg --compare-versions "$offered" lt "$installed"; then
  stop "tailmox $installed is installed, and $offered is older. To downgrade, run: sh install.sh --allow-downgrades $from"
fi

# shellcheck disable=SC2086 # It is one option or empty.
apt-get install --yes $older "$new/$deb"
echo
if [ -e /etc/systemd/system/tailmox-config.timer ]; then
  echo "The scripts and services of tailmox on this host are updated in the background."
else
  echo "Next: tailmox up --dry-run     (shows the plan and changes nothing)"
fi
