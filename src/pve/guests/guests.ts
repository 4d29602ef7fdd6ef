import { z } from "zod";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { actionOf } from "../../host/actions.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { type Failure, poll, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import { ask, PROXMOX_MS, pveshGet } from "../ask.ts";
import { readGuestNumbers } from "../files/pve-files.ts";
import { movePveFile } from "../files/write.ts";
import { listRunning } from "../membership.ts";
import type { Nodes } from "../nodes.ts";
import { type GuestVolume, parseGuestConfig, sizeOf, volumeRole } from "./config.ts";
import { byBootOrder, configPath, type GuestId, type GuestSetup, readSetups } from "./guest.ts";
import { endedWell, listTasks } from "./qm.ts";
import { withStoragesOf } from "./storage-on-node.ts";

/**
 * The VMs and containers of a cluster. `node` is always the node that owns the guest, except in `reassign`. An operation
 * that runs `qm` or `pct` throws E_GUEST_FAILED, and one that changes something is one change.
 */
export interface Guests {
  /** The guests of a node in boot order, including its templates. With `ids`, only those among them. */
  list(node: string, ids?: readonly string[]): Promise<GuestSetup[]>;
  /** The guests that run on a node, in boot order. */
  listRunning(node: Reader): Promise<GuestSetup[]>;
  isRunning(node: Reader, guest: GuestId): Promise<boolean>;
  /** Such as "running", "stopped" or "paused". */
  state(node: Reader, guest: GuestId): Promise<string>;
  /** Whether Proxmox's task list has a successful start of the guest since the node booted. */
  wasStartedSinceBoot(node: Reader, guest: GuestId): Promise<boolean>;
  /** The last tasks of each node. Those of a failed node stay listed until this node reboots. */
  recentTasks(): Promise<ClusterTask[]>;
  /** It may fail with a timeout although the guest starts, so ask `isRunning` afterwards. */
  start(node: Host, guest: GuestId): Promise<void>;
  /** Powers the guest off without asking it. */
  stop(node: Host, guest: GuestId): Promise<void>;
  /** Asks the guest to shut down. With `force`, Proxmox powers it off when the time is over. */
  shutdown(node: Host, guest: GuestId, options: { timeoutS: number; force?: boolean }): Promise<void>;
  unlock(node: Host, guest: GuestId): Promise<void>;
  /** Writes a VM's cloud-init drive, and creates its volume if that is missing. */
  generateCloudInit(node: Host, guest: GuestId): Promise<void>;
  /** Migrates a guest that is off. */
  migrate(node: Host, guest: GuestId, target: string, options?: CopyOptions): Promise<void>;
  migrateLive(node: Host, guest: GuestId, target: string, options: CopyOptions): Promise<void>;
  /** Whether the configuration has the lock of a migration, in the directory of any of these nodes. */
  isMigrating(guest: GuestId, nodes: readonly string[]): Promise<boolean>;
  /**
   * Makes `node` the guest's owner by moving its configuration, which `edit` may change on the way. Its volumes get the IDs
   * that they have there. Throws E_PVE_WRITE.
   */
  reassign(node: Host, guest: GuestSetup, edit?: (text: string) => string): Promise<void>;
  /** Whether a guest now belongs to this node. It waits briefly, because the list of guests lags by up to a second. */
  hasArrived(id: string, node: string): Promise<boolean>;
  /** Whether a container runs a command, or a VM's guest agent answers. It never throws. */
  responds(node: Host, guest: GuestId): Promise<boolean>;
  /** "silent" means that the VM runs and its guest agent does not. Throws if Proxmox gives no such answer. */
  pingAgent(node: Host, guest: GuestId): Promise<"answers" | "silent" | "stopped">;
  /** Whether a running VM has written to one of its drives. Writes to its EFI variables do not count. */
  hasWritten(node: Reader, guest: GuestId): Promise<boolean>;
}

export interface CopyOptions {
  readonly limitMbit?: number | undefined;
  /** The storage on the target for each local storage that has another one there. */
  readonly storages?: ReadonlyMap<string, string>;
  /** How long copying the disks should take. */
  readonly expectedMs?: number;
}

/** No migration is expected to take longer, unless it copies disks in full. */
export const MIGRATION_MS = 12 * 3_600_000;

export function openGuests(nodes: Nodes): Guests {
  const { here } = nodes;
  const list: Guests["list"] = async (node, ids) => {
    const config = await nodes.config();
    const own = (ids ?? [...config.homes.keys()]).filter((id) => config.homes.get(id) === node);
    return (await readSetups(config, own)).sort(byBootOrder);
  };
  return {
    list,
    async listRunning(node) {
      const candidates = await list(node.name, await listRunning(node));
      const runs = await Promise.all(candidates.map((guest) => isRunning(node, guest)));
      return candidates.filter((_, index) => runs[index]);
    },
    isRunning,
    state: readState,
    wasStartedSinceBoot,
    recentTasks: () => pveshGet(here, z.array(clusterTaskJson), "/cluster/tasks"),
    start: startGuest,
    stop: (node, { tool, id }) => order(node, [tool, "stop", id]),
    shutdown: shutDownGuest,
    unlock: (node, { tool, id }) => order(node, [tool, "unlock", id]),
    generateCloudInit: (node, { id }) => order(node, ["qm", "cloudinit", "update", id]),
    migrate: (node, guest, target, options = {}) => migrate(node, guest, target, false, options),
    migrateLive: (node, guest, target, options) => migrate(node, guest, target, true, options),
    async isMigrating(guest, names) {
      const texts = await Promise.all(names.map((name) => here.text(configPath(guest, name))));
      return texts.some((text = "") => parseGuestConfig(text).settings.get("lock") === "migrate");
    },
    async reassign(node, guest, edit = (text) => text) {
      const { storages } = await nodes.config();
      await reassign(node, guest, (text) => withStoragesOf(edit(text), storages, node.name));
    },
    hasArrived: (id, node) => hasArrived(here, id, node),
    responds: (node, { tool, id }) =>
      order(
        node,
        tool === "pct" ? ["pct", "exec", id, "--", "true"] : ["qm", "guest", "cmd", id, "ping"],
      ).then(
        () => true,
        () => false,
      ),
    pingAgent,
    hasWritten,
  };
}

function migrate(node: Host, guest: GuestId, target: string, isLive: boolean, options: CopyOptions) {
  return order(
    node,
    migrateCommand(guest, target, isLive, options),
    Math.min(LONGEST_TIMER_MS, MIGRATION_MS + 3 * (options.expectedMs ?? 0)),
  );
}

const LONGEST_TIMER_MS = 24 * 86_400_000;

export function migrateCommand(
  { tool, id }: GuestId,
  target: string,
  isLive: boolean,
  { limitMbit, storages }: CopyOptions,
): Argv {
  const pairs = [...(storages ?? [])].map((pair) => pair.join(":")).join();
  return [
    ...([tool, "migrate", id, target] as const),
    ...(isLive ? ["--online", "--with-local-disks"] : []),
    // Proxmox takes the limit in KiB/s.
    ...(limitMbit === undefined ? [] : ["--bwlimit", String(Math.round((limitMbit * 125_000) / 1024))]),
    ...(pairs ? [tool === "qm" ? "--targetstorage" : "--target-storage", pairs] : []),
  ];
}

/** This and the next two functions also work on a host that is in no cluster. */
export const startGuest: Guests["start"] = (node, { tool, id }) => order(node, [tool, "start", id]);

export const shutDownGuest: Guests["shutdown"] = (node, { tool, id }, { timeoutS, force }) => {
  const argv = [tool, "shutdown", id, "--timeout", String(timeoutS)] as const;
  return force ? order(node, [...argv, "--forceStop", "1"], timeoutS * 1_000 + 300_000) : order(node, argv);
};

/** Copies a volume to another storage of its node, and then deletes it. Throws E_GUEST_FAILED. */
export function moveVolume(
  node: Host,
  { tool, id }: GuestId,
  volume: GuestVolume,
  storage: string,
): Promise<void> {
  const verb = tool === "qm" ? (["qm", "disk", "move"] as const) : (["pct", "move-volume"] as const);
  // A hard disk or a NAS delivers at least 5 MB/s, so a copy that takes longer hangs.
  const timeoutMs = Math.min(LONGEST_TIMER_MS, Math.round(600_000 + sizeOf(volume) / 5_000));
  return order(node, [...verb, id, volume.slot, storage, "--delete", "1"], timeoutMs);
}

export async function isRunning(node: Reader, guest: GuestId): Promise<boolean> {
  return (await readState(node, guest)) !== "stopped";
}

async function readState(node: Reader, { id, tool }: GuestId): Promise<string> {
  const { stdout, stderr } = await ask(node, [tool, "status", id]);
  const state = unix(/^status: (\w+)/m).exec(stdout)?.[1];
  if (state === undefined) throw failed(node, [tool, "status", id], stderr);
  return state;
}

async function wasStartedSinceBoot(node: Reader, { id, tool }: GuestId): Promise<boolean> {
  const booted = ["systemctl", "show", "--property=UserspaceTimestamp", "--timestamp=unix"] as const;
  const since = unix(/=@(\d+)$/m).exec((await node.run(booted, { timeoutMs: 20_000 })).stdout)?.[1];
  if (since === undefined) return false;
  const type = tool === "qm" ? "qmstart" : "vzstart";
  const starts = await listTasks(node, node.name, type, Number(since), ["--vmid", id]);
  return starts.some(({ status = "" }) => endedWell(status));
}

/** Runs one of Proxmox's commands about a guest, as one change. Throws E_GUEST_FAILED. */
export async function order(node: Host, argv: Argv, timeoutMs = 600_000): Promise<void> {
  // A migration prints the reason in its log, and then ends with a mere "migration aborted".
  const failure: Failure = (_command, _likely, { stdout, stderr }) =>
    failed(node, argv, unix(/ERROR: (.*)/).exec(stdout)?.[1] ?? (stderr.trim() || stdout));
  await node.change(
    { what: argv.join(" "), undo: "see tailmox help failover", action: actionOf(argv) },
    (writer) => runOrThrow(writer, argv, failure, { timeoutMs }),
  );
}

async function reassign(node: Host, guest: GuestSetup, edit: (text: string) => string): Promise<void> {
  const [from, to] = [configPath(guest, guest.home), configPath(guest, node.name)];
  await node.change(
    {
      what: `mv ${from} ${to}`,
      undo: `tailmox migrate ${guest.id} ${guest.home}`,
      action: { verb: "move", object: `guest ${guest.id} from ${guest.home}` },
    },
    (writer) => movePveFile(writer, from, to, edit),
  );
}

async function hasArrived(here: Reader, id: string, node: string): Promise<boolean> {
  const isThere = async () => (await readGuestNumbers(here)).get(id) === node || undefined;
  return (await poll(5_000, 200, isThere)) === true;
}

async function pingAgent(node: Host, { id }: GuestId): ReturnType<Guests["pingAgent"]> {
  try {
    await order(node, ["qm", "guest", "cmd", id, "ping"], 30_000);
    return "answers";
  } catch (error) {
    const said = error instanceof UserError ? error.likely : "";
    if (said.includes("QEMU guest agent is not running")) return "silent";
    if (said.includes(`VM ${id} is not running`)) return "stopped";
    throw error;
  }
}

async function hasWritten(node: Reader, { id }: GuestId): Promise<boolean> {
  const { blockstat } = await pveshGet(node, statusJson, `/nodes/${node.name}/qemu/${id}/status/current`);
  return Object.entries(blockstat).some(
    ([slot, stats]) => volumeRole(slot) === "drive" && stats.wr_bytes > 0,
  );
}

const clusterTaskJson = z.object({
  node: z.string(),
  type: z.string(),
  id: z.coerce.string().default(""),
  starttime: z.coerce.number(),
});
export type ClusterTask = z.output<typeof clusterTaskJson>;

const statusJson = z.object({
  blockstat: z.record(z.string(), z.object({ wr_bytes: z.coerce.number().default(0) })).default({}),
});

function failed({ name }: Reader, argv: Argv, output: string): UserError {
  // Without quorum, the options that load a module come before the command.
  const command = unix(/\b(?:qm|pct) \S+ \S+/).exec(argv.join(" "))?.[0] ?? argv.slice(0, 3).join(" ");
  return new UserError("E_GUEST_FAILED", `${command} failed on ${name}`, {
    likely: lastLines(output, 3) || "it timed out",
    fix: `correct the cause, then run the same command again. The task history of ${name} has the details`,
  });
}

/** Starts the guests that are set to start at boot. A failure is ignored. */
export async function startBootGuests(writer: Writer, node: string): Promise<void> {
  await writer.run(["pvesh", "create", `/nodes/${node}/startall`], { timeoutMs: PROXMOX_MS });
}
