import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { type RingOfThree, ringOfThree, TUNED } from "../cluster/tune/ring-of-three.ts";
import { describeLab } from "../lab-only.ts";

describeLab("tailmox tune while links and power fail", () => {
  let ring: RingOfThree;

  beforeAll(async () => {
    ring = await ringOfThree("proof-tune");
  });

  afterAll(() => takeDown(ring.plan));

  test("all links cut in the middle: each host takes it back alone, and healed they agree", async () => {
    const before = (await ring.confs())[0];
    const tune = ring.on("pve1", "tailmox", "tune", "--yes");
    await Promise.race([ring.untilVersion("pve3", ring.version(before) + 1), ring.endedEarly(tune)]);
    for (const one of ring.plan.hosts) await cutRole(ring.plan, one.name);
    await ring.untilVersion("pve1", ring.version(before) + 2);
    await ring.untilVersion("pve2", ring.version(before) + 2);
    await ring.untilVersion("pve3", ring.version(before) + 2);
    await heal(ring.plan);
    const after = await ring.settledOn(120_000);
    expect(after).toBe(ring.withVersion(before, ring.version(before) + 2));
    expect((await tune).exitCode).toBe(5);
  });

  test("a power cut of a member at the moment of the confirmation does not bring the old settings back", async () => {
    const before = (await ring.confs())[0];
    // The cut before leaves Proxmox's lock behind when it comes at the wrong moment: here it always has.
    await ring.on("pve1", "mkdir", "-p", "/etc/pve/priv/lock/file-corosync_conf");
    const tune = ring.on("pve1", "tailmox", "tune", "--yes");
    const id = await Promise.race([ring.guardedId("pve3"), ring.endedEarly(tune)]);
    await Promise.race([ring.untilConfirmed("pve3", id), ring.succeeded(tune)]);
    await crashHost(ring.plan, ring.host("pve3"));
    expect((await tune).exitCode).toBe(0);
    await bootHost(ring.plan, ring.host("pve3"));
    const after = await ring.settledOn(150_000);
    expect(ring.version(after)).toBe(ring.version(before) + 1);
    expect(await ring.inForce()).toEqual([TUNED, TUNED, TUNED]);
  });

  test("a power cut of the host that tunes leaves all hosts with the same settings", async () => {
    const before = (await ring.confs())[0];
    const argv = ["tune", "--undo", "--yes", "--confirm-within", "60s"];
    const tune = ring.on("pve1", "tailmox", ...argv).catch(() => undefined);
    await Promise.race([ring.untilVersion("pve2", ring.version(before) + 1), ring.endedEarly(tune)]);
    await crashHost(ring.plan, ring.host("pve1"));
    await tune;
    await ring.untilVersion("pve2", ring.version(before) + 2);
    await ring.untilVersion("pve3", ring.version(before) + 2);
    await bootHost(ring.plan, ring.host("pve1"));
    const after = await ring.settledOn(150_000);
    expect(after).toBe(ring.withVersion(before, ring.version(before) + 2));
    await waitForVotes(ring.plan, ring.plan.hosts, { quorate: true, votes: 3 });
  });
});
