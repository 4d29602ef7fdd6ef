import { run } from "../../../../src/host/run.ts";
import { addNode } from "../../cluster/add-node.ts";
import { JOIN_API_VERSION } from "../../cluster/join.ts";
import type { Handlers } from "../call.ts";

/** /cluster/config (docs/dev/facts/proxmox.md#rest-api): what a joiner asks of a member, and the qdevice. */
export const clusterConfigHandlers: Handlers = {
  "GET /cluster/config/apiversion": async () => JOIN_API_VERSION,
  "POST /cluster/config/nodes/{node}": async ({ node, params }) => await addNode(node, params),
  // The daemon's word and not corosync.conf's: nothing where it is silent (docs/dev/facts/proxmox.md#third-vote).
  "GET /cluster/config/qdevice": async () => {
    const { stdout } = await run(["corosync-qdevice-tool", "-s", "-v"], { timeoutMs: 10_000 });
    return Object.fromEntries([...stdout.matchAll(QDEVICE)].map(([, key, value]) => [key, value]));
  },
};

const QDEVICE = /^(Model|QNetd host|Algorithm|Tie-breaker|State|Echo reply|Last poll call):\s*(.*?)\s*$/gm;
