# shellcheck shell=sh
# Prints the installed package of tailmox as a .deb. It fails if one of its files has changed since it was installed.
set -eu
export LC_ALL=C
umask 022
dir=$(mktemp -d /var/tmp/tailmox-apt.XXXXXX)
trap 'rm -rf "$dir"' EXIT
control=$dir/root/DEBIAN
mkdir -p "$control"
names=$(dpkg-query --control-list tailmox)
for name in $names; do cp -p "$(dpkg-query --control-path tailmox "$name")" "$control/$name"; done
dpkg-query --status tailmox | sed '/^Status:/d; /^Config-Version:/d' >"$control/control"
# dpkg may be configured to leave out documentation, but the executable has to be there.
test -e "${DPKG_ROOT:-}/usr/bin/tailmox"
while read -r _ file; do
  [ -e "${DPKG_ROOT:-}/$file" ] || continue
  mkdir -p "$dir/root/${file%/*}"
  cp -p "${DPKG_ROOT:-}/$file" "$dir/root/$file"
done <"$control/md5sums"
(cd "$dir/root" && md5sum --check --quiet --ignore-missing DEBIAN/md5sums >&2)
dpkg-deb -Zgzip -z6 --root-owner-group --build "$dir/root" "$dir/tailmox.deb" >/dev/null
cat "$dir/tailmox.deb"
