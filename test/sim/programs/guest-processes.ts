import type { Program } from "../world.ts";
import { isLocked } from "./replication.ts";

export const programs: Record<string, Program> = {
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
