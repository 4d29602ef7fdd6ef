import { UserError } from "../../errors.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { GUARD_UNIT } from "../../pve/lock.ts";

/** The three texts of corosync.conf that a guard tells apart. */
export interface GuardTexts {
  readonly old: string;
  readonly new: string;
  /** The old settings with a higher config_version than the new ones. */
  readonly back: string;
}

const UNIT_PATH = `/etc/systemd/system/${GUARD_UNIT}`;

/** Starts the guard on one member, for this boot and the next ones. Throws E_TUNE_GUARD. */
export async function armTuneGuard(host: Host, spec: TuneGuardSpec, texts: GuardTexts): Promise<void> {
  const undo = `systemctl disable --now ${GUARD_UNIT}; rm ${UNIT_PATH}`;
  await host.change({ what: `arm the automatic rollback of tune ${spec.id}`, undo }, async (writer) => {
    const folder = guardFolder(spec);
    // At the same time: over ssh each takes some round trips.
    await Promise.all([
      writer.write(`${folder}/old.conf`, texts.old, 0o600),
      writer.write(`${folder}/new.conf`, texts.new, 0o600),
      writer.write(`${folder}/back.conf`, texts.back, 0o600),
      writer.write(`${folder}/id`, `${spec.id}\n`, 0o600),
      writer.write(`${folder}/guard.sh`, guardScript(spec), 0o700),
      writer.write(UNIT_PATH, guardUnit(spec), 0o644),
    ]);
    await orFail(writer, ["systemctl", "daemon-reload"]);
    await orFail(writer, ["systemctl", "enable", "--quiet", "--now", GUARD_UNIT]);
    // The guard has to survive a power cut.
    await orFail(writer, ["sync", "--file-system", folder, UNIT_PATH]);
  });
  if (!(await isGuarded(host))) throw guardFailed(host.name, "its service is not running");
}

/** Removes the guard: only for a change that was never made. */
export async function disarmTuneGuard(host: Host): Promise<void> {
  await host.change({ what: "disarm the automatic rollback", undo: "tailmox tune" }, async (writer) => {
    await writer.run(["systemctl", "disable", "--quiet", "--now", GUARD_UNIT], { timeoutMs: 30_000 });
    await writer.remove(UNIT_PATH);
    await writer.run(["systemctl", "daemon-reload"], { timeoutMs: 30_000 });
  });
}

/** Whether a guard, of whichever tuning, watches this host now. */
export async function isGuarded(reader: Reader): Promise<boolean> {
  const { stdout } = await reader.run(["systemctl", "is-active", GUARD_UNIT], { timeoutMs: 10_000 });
  return stdout.trim() === "active";
}

async function orFail(writer: Writer, argv: readonly [string, ...string[]]): Promise<void> {
  const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 30_000 });
  if (exitCode !== 0) throw guardFailed(writer.name, `${argv.join(" ")}: ${stderr.trim()}`);
}

function guardFailed(name: string, likely: string): UserError {
  return new UserError("E_TUNE_GUARD", `the automatic rollback could not be armed on ${name}`, {
    likely,
    fix: `corosync.conf was not changed. On ${name}, check systemctl status ${GUARD_UNIT}`,
  });
}

/** What one member's guard needs to know. */
interface TuneGuardSpec {
  /** Of this tuning: 16 hex digits. */
  readonly id: string;
  /** Its place among the members, from 0: the first one to act for all when several could. */
  readonly rank: number;
  /** Seconds after which the old settings come back unless confirmed. */
  readonly withinS: number;
}

/** The confirmation, and what an undo needs: one replicated file, so that all members see it or none. */
export const TUNE_RECORD = "/etc/pve/tailmox-tune.json";
export const MASTER_CONF = "/etc/pve/corosync.conf";
export const LOCAL_CONF = "/etc/corosync/corosync.conf";

export function guardFolder({ id }: Pick<TuneGuardSpec, "id">): string {
  return `/var/lib/tailmox/tune/${id}`;
}

/** Starts at boot too: a power cut in the middle must not leave a member with half a change. */
function guardUnit(spec: TuneGuardSpec): string {
  return `# Written by tailmox tune.
[Unit]
Description=tailmox: takes corosync settings back unless they are confirmed

[Service]
ExecStart=/bin/sh ${guardFolder(spec)}/guard.sh
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
`;
}

/**
 * The guard itself, in sh: members need not have tailmox. Beside it lie old.conf, new.conf and back.conf (the old
 * settings with the highest config_version, so that no member can overrule them).
 * - confirmed (the record in /etc/pve has this id): it leaves; if it had taken back alone, it follows the others first (a member that was away sees it when it is back)
 * - 20 s without quorum, in all: back.conf into /etc/corosync, corosync restarted; with quorum again, into /etc/pve for all
 * - time over and not confirmed, or the host was rebooted meanwhile: back.conf into /etc/pve, which all reload
 * A file that is none of the three is somebody else's work and is left alone.
 */
export function guardScript(spec: TuneGuardSpec): string {
  const { id, rank, withinS } = spec;
  return `#!/bin/sh
# Written by tailmox tune. Takes corosync's old settings back unless the new ones are confirmed.
id=${id} rank=${rank} within=${withinS} patience=20
dir=${guardFolder(spec)}
pve=${MASTER_CONF}
own=${LOCAL_CONF}
record=${TUNE_RECORD}
unit=${GUARD_UNIT}
${GUARD_BODY}`;
}

const GUARD_BODY = String.raw`
seconds() { cut -d. -f1 /proc/uptime; }
quorate() { timeout 5 corosync-quorumtool -s >/dev/null 2>&1; }
same() { timeout 5 cmp -s "$1" "$2"; }
none_of_ours() {
  [ -s "$pve" ] || return 1
  for conf in old new back; do ! same "$pve" "$dir/$conf.conf" || return 1; done
}
# A member that returns from a power cut can put /etc/pve back to the old file, while corosync keeps the later one.
to_take_back() {
  same "$pve" "$dir/new.conf" && return
  same "$pve" "$dir/old.conf" && { same "$own" "$dir/new.conf" || same "$own" "$dir/back.conf"; }
}
confirmed() { timeout 5 grep -q "\"id\": \"$id\"" "$record" 2>/dev/null; }
# A change of /etc/pve that all agreed to: what is read after it is what all have, and not what this host last knew.
agreed() {
  timeout -k 1 30 cp "$dir/id" "$pve.tailmox-$rank" && timeout -k 1 30 rm -f "$pve.tailmox-$rank"
}
leave() {
  echo "$1"
  systemctl disable --quiet "$unit"
  rm -f "/etc/systemd/system/$unit"
  exit 0
}
# Puts a file where corosync reads it, whole or not at all, and starts corosync with it.
put() {
  cp "$1" "$own.tailmox" && sync "$own.tailmox" && mv -f "$own.tailmox" "$own" && sync -f "$own"
  systemctl reset-failed corosync
  timeout 60 systemctl restart corosync
}
# Gives the old settings to all members. The file written first serves as agreed() does: a confirmation that came
# meanwhile is seen.
publish() {
  [ -n "$wanted" ] || wanted=$now
  [ $((now - wanted)) -ge $((rank * 5)) ] || return 0
  timeout -k 1 30 cp "$dir/back.conf" "$pve.tailmox-$rank" || return 0
  if confirmed || ! to_take_back; then
    timeout -k 1 10 rm -f "$pve.tailmox-$rank"
    return 0
  fi
  echo "not confirmed: the old settings go to all members"
  timeout -k 1 30 mv -f -T "$pve.tailmox-$rank" "$pve"
  # Up to corosync 3.1.10 timers that follow from the token lag one reload.
  sleep 4
  timeout 10 corosync-cfgtool -R
}

boot=$(cat /proc/sys/kernel/random/boot_id)
if [ ! -s "$dir/armed" ]; then
  echo "$boot $(seconds)" >"$dir/armed.new" && mv "$dir/armed.new" "$dir/armed" && sync "$dir/armed"
fi
read -r armed_boot armed_at <"$dir/armed"
wanted='' without=0 looked=$(seconds)

while :; do
  now=$(seconds)
  passed=$((now - looked)) looked=$now
  # A look comes every 2 s and takes at most 5. A round that hung longer says nothing about quorum.
  [ "$passed" -le 7 ] || passed=7
  over=''
  if [ "$armed_boot" != "$boot" ] || [ $((now - armed_at)) -ge "$within" ]; then over=yes; fi
  if quorate; then
    if confirmed; then
      if same "$pve" "$dir/new.conf" && same "$own" "$dir/back.conf"; then
        echo "confirmed by the others: following them"
        put "$pve"
      fi
      leave "confirmed"
    elif same "$pve" "$dir/back.conf"; then
      if same "$own" "$dir/back.conf"; then leave "the old settings are back"; fi
    elif to_take_back; then
      if [ -n "$over" ] || [ -e "$dir/alone" ]; then publish; fi
    elif same "$pve" "$dir/old.conf"; then
      if [ -n "$over" ]; then leave "nothing was changed"; fi
    elif [ -n "$over" ] && agreed && none_of_ours; then
      leave "somebody else has changed corosync.conf since: left alone"
    fi
  else
    # With bad settings quorum comes and goes: what counts is how long it was away in all.
    without=$((without + passed))
    if [ "$without" -ge "$patience" ]; then hard=yes; fi
  fi
  # This host may keep its quorum, and yet write nothing for all, while others come and go.
  if [ -n "$over" ] && [ "$armed_boot" = "$boot" ] && [ $((now - armed_at)) -ge $((within + 45)) ]; then hard=yes; fi
  if [ -n "$hard" ]; then
    hard='' without=0
    if same "$own" "$dir/back.conf"; then
      systemctl is-active --quiet corosync || put "$dir/back.conf"
    elif same "$own" "$dir/new.conf" || same "$own" "$dir/old.conf"; then
      echo "no quorum: the old settings come back on this host"
      : >"$dir/alone"
      put "$dir/back.conf"
    fi
  fi
  sleep 2
done
`;
