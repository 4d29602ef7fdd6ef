import { expect, test } from "bun:test";
import { listReplicas, readReplicaList } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { addBackupStorage, addThinGuest, backUp } from "../../sim/programs/backups.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { Exit } from "../../sim/world.ts";
import { DISK, jobsText, replicate } from "./simulated.ts";

async function list(sim: Simulator, node = "pve1"): Promise<string> {
  const { guests, figures } = await sim.run(node, readReplicaList);
  return listLines(guests, sim.clock.now(), undefined, figures).join("\n");
}

const replicas = ["pve2"];

test("each guest has a verdict, and the summary is followed by the fixes", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { replicas, config: "name: files\n" });
    await sim.addGuest("101", { replicas, config: "name: mail\ncores: 12\n" });
    await sim.addGuest("102", { replicas, config: "usb0: host=1a86:7523\n" });
    await sim.addGuest("103", { replicas, kind: "ct", config: "mp0: /srv/films,mp=/films,replicate=0\n" });
    await sim.addGuest("104");
    await sim.addGuest("105");
    await sim.addGuest("106", { disks: ["shared"] });
    await sim.addGuest("900", { running: false, config: "template: 1\n" });
    await sim.wait(4 * 60_000);
    expect(await list(sim)).toMatchInlineSnapshot(`
      "guest      node  replica  last sync  if its node fails
      100 files  pve1  pve2     4 min ago  starts on pve2
      101 mail   pve1  pve2     4 min ago  CANNOT START: pve2 has 8 CPUs, but it needs
                                           12
      102        pve1  pve2     4 min ago  starts on pve2 without usb0
      103        pve1  pve2     4 min ago  starts on pve2 without /srv/films
          mp0 is a bind mount of /srv/films
      104        pve1  -        -          NOT PROTECTED
      105        pve1  -        -          NOT PROTECTED
      106        pve1  -        -          starts on pve2
      900        pve1  -        -          -

      3 of 7 guests are protected. Guests 104 and 105 are not protected. Guest 101
        (mail) cannot start elsewhere. Guest 103 would start without /srv/films.
      If you can do without that data in an outage: tailmox replicate --leave-out 103
      Fix 101: on pve1: qm set 101 --cores 8
      Fix 103: mirror it to another site: tailmox replicate /srv/films
      Fix 104, 105: tailmox replicate 104 105 pve2"
    `);
    const [, mail, stick] = await sim.run("pve2", listReplicas);
    expect(mail?.protection).toMatchObject({
      verdict: "blocked",
      node: "pve2",
      obstacles: [{ fix: expect.any(String) }],
    });
    expect(stick).toMatchObject({
      replicas: [
        { place: "pve2", time: stick?.protection?.time, failed: false, job: "102-0", enabled: true },
      ],
      protection: { verdict: "adjusted", source: "replica", adjustments: [{ key: "usb0", risky: false }] },
    });
  }));

test.each([2, 3])("with the guest's node down, one of %i nodes lists its name, age and verdict", (nodes) =>
  simulate({ nodes }, async (sim) => {
    await sim.addGuest("100", { replicas, config: "name: files\n" });
    await sim.addGuest("101", { config: "name: test\n" });
    await sim.crash("pve1");
    await sim.wait(7 * 60_000);
    expect(sim.node("pve2").canWrite).toBe(nodes === 3);
    expect(await list(sim, `pve${nodes}`)).toMatchInlineSnapshot(`
      "guest      node  replica  last sync  if its node fails
      100 files  pve1  pve2     7 min ago  starts on pve2
      101 test   pve1  -        -          NOT PROTECTED

      0 of 2 guests are protected. Guest 101 (test) is not protected. Guest 100
        (files) is down, and can start elsewhere.
      pve1 is unreachable. If it has failed: tailmox failover pve1"
    `);
  }),
);

test("the clone of a running test failover is not listed as a guest", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas });
    await sim.addGuest("999999000", { on: "pve2", disks: [], config: "tags: tailmox-rehearsal\n" });
    expect(await list(sim)).not.toContain("999999000");
  }));

test("a replica on a node that is down has its last known age, and no promise", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas });
    await sim.crash("pve2");
    const text = await list(sim);
    expect(text).toMatch(/pve2 +1 min ago +unknown/);
    expect(text).toContain("0 of 1 guest is protected. Guest 100 waits for a node that is offline.");
  }));

test("a replica that was deleted has no age, whatever the job has recorded", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas });
    sim.node("pve2").volumes.delete(DISK);
    expect(await list(sim)).toMatch(/pve2 +none +NOT PROTECTED\n.*has not been replicated to pve2/);
  }));

test("a second replica has a row of its own, and a disabled job is pointed out", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
    sim.node("pve1").write(JOBS, jobsText(sim).replace("target pve3", "target pve3\n\tdisable"));
    expect(await list(sim)).toMatch(
      /pve2 +1 min ago +starts on pve\d\n +pve3 +1 min ago\n +!! job 100-1 is disabled/,
    );
  }));

test("a guest in its initial sync is not protected yet, and needs no fix", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await sim.run("pve1", replicate({ window: "03:00-03:01" }));
    const text = await list(sim);
    expect(text).toMatch(/NOT PROTECTED YET\n +pve2: initial sync/);
    expect(text).not.toContain("Fix");
  }));

test.each([
  ["has been cancelled", { isCancelled: true }, "Fix 100: tailmox replicate 100 pve2"],
  ["has stalled", { fix: "tailmox check pve2" }, "Fix 100: tailmox check pve2"],
] as const)("a guest whose initial sync %s is not protected, as in status", (_, change, fix) =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100");
    await sim.run("pve1", replicate({ window: "03:00-03:01" }));
    const rows = (await sim.run("pve1", listReplicas)).map((row) => ({
      ...row,
      firstCopies: row.firstCopies.map((sync) => ({ ...sync, ...change })),
    }));
    const text = listLines(rows, sim.clock.now()).join("\n");
    expect(text).toMatch(/NOT PROTECTED\n +pve2: initial sync/);
    expect(text).toContain(fix);
  }),
);

test.each([
  ["0.3", "!! its backup is on vault, at the same site as pve1"],
  ["25", "old)\n\n"],
  [undefined, "!! it is not known whether its backup on vault is at another site"],
])("a backup on a server that is %p ms away protects a guest without a replica", (rtt, warning) =>
  simulate({ nodes: 2 }, async (sim) => {
    addBackupStorage(sim);
    await addThinGuest(sim, "100");
    await addThinGuest(sim, "101");
    backUp(sim, "101");
    await sim.wait(30 * 60_000);
    sim.interceptors.push((line) => {
      if (!/ping .*100\.64\.0\.50/.test(line)) return undefined;
      const echoes = [1, 2, 3, 4].map(
        (seq) => `64 bytes from 100.64.0.50: icmp_seq=${seq} ttl=64 time=${rtt} ms\n`,
      );
      return new Exit("", rtt ? 0 : 1, rtt && echoes.join(""));
    });
    const text = await list(sim);
    expect(text).toMatch(
      /100 .*NOT PROTECTED\n101 .*restores on pve2 from a backup \(30 min old\)[\s\S]*Fix 100: tailmox replicate 100 pve2/,
    );
    expect(text).toContain(warning);
    expect(text).toContain("1 of 2 guests is protected");
  }),
);
