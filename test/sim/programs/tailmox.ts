import { type Cluster, openCluster } from "../../../src/cluster/cluster.ts";
import { UserError } from "../../../src/errors.ts";
import type { Gate } from "../../../src/host/gate.ts";
import { type Entry, findService, SERVICES } from "../../../src/services/table.ts";
import { VERSION } from "../../../src/version.ts";
import { hostOf } from "../transport.ts";
import { asService } from "../unattended.ts";
import { Exit, type Program } from "../world.ts";
import { applyInTurn } from "./settings.ts";

/* The services that tailmox's units start. They are the product's own code, found through its own table. */

// They are loaded in advance, because the virtual clock would run on while a module is read from disk.
const loaded = new Map<Entry, (cluster: Cluster, job?: string) => Promise<unknown>>();
for (const entry of Object.values(SERVICES)) if ("load" in entry) loaded.set(entry, await entry.load());

export const programs: Record<string, Program> = {
  tc: () => "[]",
  async tailmox({ node, process, args }) {
    if (args.at(-1) === "--version") return `tailmox ${VERSION}\n`;
    // From its sources, tailmox is started with the path of a script.
    const entry = findService(args[0]?.startsWith("/") ? args.slice(1) : args);
    if (!entry || !("load" in entry)) return undefined;
    const serve = async (gate?: Gate) =>
      loaded.get(entry)?.(openCluster(hostOf({ node, process }, gate)), args.at(-1));
    const start = () => (entry.logsToFile ? serve() : asService(node.world, process, serve));
    await (entry.locksSettings ? applyInTurn(node, process, start) : start()).catch((error: unknown) => {
      throw error instanceof UserError ? new Exit(error.message) : error;
    });
    return "";
  },
};
