import { expect, test } from "bun:test";
import { readClusterFacts } from "../../../../src/cluster/guests/cluster-facts.ts";
import { backingOf, isAtSiteOf, serverSetting } from "../../../../src/cluster/storages/locate.ts";
import { runTest } from "../../../../src/commands/failover.ts";
import { listReplicas } from "../../../../src/replication/list.ts";
import { changeSetting } from "../../../../src/settings/change.ts";
import { STORAGE_SERVER } from "../../../../src/state/settings/keys.ts";
import { macOf } from "../../../sim/cards.ts";
import { addBackupStorage, addThinGuest, backUp } from "../../../sim/programs/backups.ts";
import { serveStorage } from "../../../sim/programs/network-storages.ts";
import { type GuestSpec, type Simulator, simulate } from "../../../sim/simulator.ts";
import { LAYOUT, rehearse, said } from "../../failover/backed-up.ts";
import { errorOf, failing, failover, OPTIONS, user } from "../../failover/on-simulator.ts";

const address = "192.168.1.60";
const STORAGES = "/etc/pve/storage.cfg";
const TWO_SITES = { ...LAYOUT, namedSites: { home: ["pve1"], parents: ["pve2"] } };
const REPLICATED = { replicas: ["pve2"] };

function editStorages(sim: Simulator, from: string, to: string): void {
  sim.node("pve1").write(STORAGES, sim.node("pve1").read(STORAGES)?.replace(from, to));
}

/** Container 101 has only a backup on "vault", which VM 201 serves. */
async function prepare(sim: Simulator, server: GuestSpec = {}, isOnTailnet = false): Promise<void> {
  addBackupStorage(sim, "pbs");
  if (!isOnTailnet) editStorages(sim, "100.64.0.50", address);
  serveStorage(sim, {
    storage: "vault",
    mac: macOf("201"),
    address,
    ...(isOnTailnet && { tailnetAddress: "100.64.0.50" }),
  });
  await sim.addGuest("201", { address, ...server });
  await addThinGuest(sim, "101", "ct");
  backUp(sim, "101");
}

async function protection(sim: Simulator) {
  return (await sim.run("pve2", listReplicas)).find(({ guest }) => guest === "101")?.protection;
}

test.each([false, true])(
  "a backup on a guest of the same node is no protection (tailnet address: %p)",
  (isOnTailnet) =>
    simulate(isOnTailnet ? TWO_SITES : LAYOUT, async (sim) => {
      await prepare(sim, {}, isOnTailnet);
      const why = expect.stringContaining("its backup is on vault, which is served by guest 201 on pve1");
      expect(await protection(sim)).toMatchObject({ verdict: "unprotected", obstacles: [{ why }] });
      expect((await sim.run("pve2", rehearse({ guests: ["101"] })))?.guests).toMatchObject([
        { ok: false, words: why },
      ]);
      await sim.applySettings();
      await sim.crash("pve1");
      const { left } = await sim.run("pve2", failover({ guests: ["101"] }));
      expect(left[0]?.why).toContain("guest 201 serves vault");
    }),
);

test("a replicated server starts first, and the same command then starts the guests that need it", () =>
  simulate(LAYOUT, async (sim) => {
    await prepare(sim, REPLICATED);
    editStorages(sim, "rbd: shared", `iscsi: shared\n\tportal ${address}`);
    serveStorage(sim, { storage: "shared", mac: macOf("201"), address });
    await sim.addGuest("102", { disks: ["local-zfs", "shared"], ...REPLICATED });
    await sim.applySettings();
    expect(await protection(sim)).toMatchObject({ verdict: "starts", source: "backup" });
    expect((await sim.run("pve2", rehearse({ guests: ["101"] })))?.guests).toMatchObject([{ ok: true }]);
    await sim.crash("pve1");
    const { guests, left } = await sim.run("pve2", failover({ yes: false }), { ask: user(true) });
    expect(guests).toMatchObject(["201", "101", "102"].map((guest) => ({ guest, adjustments: [] })));
    expect([left, sim.runningOn("101"), sim.runningOn("102")]).toEqual([[], ["pve2"], ["pve2"]]);
    expect(said(sim)).toContain("goes back in time");
  }));

test("the wait for a storage ends, and a later run continues", () =>
  simulate(LAYOUT, async (sim) => {
    await prepare(sim, REPLICATED);
    await sim.applySettings();
    await sim.crash("pve1");
    const repair = failing(sim, /storage\/vault\/content/);
    expect((await sim.run("pve2", failover())).left[0]?.why).toContain("did not answer within 5 min");
    repair();
    await sim.run("pve2", failover());
    expect(sim.runningOn("101")).toEqual(["pve2"]);
  }));

test("a storage that answers is used, whatever is on record", () =>
  simulate(LAYOUT, async (sim) => {
    await prepare(sim);
    await sim.applySettings();
    await sim.crash("pve1");
    sim.devices.push({ site: 1, address, mac: macOf("201") });
    await sim.run("pve2", failover());
    expect(sim.runningOn("101")).toEqual(["pve2"]);
  }));

test("a NAS keeps its site while it is off, although a guest at another site has its address", () =>
  simulate(TWO_SITES, async (sim) => {
    const mac = "00:11:32:00:00:01";
    addBackupStorage(sim);
    editStorages(sim, "100.64.0.50", address);
    sim.devices.push({ site: 1, address, mac });
    serveStorage(sim, { storage: "vault", mac, address });
    await sim.addGuest("300", { on: "pve2", address });
    await sim.applySettings();
    sim.devices.length = 0;
    await sim.wait(3_660_000 - (sim.clock.now() % 3_600_000));
    const done = (await sim.applySettings()).flatMap(({ parts }) =>
      parts.filter(({ id }) => id === "storages"),
    );
    expect(done).toMatchObject([{ done: [] }, { done: [] }]);
    const facts = await sim.run("pve2", ({ here }) => readClusterFacts(here));
    const storagesAt = (node: string) =>
      facts.storages
        .filter((storage) => backingOf(facts, storage).machines.some((one) => isAtSiteOf(facts, one, node)))
        .map(({ id }) => id);
    expect(["pve1", "pve2"].map(storagesAt)).toEqual([["vault"], []]);
  }));

test("the owner names the site of a server that cannot be located, and a test of that site then fails", () =>
  simulate(TWO_SITES, async (sim) => {
    addBackupStorage(sim);
    await addThinGuest(sim, "101");
    backUp(sim, "101");
    const set = (id: string, value: string) =>
      sim.run("pve2", (cluster, ui) =>
        changeSetting(cluster, { setting: serverSetting(id), declared: STORAGE_SERVER }, value, OPTIONS, ui),
      );
    expect((await protection(sim))?.remarks.join()).toContain("tailmox config set served-by.vault SITE");
    expect(await errorOf(set("vault", "999"))).toMatchObject({ code: "E_COPY_GUEST" });
    expect(await errorOf(set("local-zfs", "home"))).toMatchObject({ code: "E_USAGE" });
    await set("vault", "home");
    expect((await protection(sim))?.remarks.join()).toContain("at the same site as pve1");
    await sim.run("pve2", (cluster, ui) =>
      runTest(cluster, { ...OPTIONS, node: "home", waitMs: 60_000 }, ui),
    );
    expect(said(sim)).toContain("its backup is on vault, which is at site home");
  }));
