# shellcheck shell=sh
export LC_ALL=C
dir=$(mktemp -d /var/tmp/tailmox-apt.XXXXXX) || exit
trap 'rm -rf "$dir"' EXIT
lists=
eval "$(apt-config shell lists Dir::State::Lists/d)"
chmod 755 "$dir" && mkdir -p "$dir/lists/partial" "$dir/cache/archives/partial" || exit
# The subdirectories are left out, because their files come and go while another apt updates the lists.
find "$lists" -maxdepth 1 ! -type d -exec cp -a -t "$dir/lists" {} + || exit
set -- -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache"
apt-get "$@" -qq --error-on=any update >&2 || exit
dpkg-query -W -f '${db:Status-Abbrev}|${Package}\n' > "$dir/states" || exit
apt-cache "$@" madison pve-manager | sed -n 's/^[^|]*| *\([^ ]*\) |.*Packages$/Offered \1/p'
if sed -n 's/^\(.[UFHWt].\|..R\)|/Unfinished /p' "$dir/states" | grep .; then set -- "$@" --fix-broken; fi
apt-get "$@" --print-uris --yes dist-upgrade 2>/dev/null | grep -E '^(Need to get|After this operation)'
apt-get "$@" --simulate dist-upgrade
