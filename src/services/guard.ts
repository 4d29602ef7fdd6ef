import type { Cluster } from "../cluster/cluster.ts";
import { runGuard } from "../membership/rollback/service.ts";
import { notAsBefore } from "../state/records/join-guard.ts";

/** tailmox-guard.service rolls back a join that has not succeeded. src/membership/rollback/arm.ts installs it. */
export async function rollBackJoin({ here }: Cluster): Promise<void> {
  const report = await runGuard(here);
  if (!report) console.log("no automatic rollback is armed");
  else console.log([`${report.node} ${report.outcome}`, notAsBefore(report) ?? []].flat().join(": "));
}
