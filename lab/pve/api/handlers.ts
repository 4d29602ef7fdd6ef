import type { Handlers } from "./call.ts";
import { accessHandlers } from "./handlers/access.ts";
import { clusterHandlers } from "./handlers/cluster.ts";
import { clusterConfigHandlers } from "./handlers/cluster-config.ts";
import { nodeHandlers } from "./handlers/nodes.ts";
import { qemuHandlers } from "./handlers/qemu.ts";
import { storageHandlers } from "./handlers/storage.ts";

/** Every call that the mock answers; the other published paths answer 501. */
export const HANDLERS: Handlers = {
  ...accessHandlers,
  ...clusterHandlers,
  ...clusterConfigHandlers,
  ...nodeHandlers,
  ...qemuHandlers,
  ...storageHandlers,
};
