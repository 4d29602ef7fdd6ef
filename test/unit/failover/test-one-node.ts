import type { Cluster } from "../../../src/cluster/cluster.ts";
import { type TestOptions, testFailovers } from "../../../src/failover/test-failover/test-failover.ts";
import type { Ui } from "../../../src/host/ui.ts";

/** Tests the failover of `options.node` alone. Returns undefined for a dry run. */
export async function testFailover(cluster: Cluster, options: TestOptions, ui: Ui) {
  return (await testFailovers(cluster, options, [options.node], ui))?.[0];
}
