# shellcheck shell=sh
# Runs a command, and prints its output only when it has ended. qm and pct kill their task when they cannot write to
# their output, as after the end of tailmox (docs/dev/facts/proxmox.md#snapshots).
output=$("$@" 2>&1)
status=$?
printf '%s\n' "$output"
exit "$status"
