import type { Program, SimNode } from "../world.ts";

/* A node with accept-routes, and the routing rules that its owner adds (docs/dev/facts/tailscale.md#settings-that-hurt). */

const nodes = new WeakMap<SimNode, { isAccepting: boolean; readonly rules: object[] }>();

const DEFAULT_RULES = [
  { priority: 0, src: "all", table: "local" },
  { priority: 5210, src: "all", fwmark: "0x80000", fwmask: "0xff0000", table: "main" },
  { priority: 5270, src: "all", table: "52" },
  { priority: 32766, src: "all", table: "main" },
];

export function acceptRoutes(node: SimNode): void {
  nodes.set(node, { isAccepting: true, rules: [] });
}

export const overrides: Record<string, Program> = {
  tailscale({ node, args }) {
    const state = nodes.get(node);
    if (!state) return undefined;
    if (args[1] === "prefs") return JSON.stringify({ RouteAll: state.isAccepting });
    if (args.join(" ") !== "set --accept-routes=false") return undefined;
    state.isAccepting = false;
    return "";
  },
  ip({ node, args }) {
    const rules = nodes.get(node)?.rules;
    if (!rules) return undefined;
    const line = args.join(" ");
    if (line === "-json rule show") return JSON.stringify([...DEFAULT_RULES, ...rules]);
    if (line === "-json address show")
      return JSON.stringify([{ ifname: "vmbr0", addr_info: [{ local: node.lanAddress, prefixlen: 24 }] }]);
    const [, dst, bits, priority] =
      /^rule add to ([\d.]+)\/(\d+) priority (\d+) lookup main$/.exec(line) ?? [];
    if (dst === undefined) return undefined;
    rules.push({ priority: Number(priority), src: "all", dst, dstlen: Number(bits), table: "main" });
    return "";
  },
};
