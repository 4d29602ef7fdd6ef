import { UserError } from "../../errors.ts";
import { longTime, size } from "../../format.ts";
import type { Host, Reader } from "../../host/host.ts";
import { isShared } from "../../membership/remove/stranded-guests.ts";
import { isOn } from "../../pve/files/section-file.ts";
import { byBootOrder, type GuestSetup, isRunning, isSet, readSetup } from "../../pve/guests/guests.ts";
import { type Capacity, type Left, obstacle, readCapacity } from "../../pve/guests/placement.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { addressOf, reach } from "../../pve/nodes.ts";
import { readUplinks } from "../../pve/state/bandwidth.ts";
import { isOpen, nameOf, targetOf } from "../../pve/state/failovers.ts";
import { sendingMs } from "../../pve/state/initial-syncs.ts";
import { type MigrationRecord, readMigrationRecords } from "../../pve/state/migration.ts";
import { between, formatRate } from "../../pve/uplinks.ts";
import { jobsOf, readRecords } from "../failover/records.ts";
import { commonSnapshot, writtenSince } from "../replication/compare.ts";
import { findCopies, type Planned } from "../replication/plan.ts";

export interface MigrationRequest {
  readonly guests: readonly string[] | "all";
  /** With "all": only the guests of this member. */
  readonly from: string | undefined;
  readonly target: string;
  readonly limitMbit: number | undefined;
  readonly restart: boolean;
  readonly overcommit: boolean;
}

export interface Migration {
  readonly guest: GuestSetup;
  /** For a guest that is on the target already: where it may return to, or the target itself if nowhere. */
  readonly source: Host;
  readonly target: Host;
  readonly way: "off" | "live" | "restart";
  /** How it goes, and for how long it is away. */
  readonly words: string;
  /** What has to be sent first; undefined where it has no disk of its host's own. */
  readonly firstCopies: readonly Planned[] | undefined;
  /** Left by an earlier move that did not see the guest running again. It must run in the end, even if it is off now. */
  readonly unfinished?: MigrationRecord | undefined;
}

/**
 * Changes nothing. Includes a guest that is on the target already if its move is unfinished. Throws E_MOVE and the
 * E_COPY_ errors; with "all" such guests are left.
 */
export async function findMigrations(
  cluster: ClusterConfig,
  request: MigrationRequest,
): Promise<{ moves: Migration[]; left: Left[] }> {
  const { guests, from } = request;
  for (const name of [request.target, from ?? request.target]) addressOf(cluster, name);
  const named = await Promise.all(
    [...new Set(guests === "all" ? cluster.homes.keys() : guests)].map((id) => readSetup(cluster, id)),
  );
  const records = await readMigrationRecords(
    cluster.here,
    named.map(({ id }) => id),
  );
  const wanted = named
    .filter(({ id, home }) => {
      const origin = home === request.target ? records.get(id)?.from : home;
      return origin !== undefined && origin === (from ?? origin);
    })
    .filter((guest) => guests !== "all" || !isSet(guest, "template"))
    .sort(byBootOrder);
  const target = await reach(cluster, request.target);
  const room = { ...(await readCapacity(target, wanted)) };
  const moves: Migration[] = [];
  const left: Left[] = [];
  for (const guest of wanted) {
    const unfinished = records.get(guest.id);
    try {
      const move =
        unfinished && guest.home === target.name
          ? await findRestart(cluster, guest, target, unfinished)
          : await findMove(cluster, guest, target, room, request, unfinished);
      if (move.way !== "off") room.freeBytes -= guest.memoryBytes;
      moves.push(move);
    } catch (cause) {
      const error = unfinished && cause instanceof UserError ? mayBeOff(guest, cause) : cause;
      if (guests !== "all" || !(error instanceof UserError) || error.code === "E_BANDWIDTH_UNKNOWN")
        throw error;
      left.push({ guest, why: error.code === "E_MOVE" ? error.likely : error.message });
    }
  }
  return { moves, left };
}

function mayBeOff({ id, home }: GuestSetup, { code, message, likely, fix }: UserError): UserError {
  const off = `An unfinished migration may have left the guest stopped. To start it where it is: tailmox migrate ${id} ${home}`;
  return new UserError(code, message, { likely: `${likely}. ${off}`, fix });
}

/** Time has passed since the guest left its old node, so the way back must pass the checks of any other move. */
async function findRestart(
  cluster: ClusterConfig,
  guest: GuestSetup,
  target: Host,
  unfinished: MigrationRecord,
): Promise<Migration> {
  const findWayBack = async () => {
    const old = await reach(cluster, unfinished.from);
    const options = { limitMbit: undefined, restart: true, overcommit: true };
    const back = await findMove(cluster, guest, old, await readCapacity(old, [guest]), options, unfinished);
    return back.firstCopies?.length ? target : old;
  };
  const source = unfinished.from === target.name ? target : await findWayBack().catch(() => target);
  const back = source === target ? "" : `; if it does not start, migrate it back to ${source.name}`;
  const words = `start it if it is stopped, because it was running before an unfinished migration${back}`;
  return { guest, source, target, way: "restart", words, firstCopies: undefined, unfinished };
}

async function findMove(
  cluster: ClusterConfig,
  guest: GuestSetup,
  target: Host,
  room: Capacity,
  { limitMbit, restart, overcommit }: Pick<MigrationRequest, "limitMbit" | "restart" | "overcommit">,
  unfinished: MigrationRecord | undefined,
): Promise<Migration> {
  await assertMayMove(cluster, guest, target.name);
  const source = await reach(cluster, guest.home);
  const [runs, lines, from, to] = await Promise.all([
    isRunning(source, guest),
    readUplinks(source),
    readMachine(source),
    readMachine(target),
  ]);
  const staysOff = !runs && !unfinished;
  const why = obstacle(guest, overcommit || staysOff ? { ...room, freeBytes: guest.memoryBytes } : room);
  if (why !== undefined)
    throw refusal(guest, why, `correct that on ${target.name}, or change the guest's configuration`);
  const needsCopy = guest.disks.some(({ isShared }) => !isShared);
  const found = needsCopy
    ? await findCopies(cluster, { guests: [guest.id], target: target.name, limitMbit })
    : undefined;
  const facts = [...(found?.whole ?? []), ...(found?.planned.map((one) => one.facts) ?? [])].find(
    (one) => one.guest.id === guest.id,
  );
  const unsent = guest.disks.find(
    (disk) => !disk.isShared && !facts?.guest.volumes.some(({ dataset }) => dataset === disk.dataset),
  );
  if (unsent)
    throw refusal(
      guest,
      `${unsent.volid} is not replicated`,
      `enable replication for that disk; or transfer it in full, on ${guest.home}: ${guest.tool} migrate`,
    );
  if (found?.planned.length === 0 && facts?.job && isOn(facts.job, "disable"))
    throw refusal(
      guest,
      `replication job ${facts.job.id} is disabled`,
      `only if the guest has not run on ${target.name} since the last sync: pvesr enable ${facts.job.id}. The next run overwrites the disks there, including any unreplicated changes`,
    );

  await assertHasOrigins(cluster, guest, room);

  const rates = [limitMbit ?? [], between(source.name, target.name, lines) ?? []].flat();
  const mbit = rates.length > 0 ? Math.min(...rates) : undefined;
  const bytes = (facts?.guest.volumes ?? []).reduce((sum, { dataset }) => {
    const here = facts?.onSource.get(dataset);
    return sum + (here ? writtenSince(here, commonSnapshot(here, facts?.onTarget.get(dataset))) : 0);
  }, 0);
  const first =
    bytes > 0 ? `send ${size(bytes)}${mbit ? ` (${longTime(sendingMs(bytes, mbit))})` : ""}, then ` : "";
  const move = { guest, source, target, firstCopies: found?.planned, unfinished };
  if (staysOff) return { ...move, way: "off", words: `${first}migrate it; it stays stopped` };
  if (!runs)
    return {
      ...move,
      way: "restart",
      words: `${first}migrate and start it, because it was running before an unfinished migration`,
    };
  const pending = unfinished?.way === "restart" ? "it may still be shutting down" : undefined;
  const notLive = restart ? "you gave --restart" : (pending ?? whyNotLive(guest, mbit, from, to));
  if (notLive === undefined)
    return { ...move, way: "live", words: `${first}migrate it live, with a few seconds of downtime` };
  return {
    ...move,
    way: "restart",
    words: `${first}migrate it with a restart, because ${notLive}. Downtime: about 1 min, plus its shutdown and boot`,
  };
}

/** What would overwrite data, or fail only once the guest is off. */
async function assertMayMove(cluster: ClusterConfig, guest: GuestSetup, target: string): Promise<void> {
  const { id, tool, settings, home, ha } = guest;
  const open = (await readRecords(cluster.here)).takeovers.find((one) => one.guest === id && isOpen(one));
  if (open && (open.lost === target || open.stage !== "away"))
    throw refusal(
      guest,
      `its unreplicated changes on ${open.lost} have not been saved yet`,
      "wait until tailmox failover no longer lists them as waiting or saving",
    );
  if (jobsOf(cluster, id).some((job) => targetOf(job, home) !== targetOf(job, undefined)))
    throw refusal(
      guest,
      `it has only just arrived on ${home}, and its replication job has not been reversed yet`,
      `if the guest left ${target} because that node failed: tailmox failover ${target}. Otherwise wait a minute and try again`,
    );
  if (settings.has("lock"))
    throw refusal(
      guest,
      `it is locked (${settings.get("lock")})`,
      `wait for the task that holds the lock. If there is none, on ${home}: ${tool} unlock ${id}`,
    );
  if (ha !== undefined && isLinkedClone(guest))
    throw refusal(
      guest,
      "HA cannot migrate a linked clone",
      `take it out of HA during the migration: ha-manager set ${id} --state ignored`,
    );
  for (const [slot, value] of settings) {
    const storage = /^(?:file=)?([\w.-]+):iso\//.exec(value)?.[1];
    if (cluster.storages.some((one) => one.id === storage && !isShared(one)))
      throw refusal(
        guest,
        `the ISO image in ${slot} is on local storage of ${home}`,
        `eject it on ${home}: qm set ${id} --${slot} none,media=cdrom`,
      );
  }
}

/** Else replication from there to the member with what is kept would fail. */
async function assertHasOrigins({ here }: ClusterConfig, guest: GuestSetup, room: Capacity): Promise<void> {
  const guids = [...room.datasets.values()].flatMap(({ snapshots }) => snapshots.map(({ guid }) => guid));
  const needy = (await readRecords(here)).takeovers.find(
    (one) => one.guest === guest.id && one.kept.some(({ origin }) => origin && !guids.includes(origin)),
  );
  if (!needy) return;
  throw refusal(
    guest,
    `its saved unreplicated changes depend on a snapshot that ${room.name} does not have`,
    `copy what you need from the unreplicated changes, then delete them permanently: tailmox failover --unreplicated ${nameOf(needy)} --delete`,
  );
}

export function isLinkedClone({ disks }: GuestSetup): boolean {
  return disks.some(({ volid, dataset }) => dataset !== undefined && volid.includes("/"));
}

interface Machine {
  readonly processor: string;
  /** Of Proxmox VE, such as "9.2". */
  readonly release: string;
}

async function readMachine(host: Reader): Promise<Machine> {
  const [cpus, { stdout }] = await Promise.all([
    host.run(["grep", "-E", "-m1", "^model name", "/proc/cpuinfo"]),
    host.run(["dpkg-query", "-W", "pve-manager"]),
  ]);
  return { processor: cpus.stdout, release: /\t(\d+\.\d+)/.exec(stdout)?.[1] ?? "" };
}

/** Memory that takes longer changes faster than it is sent, and Proxmox then pauses the guest for ever longer. */
const LONGEST_LIVE_MS = 5 * 60_000;

export function whyNotLive(
  guest: GuestSetup,
  mbit: number | undefined,
  from: Machine,
  to: Machine,
): string | undefined {
  const { tool, settings, memoryBytes } = guest;
  if (tool === "pct") return "containers cannot migrate live";
  if (isLinkedClone(guest)) return "Proxmox cannot migrate a linked clone live";
  if (
    [...settings].some(([key, value]) => /^(?:hostpci|usb|virtiofs)\d/.test(key) && !value.includes("spice"))
  )
    return "it uses a local device of its node";
  if (/\b(?:host|max)\b/.test(settings.get("cpu") ?? "") && from.processor !== to.processor)
    return "the nodes have different CPUs";
  if (to.release.localeCompare(from.release, "en", { numeric: true }) < 0)
    return "the target runs an older Proxmox VE";
  if (mbit === undefined) return "the link speed is unknown (set it with --rate)";
  const ms = sendingMs(memoryBytes, mbit);
  return ms > LONGEST_LIVE_MS
    ? `sending its memory would take ${longTime(ms)} at ${formatRate(mbit)}`
    : undefined;
}

function refusal({ title }: GuestSetup, likely: string, fix: string): UserError {
  return new UserError("E_MOVE", `${title} cannot be migrated`, { likely, fix });
}
