# shellcheck shell=sh disable=SC2034
# Starts a guest again if it powers off after `migrate` has stopped waiting. Deleting the migration record ends it, and so
# does any new task with which Proxmox turns the guest off or replaces it, because that is the owner's later decision.
# Arguments: qm or pct, the VMID, the path of the migration record, and the number of rounds of 10 s.
pattern="^UPID:([^:]+:){4}(qm|vz)(stop|shutdown|reboot|suspend|rollback|restore|destroy):$2:"
tasks() { grep -Ehos "$pattern" /var/log/pve/tasks/active /var/log/pve/tasks/index; }
known=$(tasks)
for round in $(seq "$4"); do
  sleep 10
  [ -e "$3" ] || exit 0
  # The status comes first, so that the task that has caused it is listed.
  status=$("$1" status "$2")
  if tasks | grep -qvxF "$known"; then exit 0; fi
  if [ "$status" = "status: stopped" ] && "$1" start "$2"; then
    rm -f "$3"
    exec logger -t tailmox -p warning \
      "Started guest $2 on $(uname -n | cut -d. -f1), because it shut down for a migration that had been given up"
  fi
done
