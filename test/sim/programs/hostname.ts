import { resolveIn } from "../../../src/cluster/hosts-file.ts";
import { Exit, type Program, type SimNode } from "../world.ts";

/* A standalone host can change its name. `SimNode.name` is the kernel's, and pmxcfs keeps the one that it started with. */

export const overrides: Record<string, Program> = {
  hostname({ node, args: [name = ""] }) {
    node.formerName ??= node.name;
    node.name = name.split(".")[0] ?? "";
    if (node.formerName === node.name) node.formerName = undefined;
    return "";
  },
  systemctl({ node, args }) {
    if (node.formerName === undefined || args[0] !== "restart" || !args.includes("pve-cluster"))
      return undefined;
    node.formerName = undefined;
    if (resolves(node)) return undefined;
    node.stopService("pve-cluster");
    throw new Exit("Job for pve-cluster.service failed");
  },
};

const resolves = (node: SimNode) => resolveIn(node.read("/etc/hosts") ?? "", node.name).length > 0;

export function boot(node: SimNode): void {
  const name = node.read("/etc/hostname")?.trim().split(".")[0];
  if (name === undefined) return;
  [node.name, node.formerName] = [name, undefined];
  if (!resolves(node)) node.stopService("pve-cluster");
}
