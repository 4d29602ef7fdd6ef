# shellcheck shell=sh
# Arguments: the path, a temporary path and the umask. Input: the content. pmxcfs rejects the chmod that install makes.
trap 'rm -f "$2"' EXIT
mkdir -p "${1%/*}" && umask "$3" && cat >"$2" && mv -f -T "$2" "$1"
