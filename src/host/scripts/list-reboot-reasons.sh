# shellcheck shell=sh
booted=$(($(date +%s) - $(ps -o etimes= -p 1)))
find /boot -maxdepth 1 -name 'vmlinuz-*' -newerct "@$booted" -printf '%f\n'
[ ! -e /run/reboot-required ] || grep . /run/reboot-required.pkgs 2>/dev/null || echo 'a package'
