# shellcheck shell=sh
# Arguments: the path, a temporary path, the mode and the size. Input: the content.
trap 'rm -f "$2"' EXIT
install -D -m "$3" /dev/null "$2" && head -c "$4" >"$2" && [ "$(stat -c %s "$2")" = "$4" ] &&
  sync "$2" && mv -f -T "$2" "$1" && sync "$(dirname "$1")"
