import type { Program } from "../world.ts";
import { isLocked } from "./replication.ts";

/** The containers of a node that have something mounted with FUSE whenever they run. */
export const fuseUsers = () => new Set<string>();

export const programs: Record<string, Program> = {
  "find-fuse-server.pl"({ node, args: [id = ""] }) {
    if (!node.running.has(id)) return "unknown\n";
    return node.remember(fuseUsers).has(id) ? "found\n" : "none\n";
  },
  "list-guest-processes.pl": ({ node }) =>
    [...node.running.keys()]
      .map((id) => {
        const { node: owner = "-", path = "" } = node.db.guests.get(id) ?? {};
        const lock = /^lock: (\w+)/m.exec(node.read(path) ?? "")?.[1] ?? "-";
        const idle = lock === "migrate" && !isLocked(node, id) ? `idle ${id}\n` : "";
        return `${path.includes("/lxc/") ? "pct" : "qm"} ${id} ${node.isMounted ? owner : "?"} ${lock}\n${idle}`;
      })
      .join(""),
};
