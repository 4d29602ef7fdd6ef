import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { runningTasks } from "../../pve/guests/qm.ts";
import { type LocalGuest, readLocalGuests, readStorages } from "./guest-facts.ts";
import type { Guest, Merge } from "./merge.ts";
import { chainSnapshots } from "./volume-chains.ts";

/** A guest whose VMID is already used in the cluster. */
export interface Clash extends Guest {
  /** The node that owns the cluster's guest with that VMID. */
  readonly on: string;
}

/** Names each guest. `isBlocked` says that the report goes on with what prevents their renumbering. */
export function clashError(
  clashes: readonly Clash[],
  cluster: string,
  isBlocked = false,
): UserError | undefined {
  if (clashes.length === 0) return undefined;
  const what =
    clashes.length === 1
      ? "a guest on this host has a VMID"
      : `${clashes.length} guests on this host have VMIDs`;
  return new UserError("E_GUESTS", `${what} that "${cluster}" already uses`, {
    likely: clashes.map((clash) => `${labelOf(clash)}: ${clash.on} also has a guest ${clash.id}`).join("\n"),
    fix: `${isBlocked ? "resolve the other problems, then " : ""}assign free VMIDs and rename the disks: add --renumber to ${advised("up")}`,
  });
}

/** Such as "104 (photos)". */
export function labelOf({ id, name }: Pick<LocalGuest, "id" | "name">): string {
  return name ? `${id} (${name})` : id;
}

/** Three commands fit on a line, so that wrapping splits none of them. */
export function shutdownCommands(guests: readonly LocalGuest[]): string {
  const commands = guests.map(({ tool, id }) => `${tool} shutdown ${id}`);
  const lines = Map.groupBy(commands, (_, index) => Math.floor(index / 3));
  return [...lines.values()].map((line) => line.join("; ")).join("\n");
}

/**
 * Finds what cannot be imported, and the work that a join would interrupt or break. Proxmox's own checks are skipped
 * when a host with guests joins. `needed` has the VMIDs of the guests without which the host loses its connection.
 */
export async function importObstacles(
  reader: Reader,
  node: string,
  merge: Merge,
  needed: readonly string[] = [],
): Promise<UserError[]> {
  const [tasks, chains] = await Promise.all([
    merge.guests.length === 0 ? [] : activeTasks(reader, node),
    chainError(reader, node, merge, needed),
  ]);
  const locks = locksOf(merge);
  const why = [
    ...merge.obstacles.map((message) => `${message} cannot be imported`),
    ...locks.map((lock) => lock.why),
    ...tasks,
  ];
  const fixes = [
    merge.obstacles.length > 0 &&
      "remove what cannot be imported from this host, and set it up again in the cluster after the join",
    tasks.length > 0 && "wait for the running tasks to finish",
    ...locks.map((lock) => lock.fix),
    `then run ${advised("up")} again`,
  ];
  const busy = new UserError("E_GUESTS", "this host cannot join in its current state", {
    likely: why.join("\n"),
    fix: fixes.filter(Boolean).join("\n"),
  });
  return [...(why.length > 0 ? [busy] : []), ...chains];
}

function locksOf({ changes }: Merge): { why: string; fix: string }[] {
  return changes.flat().flatMap(({ path, is = "" }) => {
    const [, folder, id] = unix(/^nodes\/.*\/(.*)\/(\d+)\.conf$/).exec(path) ?? [];
    const lock = parseGuestConfig(is).settings.get("lock");
    if (id === undefined || lock === undefined) return [];
    // Unlocking would discard a hibernated VM's memory, and leave a container's volumes mounted.
    const fix =
      { suspended: `resume guest ${id}: qm start ${id}`, mounted: `unmount guest ${id}: pct unmount ${id}` }[
        lock
      ] ??
      `if no task is using guest ${id}, clear its stale lock: ${folder === "lxc" ? "pct" : "qm"} unlock ${id}`;
    return [{ why: `guest ${id} is locked (${lock})`, fix }];
  });
}

/** Lists running tasks such as backups and migrations. Consoles are ignored, because tailmox may be running in one. */
export async function activeTasks(reader: Reader, node: string): Promise<string[]> {
  return (
    (await runningTasks(reader, node))
      .filter(({ type }) => !/^(vnc|spice|term)/.test(type))
      // The seventh field of a UPID is the object of the task, which need not be a guest.
      .map(({ type, upid }) => `a task is running: ${type} ${upid.split(":")[6] ?? ""}`.trim())
  );
}

/**
 * QEMU knows the volumes of a snapshot chain by a hash of the volume ID that the VM was started with. Once the storage
 * has another ID, Proxmox asks for names that QEMU does not have (docs/dev/facts/proxmox.md#storage-names).
 */
async function chainError(
  reader: Reader,
  node: string,
  { storages }: Merge,
  needed: readonly string[],
): Promise<UserError[]> {
  const renamed = (await readStorages(reader)).filter(({ id }) => (storages.get(id) ?? id) !== id);
  if (renamed.length === 0) return [];
  const found = (await readLocalGuests(reader, node)).flatMap((guest) => {
    const chained = renamed.filter(
      (storage) => guest.isActive && chainSnapshots(guest, [storage]).length > 0,
    );
    const names = chained.map(({ id }) => `"${id}" becomes "${storages.get(id)}"`);
    return names.length === 0
      ? []
      : [{ guest, line: `${labelOf(guest)}: its storage ${names.join(", and ")}` }];
  });
  if (found.length === 0) return [];
  const what =
    found.length === 1
      ? "a VM with snapshots as a volume chain"
      : `${found.length} VMs with snapshots as volume chains`;
  const guests = found.map(({ guest }) => guest);
  const stoppable = guests.filter(({ id }) => !needed.includes(id));
  const fixes = guests
    .filter(({ id }) => needed.includes(id))
    .map((guest) => {
      const commands = chainSnapshots(guest, renamed).map((name) => `qm delsnapshot ${guest.id} ${name}`);
      return `do not stop ${labelOf(guest)}, which this host needs for its connection; delete its snapshots instead:\n${commands.join("\n")}`;
    });
  if (stoppable.length > 0)
    fixes.push(`shut down now, and start again after the join:\n${shutdownCommands(stoppable)}`);
  return [
    new UserError("E_GUESTS", `${what} must be stopped for the join`, {
      likely: [
        ...found.map(({ line }) => line),
        "If such a VM runs while its storage is renamed, taking or deleting a snapshot fails until it is restarted.",
      ].join("\n"),
      fix: fixes.join("\n"),
    }),
  ];
}
