import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const ROUTERS_FILE = "/etc/pve/tailmox-routers.json";

/** The owner has confirmed that this guest, usually a router, returns to `node` if it is found running there. */
const routerJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  tool: z.enum(["qm", "pct"]),
  node: nodeName,
  /** The configuration of its instance on that node. */
  config: z.string(),
  /** The return has begun (src/failover/return-router.ts). */
  isReturning: z.boolean().optional(),
});
export type RouterRecord = z.output<typeof routerJson>;

export const ROUTERS_STATE: StateFile<{ routers: RouterRecord[] }> = {
  path: ROUTERS_FILE,
  schema: z.object({ routers: z.array(routerJson) }),
  records: "the routers that were failed over, and that return to their node if they run there",
  fix: `run mv ${ROUTERS_FILE} /root/. A router then returns only with tailmox failback`,
};
