import { waitFor } from "../../src/host/run.ts";
import { CONFIG_UNIT } from "../../src/state/records/applied.ts";
import { TEST_UNIT } from "../../src/state/records/scheduled-tests.ts";
import type { Fixture } from "./fixture.ts";

/**
 * Waits for the initial syncs that `setup` has begun, and for the test failover that follows them. It starts the timer's
 * runs early. Returns what `status` then says.
 */
export async function untilFirstTest(lab: Fixture, hosts: readonly [string, ...string[]]): Promise<string> {
  let status = "";
  const hasEnded = async () => {
    for (const host of hosts)
      await lab.sh(
        host,
        `systemctl start ${CONFIG_UNIT}; while systemctl is-active --quiet ${TEST_UNIT}; do sleep 2; done`,
        1_800_000,
      );
    status = await lab.sh(hosts[0], "tailmox status || true");
    return status.includes("Last test failover") && !/Still\s+to\s+be\s+tested/.test(status);
  };
  if (await waitFor(1_800_000, 15_000, hasEnded)) return status;
  throw new Error(`no test failover has followed the initial syncs:\n${status}`);
}
