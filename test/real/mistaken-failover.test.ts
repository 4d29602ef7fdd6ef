import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { FAILOVERS_FILE } from "../../src/state/records/failover-format.ts";
import { describeLab } from "../lab-only.ts";
import { obeyShutdown, replicatedVm, runningOn, succeeds } from "../scenarios/failovers.ts";
import { findingsOn } from "../scenarios/findings.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { untilKept } from "../scenarios/holds.ts";
import { until } from "../scenarios/lan-site.ts";
import { BOTH, twoSites, untilQuorate } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const [UNDONE, SHUT_DOWN, RESTORED] = [100, 101, 102];
const ALL = [UNDONE, SHUT_DOWN, RESTORED];
const diskOf = (id: number) => `vm-${id}-disk-0`;

/** The guests share one outage. Each test continues where the previous one ended. */
describeLab("the owner fails over from a node that has only lost its connection", () => {
  let lab: Fixture;
  let pids: string;
  const data = new Map<number, { home: string; copy: string }>();
  const readPids = () =>
    lab.sh("pve1", `for id in ${UNDONE} ${SHUT_DOWN}; do pgrep -F /run/qemu-server/$id.pid; done`);

  async function expectKeptAtHome(id: number): Promise<void> {
    const { home = "", copy = "" } = data.get(id) ?? {};
    expect(await untilKept(lab, "pve2", id)).toEqual([copy]);
    await lab.sh("pve1", `pvesr run --id ${id}-0`);
    for (const name of BOTH) expect(await checksumOf(lab, name, diskOf(id))).toBe(home);
  }

  beforeAll(async () => {
    lab = await twoSites("mistaken-failover", "pve9");
    for (const id of ALL) {
      await replicatedVm(lab, id);
      await lab.sh("pve1", `qm start ${id}`);
    }
    pids = await readPids();
    await cutRole(lab.plan, "pve1");
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");
    for (const id of ALL)
      data.set(id, {
        home: await fillVolume(lab, "pve1", diskOf(id)),
        copy: await fillVolume(lab, "pve2", diskOf(id)),
      });
  });
  afterAll(() => lab.close());

  test("--undo works while that node is unreachable", async () => {
    await obeyShutdown(lab, "pve2", UNDONE);
    await succeeds(lab, "pve2", `failback ${UNDONE} --undo`);
    expect(await runningOn(lab, "pve2")).toEqual([SHUT_DOWN, RESTORED]);
  });

  test("a guest whose copy was only shut down keeps running at home, and is reported", async () => {
    await lab.sh("pve2", `qm stop ${SHUT_DOWN}`);
    // Neither node has a majority, although pve2 has quorum.
    for (const name of BOTH) await until(lab, name, `test -s /run/tailmox/owned/${SHUT_DOWN}.conf`);
    await heal(lab.plan);
    await untilQuorate(lab);
    await until(lab, "pve2", `grep -q 'it still runs there' ${FAILOVERS_FILE}`);
    expect(await findingsOn(lab, "pve2")).toContain("guest-stray pve1");
    expect(await readPids()).toBe(pids);
  });

  test("after doctor's advice, both continue without a restart, and the copies' data is saved", async () => {
    await succeeds(lab, "pve2", `failback pve1 ${SHUT_DOWN} --undo`);
    for (const id of [SHUT_DOWN, UNDONE]) await expectKeptAtHome(id);
    expect(await readPids()).toBe(pids);
    expect(await runningOn(lab, "pve2")).toEqual([RESTORED]);
  });

  test("after a backup was restored over a guest, --undo puts home's disk back into its slot", async () => {
    const { home = "" } = data.get(RESTORED) ?? {};
    await untilKept(lab, "pve1", RESTORED);
    await lab.sh(
      "pve2",
      `set -e; qm stop ${RESTORED}; vzdump ${RESTORED} --storage local --mode stop
      qmrestore /var/lib/vz/dump/vzdump-qemu-${RESTORED}-*.vma ${RESTORED} --force`,
    );
    await until(lab, "pve2", `systemctl start tailmox-config.service; pvesr run --id ${RESTORED}-0`);

    console.log(await succeeds(lab, "pve2", `failback ${RESTORED} --undo`));

    const config = await lab.sh("pve1", `qm config ${RESTORED}`);
    const [, attached = "none"] = /^scsi0: local-zfs:([^,\n]+)/m.exec(config) ?? [];
    expect(await checksumOf(lab, "pve1", attached)).toBe(home);
  });
});
