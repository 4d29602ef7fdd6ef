import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { isPostponed, parseReplicationState, REPLICATION_STATE } from "../../src/pve/replication/state.ts";
import { describeLab } from "../lab-only.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { twoSites, untilQuorate } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const DISK = "vm-100-disk-0";
/** It is more than 2 % of the lab's pool, and so a large run. */
const CHANGE_MIB = 128;

/** Each test continues where the previous one ended. */
describeLab("tailmox postpones a job of Proxmox's scheduler", () => {
  let lab: Fixture;
  let data: string;

  const state = async () => parseReplicationState(await lab.sh("pve1", `cat ${REPLICATION_STATE}`))[0];
  /** Runs the timer's service until the job's state matches, or no longer does. */
  const untilTimer = (condition: string) =>
    lab.sh(
      "pve1",
      `until ${condition} ${REPLICATION_STATE}; do systemctl start tailmox-config; sleep 10; done`,
    );
  const POSTPONED = `jq -e '.[][] | .last_try == .tailmox_postponed'`;

  async function expectToContinue(): Promise<void> {
    const before = (await state())?.last_sync;
    await untilTimer(`jq -e '.[][] | .last_sync > ${before}'`);
    expect(await state()).toMatchObject({ fail_count: 0 });
    expect(isPostponed(await state())).toBe(false);
    expect(await checksumOf(lab, "pve2", DISK)).toBe(data);
  }

  beforeAll(async () => {
    lab = await twoSites("postponed-job", "pve9");
    await lab.sh(
      "pve1",
      `set -e; qm create 100 --scsi0 local-zfs:${CHANGE_MIB / 1024}
      pvesr create-local-job 100-0 pve2 --schedule '*/1' && pvesr run --id 100-0`,
    );
  });
  afterAll(() => lab.close());

  test("a run that does not fit is not tried, and doctor says why", async () => {
    // The scheduler would otherwise send the data while it is being written.
    await lab.sh("pve1", "systemctl stop pvescheduler");
    await lab.sh(
      "pve2",
      "zfs create -o reservation=$(($(zfs get -Hpo value available rpool) - 250000000)) rpool/filler",
    );
    data = await fillVolume(lab, "pve1", DISK, CHANGE_MIB);
    await lab.sh("pve1", "zpool sync");

    await untilTimer(POSTPONED);

    const postponed = await state();
    await lab.sh("pve1", "systemctl start pvescheduler; sleep 130");
    expect(await state()).toEqual(postponed);
    expect(await lab.sh("pve1", "pvesr status")).toMatch(/^100-0 +Yes .* OK$/m);
    expect((await lab.tailmox("pve1", "doctor", "--wait", "30s")).text).toContain(
      "replication of guest 100 waits",
    );
  });

  test("it continues when there is room", async () => {
    await lab.sh("pve2", "zfs destroy rpool/filler; zpool sync; sync");

    await expectToContinue();
  });

  test("a node without quorum postpones a large run, which continues when its target is back", async () => {
    await crashHost(lab.plan, lab.host("pve2"));
    await waitForVotes(lab.plan, [lab.host("pve1")], { quorate: false, votes: 1 });
    data = await fillVolume(lab, "pve1", DISK, CHANGE_MIB);
    await lab.sh("pve1", "zpool sync");

    await untilTimer(POSTPONED);

    await bootHost(lab.plan, lab.host("pve2"));
    await untilQuorate(lab);
    await expectToContinue();
  });
});
