import { describe, expect, test } from "bun:test";
import { putBackSetAside } from "../../../../src/failover/after-split/set-aside-changes.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { dismissConflicts } from "../../../../src/membership/recover/dismiss.ts";
import { renumberDuplicate } from "../../../../src/membership/recover/duplicate.ts";
import { recoverCluster } from "../../../../src/membership/recover/recover.ts";
import { listLostPeriods } from "../../../../src/quorum/splits/periods.ts";
import { macOf } from "../../../sim/cards.ts";
import { splitCorosync } from "../../../sim/programs/cluster-split.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../../sim/simulator.ts";
import { disabledJobs, errorOf, expectRefusal, failing, failover } from "../../failover/on-simulator.ts";

const YES = { yes: true, dryRun: false };
const keep =
  (node: string | undefined): Work<unknown> =>
  (cluster, ui) =>
    recoverCluster(cluster, { ...YES, keep: node, acceptRisks: [] }, ui);
const renumber: Work<unknown> = (cluster, ui) => renumberDuplicate(cluster, "105", YES, ui);
const dismiss =
  (id: string): Work<unknown> =>
  (cluster, ui) =>
    dismissConflicts(cluster, [id], YES, ui);
const users = (...names: string[]) => names.map((name) => `user:${name}@pve:1:0::::::\n`).join("");

/** The findings about conflicts, from the checks that the monitor runs too. */
async function findings(sim: Simulator) {
  const inspection = await sim.run("pve1", (cluster) => cluster.inspect({ withinMs: 10_000 }));
  return (inspection ? diagnose(inspection.facts) : []).filter(({ id }) =>
    /^(?:merge-conflict|vmid-twice)$/.test(id),
  );
}

async function split(sim: Simulator): Promise<void> {
  await sim.wait(4_000);
  splitCorosync(sim, ["pve1"], ["pve2", "pve3"]);
  await sim.wait(4_000);
}

describe("recover --keep", () => {
  async function revokeOnDiscardedSide(sim: Simulator): Promise<void> {
    const [kept, discarded] = [sim.node("pve1"), sim.node("pve2")];
    kept.write("/etc/pve/user.cfg", users("bob"));
    kept.write("/etc/pve/notes", "old");
    await split(sim);
    kept.write("/etc/pve/user.cfg", users("bob", "ann"));
    discarded.write("/etc/pve/user.cfg", users("eve"));
    discarded.write("/etc/pve/notes", undefined);
    await sim.wait(4_000);
  }

  test("keeps the discarded side's revocations and deletions, also when it is resumed", () =>
    simulate({}, async (sim) => {
      await revokeOnDiscardedSide(sim);
      const repair = failing(sim, /pve3: sqlite3 .*living/);
      expect(await errorOf(sim.run("pve1", keep("pve1")))).toMatchObject({ code: "E_RECOVER" });
      repair();
      await sim.run("pve1", keep(undefined));
      expect(sim.node("pve3").read("/etc/pve/user.cfg")).toBe(users("ann", "eve"));
      expect(sim.node("pve3").read("/etc/pve/notes")).toBeUndefined();
      expect(await sim.run("pve3", ({ here }) => listLostPeriods(here))).toEqual([]);
      expect(await findings(sim)).toEqual([]);
    }));

  test("counts as consent to merge what changes while the split goes on", () =>
    simulate({}, async (sim) => {
      await sim.partition("pve1");
      const home = sim.node("pve1");
      Object.assign(home, { stillConnects: "both ways", expectedVotes: 1 });
      await sim.wait(4_000);
      for (const name of ["pve1", "pve2"]) sim.node(name).write(`/etc/pve/notes-${name}`, name);
      expect(await sim.run("pve1", keep("pve1"))).toMatchObject({ joined: false });
      home.write("/etc/pve/user.cfg", users("ann"));
      await sim.wait(4_000);
      sim.node("pve2").db.version += 100_000;
      await sim.partition();
      await sim.wait(90_000);
      expect(sim.node("pve3").read("/etc/pve/user.cfg")).toBe(users("ann"));
    }));

  test("without copies it warns, and saves a conflict that doctor's command dismisses", () =>
    simulate({ isProtected: false }, async (sim) => {
      await revokeOnDiscardedSide(sim);
      await sim.run("pve1", keep("pve1"));
      expect(sim.output.join("\n")).toContain("Revoke them again");
      const found = await findings(sim);
      expect(found).toMatchObject([{ level: "danger" }]);
      const [, saved = "", id = ""] = /diff -N (\S+) .*--dismiss (\S+)$/.exec(found[0]?.fix ?? "") ?? [];
      const node = sim.node("pve1");
      expect([saved, node.read(saved)]).toEqual([expect.stringContaining("/etc/pve/priv/"), users("eve")]);
      await expectRefusal(sim, "E_NOTHING_TO_RECOVER", "pve1", dismiss("../user.cfg"));
      await sim.run("pve1", dismiss(id));
      expect([await findings(sim), node.read(saved)]).toEqual([[], undefined]);
      expect(node.find("/var/lib/tailmox/backups").map((path) => node.read(path))).toContain(users("eve"));
    }));

  test("does not give quorum to a node that would start a guest whose shared disk is in use", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { disks: ["shared"] });
      await sim.crash("pve1");
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      const [host = ""] = sim.runningOn("100");
      await sim.partition("pve1");
      await sim.boot("pve1");
      sim.node("pve1").db.version += 1_000;
      sim.node("pve1").stillConnects = "both ways";
      expect(await errorOf(sim.run("pve1", keep("pve1")))).toMatchObject({
        code: "E_RUNS_TWICE",
        fix: expect.stringContaining(`run on ${host}: qm shutdown 100`),
      });
      sim.node(host).running.delete("100");
      await sim.run("pve1", keep("pve1"));
      await sim.partition();
      await sim.wait(60_000);
      expect(sim.runningOn("100")).toEqual(["pve1"]);
    }));

  test("never proposes a side that reverses a failover, but obeys that choice and saves the newer data", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      const [write] = sim.write("100");
      await sim.partition("pve1");
      await sim.boot("pve1");
      const home = sim.node("pve1");
      home.expectedVotes = 1;
      await sim.wait(20_000);
      home.running.delete("100");
      home.write("/etc/pve/notes", "home");
      home.stillConnects = "both ways";
      expect(await errorOf(sim.run("pve1", keep(undefined)))).toMatchObject({
        fix: expect.stringMatching(/recover --keep pve2$/),
      });
      sim.output.length = 0;
      await sim.run("pve1", keep("pve1"));
      expect(sim.output.join("\n")).toContain("Keeping pve1 reverses the failover of guest 100 to pve2");
      await sim.partition();
      await sim.wait(180_000);
      expect(home.db.guests.get("100")?.node).toBe("pve1");
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      expect(sim.whereIs(write).join()).toContain("kept-");
    }));
});

describe("a VMID that both sides have given away", () => {
  const access = (id: number) => `${users("bob")}acl:1:/vms/${id}:bob@pve:PVEVMUser:\n`;

  /** Returns a write of the second guest that its replica lacks. */
  async function createTwice(sim: Simulator, isUnattended = false): Promise<string | undefined> {
    await split(sim);
    await sim.addGuest("105", { on: "pve2", replicas: ["pve3"], address: "192.168.1.5" });
    await sim.addGuest("105", { on: "pve1", running: false });
    sim
      .node("pve1")
      .write(
        "/etc/pve/replication.cfg",
        "local: 105-0\n\ttarget pve3\n\tschedule 2099-01-01\n\tsource pve1\n",
      );
    sim.node("pve2").write("/etc/pve/user.cfg", access(105));
    sim.node("pve2").write("/etc/pve/firewall/105.fw", "[RULES]\n");
    sim.node("pve2").write("/etc/pve/jobs.cfg", "vzdump: daily\n\tvmid 105\n");
    await sim.wait(4_000);
    sim.node("pve1").db.version += 1_000;
    if (isUnattended) sim.formRings();
    else await sim.run("pve1", keep("pve1"));
    await sim.wait(60_000);
    return sim.write("105")[0];
  }

  const settings = (sim: Simulator, id: number) =>
    ["user.cfg", `firewall/${id}.fw`, "jobs.cfg"].map(
      (path) => sim.node("pve1").read(`/etc/pve/${path}`) ?? "",
    );

  test.each([false, true])(
    "leaves the second guest running, and gives the first none of its settings (unattended: %p)",
    (isUnattended) =>
      simulate({}, async (sim) => {
        await createTwice(sim, isUnattended);
        if (isUnattended) {
          expect(disabledJobs(sim)).toEqual(["105-0"]);
          expect(await errorOf(sim.run("pve1", renumber))).toMatchObject({
            fix: expect.stringContaining("--put-back"),
          });
          await sim.run("pve1", (cluster, ui) => putBackSetAside(cluster, YES, ui));
        }
        expect(sim.runningOn("105")).toContain("pve2");
        expect(settings(sim, 105)).toEqual([users("bob"), "", ""]);
        expect(disabledJobs(sim)).toEqual(["105-0"]);
        expect(await findings(sim)).toMatchObject([
          { fix: expect.stringMatching(/recover --renumber 105$/) },
        ]);
        // The user is deleted before the guest comes back.
        sim.node("pve1").write("/etc/pve/user.cfg", "");
        await sim.run("pve1", renumber);
        expect(settings(sim, 106)[0]).toBe("");
      }),
  );

  test("gives way to one that the datacenter's rules allow, which is then listed as used", () =>
    simulate({}, async (sim) => {
      await createTwice(sim);
      const node = sim.node("pve1");
      node.write("/etc/pve/datacenter.cfg", "next-id: enforce=1,unique=1,upper=107\n");
      node.write("/etc/pve/virtual-guest/used-guest-ids", "100\n105-106\n");
      expect(await sim.run("pve1", renumber)).toMatchObject({ to: 101 });
      expect(node.read("/etc/pve/virtual-guest/used-guest-ids")).toBe("100-101\n105-106\n");
    }));

  test("is not renumbered while it stays up, or while another guest uses its disk", () =>
    simulate({}, async (sim) => {
      const write = await createTwice(sim);
      failing(sim, /shut-down-unlisted/);
      expect(await errorOf(sim.run("pve1", renumber))).toMatchObject({ code: "E_RENUMBER" });
      sim.node("pve2").write("/etc/pve/nodes/pve2/qemu-server/106.conf", "scsi0: local-zfs:vm-105-disk-0\n");
      expect(await errorOf(sim.run("pve1", renumber))).toMatchObject({
        likely: expect.stringContaining("also uses"),
      });
      expect(sim.whereIs(write)).toEqual(["pve2:vm-105-disk-0"]);
    }));

  test("is renumbered only once it is no longer its node's router", () =>
    simulate({}, async (sim) => {
      await createTwice(sim);
      const gateway = { dst: "192.168.1.1", dev: "vmbr0", lladdr: macOf("105"), state: ["REACHABLE"] };
      sim.interceptors.push((line) =>
        line === "pve2: ip -json neigh show" ? { exitCode: 0, stdout: JSON.stringify([gateway]) } : undefined,
      );
      await expectRefusal(sim, "E_RENUMBER", "pve1", renumber);
      gateway.lladdr = sim.node("pve2").site.gatewayMac;
      await sim.run("pve1", renumber);
      expect(sim.runningOn("106")).toEqual(["pve2"]);
    }));

  test("is resolved by --renumber, even if that is killed at any change, and both guests replicate", async () => {
    await killAtEachChange({}, async (sim, interrupted) => {
      const write = await createTwice(sim);
      await interrupted("pve1", renumber);
      await sim.wait(5_000);
      if ((await findings(sim)).length > 0) await sim.run("pve3", renumber);
      expect([await findings(sim), disabledJobs(sim), sim.runningOn("106")]).toEqual([[], [], ["pve2"]]);
      expect(settings(sim, 106)).toEqual([access(106), "[RULES]\n", "vzdump: daily\n\tvmid 106\n"]);
      await sim.wait(90_000);
      for (const job of ["105-0", "106-0"]) await sim.runJob(job);
      expect(sim.whereIs(write)).toEqual(["pve2:vm-106-disk-0", "pve3:vm-106-disk-0"]);
    });
  });
});
