import { afterAll, beforeAll, test } from "bun:test";
import { crashHost } from "../../lab/machines/power.ts";
import { openCluster } from "../../src/cluster/cluster.ts";
import { openGate } from "../../src/host/gate.ts";
import { openHost } from "../../src/host/host.ts";
import { noJournal } from "../../src/host/log.ts";
import { describeLab } from "../lab-only.ts";
import { CONTRACT, type Subject } from "../sim/contract.ts";
import { SMALL_DISK } from "./failovers.ts";
import { type Fixture, STARTABLE } from "./fixture.ts";
import { twoSites } from "./replicas.ts";
import { transportOf, unreachable } from "./transport.ts";
import { fillVolume } from "./volumes.ts";

describeLab("what the simulator claims is true of real nodes", () => {
  let lab: Fixture;
  let subject: Subject;

  beforeAll(async () => {
    lab = await twoSites("simulator-contract", "pve9");
    await lab.sh("pve1", `qm create 100 ${STARTABLE} --scsi0 ${SMALL_DISK}`);
    const nodes = new Map(
      await Promise.all(["pve1", "pve2"].map(async (name) => [name, await transportOf(lab, name)] as const)),
    );
    const open = (name: string) => {
      const ssh = (login: { readonly name: string }) => nodes.get(login.name) ?? unreachable(login.name);
      return openCluster(
        openHost(ssh({ name }), openGate(noJournal), noJournal, {
          ssh,
          tryTcp: async () => ({ kind: "refused" }),
        }),
      );
    };
    subject = {
      pve1: open("pve1"),
      pve2: open("pve2"),
      async write(node, volume) {
        await lab.sh(node, `until zfs-exec test -b /dev/zvol/rpool/data/${volume}; do sleep 0.5; done`);
        await fillVolume(lab, node, volume, 1);
        await lab.sh(node, "zpool sync");
      },
      async crash(node) {
        nodes.delete(node);
        await crashHost(lab.plan, lab.host(node));
      },
    };
  });
  afterAll(() => lab.close());

  for (const [title, run] of CONTRACT) test(title, () => run(subject));
});
