# shellcheck shell=sh
# shellcheck disable=SC3013 # dash has -ef.
own=$1 first=1 IFS=:
for folder in $PATH; do
  if [ "$folder" -ef "${own%/*}" ]; then first=0; continue; fi
  path=$(readlink -f "$folder")/${own##*/}
  if [ ! -f "$path" ] || [ ! -x "$path" ] || [ "$path" -ef "$own" ]; then continue; fi
  is="a script"
  if head -c 4 "$path" | grep -q ELF; then is=$(timeout 10 "$path" --version </dev/null 2>&1 | head -n 1); fi
  echo "$first $path $is"
done
