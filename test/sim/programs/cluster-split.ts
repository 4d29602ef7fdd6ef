import type { Program, SimNode, World } from "../world.ts";

/*
 * A split brain, and the programs with which `tailmox recover` resolves it (docs/dev/facts/proxmox.md#after-a-split).
 */

/** Gives each group of nodes its own membership, quorum and /etc/pve. SSH between the groups keeps working. */
export function splitCorosync(world: World, ...groups: readonly (readonly string[])[]): void {
  for (const names of groups) {
    const ring = names.map((name) => world.node(name));
    const db = ring[0]?.db.clone();
    for (const node of ring) Object.assign(node, { ring, db, expectedVotes: ring.length });
  }
}

function listDatabase({ db }: SimNode): string {
  const root = { path: "", digest: "", version: db.version, writer: 0, mtime: 0, type: 8 };
  const files = [...db.files].map(([path, text]) => ({
    ...{ ...root, path: path.slice("/etc/pve/".length), digest: String(Bun.hash(text)) },
    ...(db.writes.get(path) ?? { version: 1 }),
  }));
  return JSON.stringify([root, ...files]);
}

export const programs: Record<string, Program> = {
  "pve-database.sh": ({ node, args }) => (args[2] === "ask" ? listDatabase(node) : undefined),
  async "swap-database.sh"({ exec, args: [from = "", to = ""] }) {
    await exec(["systemctl", "stop", "pve-cluster"]);
    await exec(["mv", from, to]);
    return exec(["systemctl", "start", "pve-cluster"]);
  },
  async "start-ha.sh"({ node, exec, sleep, args: [ids = "", ...units] }) {
    while (!node.ring.some(({ id }) => ids.split("|").includes(String(id)))) await sleep(2_000);
    for (const unit of units) await exec(["systemctl", "start", unit]);
    return "";
  },
  /** Packing and unpacking the database. */
  sh({ node, input, args: [, script = "", , path = ""] }) {
    if (script.includes("gzip -c")) return node.read(path);
    if (!script.includes("gzip -dc")) return undefined;
    node.write(path, input);
    return "";
  },
};
