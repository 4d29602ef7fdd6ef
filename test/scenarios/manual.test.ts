import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { commandsUnder } from "../manual/blocks.ts";
import { bootStory } from "../manual/story.ts";
import { followPage, pagesInOrder } from "../manual/walk.ts";
import {
  deleteKept,
  failoversOn,
  makeBootable,
  obeyShutdown,
  runningOn,
  succeeds,
  untilSaved,
} from "./failovers.ts";
import type { Fixture } from "./fixture.ts";
import { untilWritable } from "./lan-site.ts";
import { BOTH } from "./replicas.ts";

/** The walk of `npm run docs:output`, which here writes nothing, and two procedures that it leaves out. */
describeLab("the manual, followed literally", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await bootStory("manual");
  });
  afterAll(() => lab.close());

  test("every command exits as its page says, and VM 100 ends up running on pve1 again", async () => {
    // That page ends by deleting the guest that the later tests need. test/real/restore.test.ts runs its commands.
    for (const page of pagesInOrder().filter((one) => one !== "docs/guide/restore.md"))
      await followPage(lab, page);

    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await runningOn(lab, "pve2")).toEqual([]);
    expect(await failoversOn(lab, "pve1")).toEqual([]);
  });

  test("a failover while the QDevice is down as well", async () => {
    for (const host of ["witness", "pve1"]) await crashHost(lab.plan, lab.host(host));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await lab.sh("pve2", "tailmox failover pve1 --yes --accept-risk node-is-off alive");
    expect(await runningOn(lab, "pve2")).toEqual([100]);

    for (const host of ["witness", "pve1"]) await bootHost(lab.plan, lab.host(host));
    await untilSaved(lab);
    await untilWritable(lab, BOTH, 3);
    expect(await runningOn(lab, "pve1")).toEqual([]);
    await deleteKept(lab);
    await makeBootable(lab, "pve1");
    await obeyShutdown(lab, "pve2", 100);
    await succeeds(lab, "pve2", "failback");
  });

  test("dissolving the cluster leaves two standalone hosts, and VM 100 running", async () => {
    for (const command of await commandsUnder("guide/uninstall", "2. Dissolve the cluster")) {
      const [, line, host = ""] = /^(.+?) +# on (\w+)/.exec(command) ?? [];
      await lab.sh(host, `${line} --yes`);
    }

    for (const host of BOTH) expect(await lab.holds(host, "test -e /etc/pve/corosync.conf")).toBe(false);
    expect(await runningOn(lab, "pve1")).toEqual([100]);
  });
});
