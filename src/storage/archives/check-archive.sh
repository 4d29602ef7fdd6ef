# Reads an archive to its end, and fails if the checksums of its compression do not match. An uncompressed one has none.
set -eu
case $1 in
*.gz) exec gzip -t -- "$1" ;;
*.zst) exec zstd -q -t -- "$1" ;;
*.lzo) exec lzop -q -t -- "$1" ;;
*.bz2) exec bzip2 -t -- "$1" ;;
esac
