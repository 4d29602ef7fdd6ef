# shellcheck shell=sh
# What dpkg knows of tailmox. Argument, if any: the apt source whose versions are listed too.
export LC_ALL=C
arch=$(dpkg --print-architecture) || exit
states=$(dpkg-query -W -f '${Package} ${db:Status-Want} ${db:Status-Status} ${Version}\n') || exit
echo "Architecture $arch"
echo "$states" | sed -n -e 's/^tailmox /Package /p' -e t -e 's/^\([^ ]*\) [^ ]* \(unpacked\|half-[a-z]*\) .*/Unfinished \1/p'
sources=${DPKG_ROOT:-}${1:-}
if [ -z "${1:-}" ] || [ ! -e "$sources" ]; then exit 0; fi
dir=$(mktemp -d /var/tmp/tailmox-apt.XXXXXX) || exit
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir" && mkdir -p "$dir/lists/partial" "$dir/cache" || exit
set -- -o "Dir::Etc::SourceList=$sources" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache"
if timeout 120 apt-get "$@" -qq --error-on=any update >&2 && offers=$(apt-cache "$@" madison tailmox); then
  echo "$offers" | sed -n 's/^[^|]*| *\([^ ]*\) |.*Packages$/Offered \1/p'
else
  echo Unreadable
fi
