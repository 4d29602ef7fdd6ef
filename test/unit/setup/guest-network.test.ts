/** Whether a guest with a static address can be reached after a failover, from the first paste to the failback. */

import { expect, spyOn, test } from "bun:test";
import { testFailovers } from "../../../src/failover/index.ts";
import { enableNetwork } from "../../../src/guest-network/index.ts";
import type { Guide } from "../../../src/host/ui.ts";
import * as notify from "../../../src/monitor/notify.ts";
import { listReplicas } from "../../../src/replication/index.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import type { TailnetAdmin } from "../../../src/setup/stage.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { macOf } from "../../sim/cards.ts";
import { advertisersOf, plugsOf } from "../../sim/guest-network.ts";
import { Monitors } from "../../sim/monitors.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failover, OPTIONS } from "../failover/on-simulator.ts";
import { migration } from "../migrate/simulated.ts";
import { owner, runSetup } from "./simulated.ts";
import { acceptWebhooks, newOwner, prepareSetup, typeSetup, WEBHOOK } from "./typed.ts";

const LAYOUT = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;
const ADDRESS = "192.168.1.50";
const YES = { yes: true, dryRun: false };
const RESTRICTED = '{"grants": [{"src": ["autogroup:member"], "dst": ["autogroup:self"], "ip": ["*"]}]}';

function addStatic(sim: Simulator, id: string, address: string, on = "pve1", replicas: string[] = []) {
  const gateway = address.replace(/\d+$/, "1");
  sim.addresses.set(macOf(id), address);
  const config = `net0: name=eth0,bridge=vmbr0,gw=${gateway},hwaddr=${macOf(id).toUpperCase()},ip=${address}/24,type=veth\n`;
  return sim.addGuest(id, { kind: "ct", on, config, replicas });
}

interface Story {
  readonly policy?: string;
  readonly equalSubnets?: boolean;
  /** On the second host, the owner answers "I will add them later". */
  readonly pastesOnce?: boolean;
  readonly before?: (sim: Simulator) => Promise<unknown>;
}

interface Seen {
  readonly first: string;
  readonly second: { readonly screen: string; readonly outcome: string };
  readonly asked: readonly string[];
}

/** At home, 100 has a static address, 101 uses DHCP, and the VM 102 does not show what it does. */
function afterSetup(
  { policy, equalSubnets = false, pastesOnce = false, before }: Story,
  check: (sim: Simulator, seen: Seen) => Promise<void>,
) {
  return simulate({ ...LAYOUT, equalSubnets }, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    prepareSetup(sim, { showsLans: true });
    await addStatic(sim, "100", ADDRESS);
    await sim.addGuest("101", { kind: "ct", address: "192.168.1.51" });
    await sim.addGuest("102", { address: "192.168.1.52" });
    await before?.(sim);
    using _webhooks = acceptWebhooks();
    const { asked, guide: enter } = newOwner(sim, WEBHOOK);
    const guide: Guide = {
      ...enter,
      paste: async (what) => ((text) => policy ?? text)(await enter.paste(what)),
    };
    const first = (await typeSetup(sim, sim.node("pve1"), guide, {})).screen;
    const later: Guide = { ...guide, pick: (question, labels) => guide.pick(question, labels.slice(-1)) };
    const second = await typeSetup(sim, sim.node("pve2"), pastesOnce ? later : guide, { join: "pve1" });
    while (sim.nodes.some((node) => node.read(QUEUE_FILE) !== undefined)) await sim.wait(1_000);
    await check(sim, { first, second, asked });
  });
}

async function reachOf(sim: Simulator) {
  const guests = await sim.run("pve2", listReplicas);
  return Object.fromEntries(guests.map(({ guest, protection }) => [guest, protection?.reachable]));
}

const said = (sim: Simulator) => sim.output.join(" ").replace(/\s+/g, " ");

/** Follows the advice, and returns the subnets for which the owner is asked to change the policy. */
async function selectStage(sim: Simulator) {
  const subnets: string[] = [];
  const tailnet: TailnetAdmin = {
    allow: async ({ guests }) => subnets.push(...(guests?.subnets ?? [])) > 0,
    keysFor: () => undefined,
  };
  const states = await runSetup(sim, { guide: owner(sim, [/Which stages/, "+guest-network"]), tailnet });
  expect(states["guest-network"]).toBe("done");
  return subnets;
}

const NEEDS_NO_MORE = /is complete|finishes by itself/;

async function loseHome(sim: Simulator) {
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone", "second-start"] }));
}

test("with a new tailnet's policy, the first paste has the rules, and Enter enables the guest network", () =>
  afterSetup({}, async (sim, { first, second, asked }) => {
    expect(first).toMatch(/"autoApprovers".*"192\.168\.1\.0\/24": +\["tag:tailmox"\]/s);
    expect([second.screen, asked.length]).toEqual([expect.stringMatching(NEEDS_NO_MORE), 12]);
    expect(await reachOf(sim)).toEqual({ 100: true, 101: true, 102: true });
    await loseHome(sim);
    await sim.wait(10_000);
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
  }));

const addOffsiteGuest = (sim: Simulator) => addStatic(sim, "200", "192.168.2.60", "pve2");

test("the guests of a subnet that the first paste could not know get their rules in the same run", () =>
  afterSetup({ before: addOffsiteGuest }, async (sim, { second }) => {
    expect(second.screen).toMatch(NEEDS_NO_MORE);
    expect(second.screen).toMatch(
      /"autoApprovers".*"192\.168\.2\.0\/24".*guest-network +done +enabled for 2 LANs/s,
    );
    expect(await reachOf(sim)).toMatchObject({ 100: true, 200: true });
  }));

test("if the owner puts that off, those guests are named until setup has added their subnet", () =>
  afterSetup({ before: addOffsiteGuest, pastesOnce: true }, async (sim, { second }) => {
    expect(second.screen).toMatch(NEEDS_NO_MORE);
    expect(second.screen.replace(/\s+/g, " ")).toMatch(
      /The guests of 192\.168\.2\.0\/24 are not reachable .* for the guests of 192\.168\.2\.0\/24, select it/,
    );
    expect(await reachOf(sim)).toMatchObject({ 100: true, 200: false });
    expect(await selectStage(sim)).toEqual(["192.168.1.0/24", "192.168.2.0/24"]);
    expect(await reachOf(sim)).toMatchObject({ 100: true, 200: true });
  }));

test("a policy that the rules would open further gets none, every verdict names the guest, and no alert is sent", () =>
  afterSetup({ policy: RESTRICTED }, async (sim, { first, second }) => {
    const why = "net0 has a static address of 192.168.1.0/24, but the LAN of pve2 is 192.168.2.0/24";
    expect(first).not.toContain("192.168.1.0/24");
    expect(second.screen).toMatch(/guest-network +skipped +guest 100 would NOT BE REACHABLE/);
    expect(await reachOf(sim)).toEqual({ 100: false, 101: null, 102: null });
    const list = listLines(await sim.run("pve2", listReplicas), sim.clock.now()).join(" ");
    expect(list).toContain("Fix 100: run tailmox setup, and select guest-network");
    const status = JSON.stringify(await sim.run("pve1", (cluster) => readStatus(cluster, 0)));
    expect(status).toContain(`"isReachable":false,"text":"NOT REACHABLE: ${why}"`);
    const options = { ...OPTIONS, waitMs: 60_000 };
    const [report] =
      (await sim.run("pve2", (cluster, ui) => testFailovers(cluster, options, ["pve1"], ui))) ?? [];
    expect(report?.guests.filter(({ words }) => words.includes(why))).toMatchObject([
      { guest: "100", ok: true },
    ]);

    const monitors = new Monitors(sim);
    for (let round = 0; round < 6; round++) await sim.wait(300_000).then(() => monitors.round());
    expect(monitors.sent).toEqual([]);

    expect(await selectStage(sim)).toEqual(["192.168.1.0/24", "192.168.2.0/24"]);
    expect(await reachOf(sim)).toEqual({ 100: true, 101: true, 102: true });
  }));

test("nothing is claimed where both sites use one subnet, until one of them changes it", () =>
  afterSetup({ policy: RESTRICTED, equalSubnets: true }, async (sim) => {
    expect(await reachOf(sim)).toEqual({ 100: null, 101: null, 102: null });
    Object.assign(sim.node("pve2").site, { prefix: "192.168.9" });
    sim.node("pve2").write("/etc/network/interfaces", "iface vmbr0 inet static\n\taddress 192.168.9.12/24\n");
    await sim.applySettings();
    expect(await reachOf(sim)).toEqual({ 100: false, 101: null, 102: null });
  }));

test("the advice of the failover's plan works while home is down, and the failback restores every card", () =>
  afterSetup({ policy: RESTRICTED }, async (sim) => {
    const configs = () =>
      ["100", "101", "102"].map(
        (id) =>
          /^net0.*/m.exec(sim.node("pve2").read(sim.node("pve2").db.guests.get(id)?.path ?? "") ?? "")?.[0],
      );
    const plugs = () => ["100", "101", "102"].flatMap((id) => plugsOf(sim, id));
    const original = configs();
    await loseHome(sim);
    expect(said(sim)).toContain(`!! guest 100 is not reachable at ${ADDRESS} on pve2`);
    expect(said(sim)).toContain(`policy print --guest-subnet ${ADDRESS} tailmox network enable`);

    await sim.run("pve2", (cluster, ui) => enableNetwork(cluster, YES, ui));
    await sim.wait(120_000);
    // A guest whose address is unknown keeps the LAN on which it can get a lease.
    expect(plugs()).toEqual(["pve2:tmx2", "pve2:vmbr0", "pve2:vmbr0"]);
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);

    await sim.boot("pve1");
    for (let round = 0; round < 3; round++) await sim.wait(300_000).then(() => sim.applySettings());
    for (const guest of ["100", "101", "102"])
      await sim.run("pve2", (cluster) =>
        migration(cluster, { guests: [guest], target: "pve1", limitMbit: 100 }),
      );
    expect(plugs()).toEqual(["pve1:vmbr0", "pve1:vmbr0", "pve1:vmbr0"]);
    expect(configs()).toEqual(original);
    await sim.wait(10_000);
    expect(advertisersOf(sim, ADDRESS)).not.toContain("pve2");
  }));

test("with quorum, it can be enabled between the outage and the failover, and a neighbour's LAN is not recorded twice", async () => {
  for (const [sites, bridge] of [
    [[["pve1"], ["pve2", "pve3"]], "tmx2"],
    [[["pve1", "pve2"], ["pve3"]], "vmbr0"],
  ] as const)
    await simulate({ sites }, async (sim) => {
      sim.interceptors.push((line) => (line.includes("--showformat") ? { stdout: "installed" } : undefined));
      await addStatic(sim, "100", ADDRESS, "pve1", ["pve2"]);
      await sim.applySettings();
      await sim.applySettings();
      await sim.crash("pve1");
      await sim.run("pve2", (cluster, ui) => enableNetwork(cluster, YES, ui));
      expect(said(sim)).toContain("record 2 LANs and the addresses of 1 guest");
      await sim.run("pve2", failover());
      expect(plugsOf(sim, "100")).toEqual([`pve2:${bridge}`]);
    });
});
