import { compareHolds } from "../../../src/guests/failover/holds.ts";
import { serve as serveFailovers } from "../../../src/guests/failover/service.ts";
import { serve as serveInitialSyncs } from "../../../src/guests/replication/service.ts";
import { VERSION } from "../../../src/version.ts";
import { hostOf } from "../transport.ts";
import type { Program } from "../world.ts";

/* The services that tailmox's units start. They are the product's own code. */

const SERVICES = new Map([
  ["takeover --service", serveFailovers],
  ["takeover --compare", compareHolds],
  ["copy --service", serveInitialSyncs],
]);

export const programs: Record<string, Program> = {
  async tailmox({ node, process, args }) {
    if (args[0] === "--version") return `tailmox ${VERSION}\n`;
    const service = SERVICES.get(args.join(" "));
    await service?.(hostOf({ node, process }));
    return service && "";
  },
};
