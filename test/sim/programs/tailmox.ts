import { UserError } from "../../../src/errors.ts";
import { compareHolds } from "../../../src/guests/failover/holds.ts";
import { serveFailovers } from "../../../src/guests/failover/service.ts";
import { settleAtBoot } from "../../../src/guests/network/boot.ts";
import { uninstallHere } from "../../../src/guests/network/disable.ts";
import { serveNetwork } from "../../../src/guests/network/service.ts";
import { startAtBoot } from "../../../src/guests/no-quorum/boot.ts";
import { runSyncService } from "../../../src/guests/replication/service.ts";
import { runScheduledPoints } from "../../../src/guests/restore/scheduled/service.ts";
import { deleteLeftovers } from "../../../src/guests/scheduled-tests/leftovers.ts";
import { runScheduledTests } from "../../../src/guests/scheduled-tests/service.ts";
import { openCluster } from "../../../src/model/cluster.ts";
import { VERSION } from "../../../src/version.ts";
import { hostOf } from "../transport.ts";
import { asService } from "../unattended.ts";
import { Exit, type Program } from "../world.ts";

/* The services that tailmox's units start. They are the product's own code. */

const SERVICES = new Map([
  ["takeover --service", serveFailovers],
  ["takeover --compare", compareHolds],
  ["failover --scheduled run", runScheduledTests],
  ["failover --scheduled clean-up", deleteLeftovers],
  ["restore --scheduled", runScheduledPoints],
  ["copy --service", runSyncService],
  ["network --service", serveNetwork],
  ["network --boot", settleAtBoot],
  ["guest --boot", startAtBoot],
  ["network --uninstall", uninstallHere],
]);

export const programs: Record<string, Program> = {
  tc: () => "[]",
  async tailmox({ node, process, args }) {
    if (args[0] === "--version") return `tailmox ${VERSION}\n`;
    const service = SERVICES.get(args.join(" "));
    if (!service) return undefined;
    await asService(node.world, process, (gate) =>
      service(openCluster(hostOf({ node, process }, gate))),
    ).catch((error: unknown) => {
      throw error instanceof UserError ? new Exit(error.message) : error;
    });
    return "";
  },
};
