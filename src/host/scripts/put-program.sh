# shellcheck shell=sh
# Arguments: the path of the executable, and what its --version must print. Input: the executable, gzipped.
# A running executable cannot be overwritten, so the new one is renamed into place.
new="$1.$$"; trap 'rm -f "$new"' EXIT
gzip -d > "$new" && chmod 755 "$new" && sync "$new" || exit
says=$(timeout 60 "$new" --version); echo "$says"
[ "$says" = "$2" ] || exit 90
mv -f -T "$new" "$1"
