import { Database, Exit, type Program, type SimNode, type World } from "../world.ts";
import { programs as systemd } from "./systemd.ts";

/*
 * A split brain, and the programs with which `tailmox recover` resolves it (docs/facts/proxmox.md#after-a-split). They
 * answer only in a cluster that was passed to `splitCorosync`.
 */

/** /etc/pve as it was before each cluster split. */
const splitWorlds = new WeakMap<World, Database>();
const stoppedUnits = () => new Set<string>();
export const COROSYNC_MASK = "/etc/systemd/system/corosync.service";

/** Gives each group of nodes its own membership, quorum and /etc/pve. SSH between the groups keeps working. */
export function splitCorosync(world: World, ...groups: readonly (readonly string[])[]): void {
  splitWorlds.set(world, world.node("pve1").db.clone());
  for (const names of groups) {
    const ring = names.map((name) => world.node(name));
    const db = ring[0]?.db.clone();
    for (const node of ring) Object.assign(node, { ring, db, expectedVotes: ring.length });
  }
}

/** A file that has changed since the split has a newer version, and this node as its writer. */
function listDatabase({ world, db, id }: SimNode): string {
  const root = { path: "", digest: "", version: db.version, writer: 0, mtime: 0, type: 8 };
  const files = [...db.files].map(([path, text]) => ({
    ...{ ...root, path: path.slice("/etc/pve/".length), digest: String(Bun.hash(text)) },
    ...(splitWorlds.get(world)?.files.get(path) === text ? { version: 1 } : { version: 2, writer: id }),
  }));
  return JSON.stringify([root, ...files]);
}

function readBackup(node: SimNode, path = ""): { version: number; files: [string, string][] } {
  return JSON.parse(node.read(path) ?? "");
}

const systemctl: Program = async (call) => {
  const { node, world, args } = call;
  const [verb, ...units] = args.filter((arg) => !arg.startsWith("-"));
  const stopped = node.remember(stoppedUnits);
  if (verb === "show") {
    const flags = args.filter((arg) => arg.startsWith("-"));
    const shown = units.map(async (unit) => {
      const text = (await systemd.systemctl?.({ ...call, args: [verb, unit, ...flags] })) ?? "";
      return stopped.has(unit.replace(".service", "")) ? text.replace("=active", "=inactive") : text;
    });
    return (await Promise.all(shown)).join("\n");
  }
  const [unit = ""] = units;
  if (verb === "is-active" && stopped.has(unit)) throw new Exit("", 3, "inactive\n");
  if (!/^(?:corosync|pve-ha-)/.test(unit) || verb === "is-active") return undefined;
  if (verb === "mask" || verb === "unmask") node.write(COROSYNC_MASK, verb === "mask" ? "" : undefined);
  if (verb === "stop") stopped.add(unit);
  if (verb === "stop" && unit === "corosync") Object.assign(node, { ring: [node], expectedVotes: undefined });
  if (verb === "start" && unit === "corosync") {
    if (node.read(COROSYNC_MASK) !== undefined) throw new Exit("Unit corosync.service is masked.");
    world.networkChanged();
  }
  if (verb === "start") stopped.delete(unit);
  return "";
};

const SPLIT_PROGRAMS: Record<string, Program> = {
  systemctl,
  "corosync-quorumtool"({ node }) {
    if (node.remember(stoppedUnits).has("corosync")) throw new Exit("Cannot initialize CMAP service");
    return undefined;
  },
  "pve-database.sh"({ node, args: [, , verb, path = ""] }) {
    if (verb === "ask") return listDatabase(node);
    if (verb !== "copy") return undefined;
    node.write(path, JSON.stringify({ version: node.db.version, files: [...node.db.files] }));
    return "";
  },
  sqlite3: ({ node, args }) => `ok\n${readBackup(node, args[0]).version}\n`,
  "swap-database.sh"({ node, args }) {
    const { version, files } = readBackup(node, args[0]);
    node.db = Object.assign(new Database(), { version, files: new Map(files) });
    return "";
  },
  /** Packing and unpacking the database. */
  sh({ node, input, args: [, script = "", , path = ""] }) {
    if (script.includes("gzip -c")) return node.read(path);
    if (!script.includes("gzip -dc")) return undefined;
    node.write(path, input);
    return "";
  },
  ...Object.fromEntries(["install", "tar", "find", "diff", "cp"].map((name) => [name, () => ""])),
};

export const programs: Record<string, Program> = Object.fromEntries(
  Object.entries(SPLIT_PROGRAMS).map(([name, program]): [string, Program] => [
    name,
    (call) => (splitWorlds.has(call.world) ? program(call) : undefined),
  ]),
);
