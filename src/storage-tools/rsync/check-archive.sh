# Reads an archive to its end, and prints its size without compression. It fails if the checksums of the compression do not
# match. An uncompressed one has none.
set -eu
unpack() {
  case $1 in
  *.gz) gzip -dc -- "$1" ;;
  *.zst) zstd -q -dc -- "$1" ;;
  *.lzo) lzop -q -dc -- "$1" ;;
  *.bz2) bzip2 -dc -- "$1" ;;
  esac
}
# An interrupted copy resumes without another check, so no power failure may cut off an archive that has passed.
sync -- "$1"
case $1 in
*.tar | *.vma) exec stat -c %s -- "$1" ;;
esac
# A pipeline has only the status of its last command.
exec 3>&1
failed=$({ { unpack "$1" || echo yes >&4; } | wc -c >&3; } 4>&1)
[ -z "$failed" ]
