import type { RunResult } from "../../../src/host/run.ts";
import { Exit, MASTER_CONF, type Program, type SimNode, type World } from "../world.ts";

/* What `tailmox remove` and `tailmox qdevice remove` run (docs/facts/proxmox.md#removing-a-node). */

function deleteNode(node: SimNode, name: string): string {
  const conf = node.read(MASTER_CONF) ?? "";
  const entry = new RegExp(` *node \\{[^}]*name: ${name}\\n[^}]*\\}\\n`);
  if (!entry.test(conf)) throw new Exit(`Node/IP: ${name} is not a known host of the cluster.`, 255);
  const next = (_: string, version: string) => `config_version: ${Number(version) + 1}`;
  node.write(MASTER_CONF, conf.replace(entry, "").replace(/config_version: (\d+)/, next));
  // corosync counts the node list again.
  for (const one of node.ring) one.expectedVotes = undefined;
  node.world.networkChanged();
  return "";
}

/** These two forms are interceptors, because linux.ts answers every other `cp` and `flock`. */
function intercept(world: World, line: string): Partial<RunResult> | undefined {
  const [, name = "", from, to] = /^(\w+): cp -[ar] -T -- (\S+) (\S+)$/.exec(line) ?? [];
  if (from && to) {
    const node = world.node(name);
    for (const path of [from, ...node.find(from)]) node.write(to + path.slice(from.length), node.read(path));
    return {};
  }
  const [, editor, expressions, path] = /^(\w+): flock \S+ sed -i (.*) (\S+)$/.exec(line) ?? [];
  if (!editor || !expressions || !path) return undefined;
  const node = world.node(editor);
  if (!node.canWrite) return { exitCode: 4, stderr: "Permission denied" };
  const keys = [...expressions.matchAll(/\\,(\S+ [^ ,$]+)/g)].map(([, key = ""]) => key);
  const lines = (node.read(path) ?? "").split("\n");
  node.write(path, lines.filter((one) => !keys.some((key) => `${one} `.includes(`${key} `))).join("\n"));
  return {};
}

const prepared = new WeakSet<World>();

export function tick({ world }: SimNode): void {
  if (prepared.has(world)) return;
  prepared.add(world);
  world.interceptors.push((line) => intercept(world, line));
}

export const programs: Record<string, Program> = {
  pvecm: ({ node, args: [verb, name = ""] }) => (verb === "delnode" ? deleteNode(node, name) : undefined),
  "corosync-cmapctl"({ node, args: [prefix] }) {
    if (prefix !== "quorum.device.") return undefined;
    const host = /host: (\S+)/.exec(node.read("/etc/corosync/corosync.conf") ?? "")?.[1];
    return host ? `quorum.device.net.host (str) = ${host}\n` : "";
  },
  // The content of a configuration backup is not simulated.
  install: () => "",
  tar: () => "",
  diff: () => "",
  find: () => "",
};
