import { expect } from "bun:test";
import { resolveIn } from "../../../../src/cluster/hosts-file.ts";
import { formatLayout } from "../../../../src/cluster/sites/layout.ts";
import { enableNetwork } from "../../../../src/guest-network/enable.ts";
import { LAN_FALLBACK_FILE } from "../../../../src/host/lan-fallback-file.ts";
import { formatState, parseState } from "../../../../src/host/state-file.ts";
import { BANDWIDTH_FILE, BANDWIDTH_STATE, parseUplinks } from "../../../../src/state/records/bandwidth.ts";
import { NETWORK_FILE, NETWORK_STATE } from "../../../../src/state/records/network.ts";
import { SITE } from "../../../../src/state/settings/keys.ts";
import { forNode, writeSettings } from "../../../../src/state/settings/settings.ts";
import { NO_UPLINKS } from "../../../../src/state/uplinks.ts";
import { advertisersOf, plugsOf } from "../../../sim/guest-network.ts";
import { connectTo, hostNetwork } from "../../../sim/programs/host-networks.ts";
import { listener } from "../../../sim/programs/lans.ts";
import { setLinks } from "../../../sim/programs/links.ts";
import { pathsOf } from "../../../sim/programs/paths.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { siteOf } from "../../../sim/world.ts";
import { failover } from "../../failover/on-simulator.ts";
import { prepareHosts, runUp, skipForecast } from "../../membership/up/simulated.ts";
import { migration } from "../../migrate/simulated.ts";
import { alerts, doctor, fix, idsOf, mark, only, PAIR, settle, story, timer, YES } from "./homes.ts";

const NEW_ROUTER = { id: 1, prefix: "192.168.178", gatewayMac: "3c:a6:2f:00:00:01" };
const FAILOVER = { acceptRisks: ["alone"] } as const;
const TOGETHER = { nodes: 2, primary: "pve1", namedSites: { home: ["pve1", "pve2"] } };
const THREE = { namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } };

const tableOf = (sim: Simulator) => parseState(NETWORK_STATE, sim.node("pve1").read(NETWORK_FILE));
const lansOf = (sim: Simulator) =>
  tableOf(sim)
    ?.lans.map(({ subnet, bridges }) => `${Object.keys(bridges).join()} ${subnet}`)
    .sort();
const enable = (sim: Simulator) => sim.run("pve1", (cluster, ui) => enableNetwork(cluster, YES, ui));
const layoutOf = async (sim: Simulator) => formatLayout(await sim.run("pve1", (cluster) => cluster.sites()));

async function withGuest(sim: Simulator, replica = "pve2"): Promise<void> {
  await sim.addGuest("100", { address: "192.168.1.50", replicas: [replica], schedule: "*/15" });
  await sim.enableNetwork();
  await enable(sim);
  await settle(sim);
}

story("after a new subnet, a failover gives the guest its new address", PAIR, async (sim) => {
  await withGuest(sim);
  connectTo(sim.node("pve1"), NEW_ROUTER);
  await timer(sim, 2);
  expect(lansOf(sim)).toEqual(["pve1 192.168.178.0/24", "pve2 192.168.2.0/24"]);
  expect(idsOf(await alerts(sim))).toEqual(["network-new-subnet"]);
  await enable(sim);
  await fix(sim);
  await timer(sim);
  expect(idsOf(await doctor(sim))).toEqual([]);
  expect(resolveIn(sim.node("pve1").read("/etc/hosts") ?? "", "pve1.lan")).toEqual(["192.168.178.11"]);
  await sim.crash("pve1");
  await sim.run("pve2", failover({ node: "pve1", ...FAILOVER }));
  expect([advertisersOf(sim, "192.168.178.50"), advertisersOf(sim, "192.168.1.50")]).toEqual([["pve2"], []]);
});

story("a quiet guest is asked for its address as soon as the new subnet is recorded", PAIR, async (sim) => {
  await withGuest(sim);
  sim.node("pve1").remember(listener).areGuestsQuiet = true;
  connectTo(sim.node("pve1"), NEW_ROUTER);
  await sim.applySettings();
  await sim.wait(60_000);
  expect(tableOf(sim)?.cards.map(({ address }) => address)).toEqual(["192.168.178.50"]);
});

story("doctor names a new subnet before the timer has run, and --fix records it", PAIR, async (sim) => {
  await withGuest(sim);
  connectTo(sim.node("pve1"), NEW_ROUTER);
  expect(only(await doctor(sim), "settings-pending").why).toContain("vmbr0 has left 192.168.1.0/24");
  await fix(sim);
  expect(lansOf(sim)).toContain("pve1 192.168.178.0/24");
});

story("up corrects the LAN address in /etc/hosts", PAIR, async (sim) => {
  prepareHosts(sim);
  skipForecast(sim);
  connectTo(sim.node("pve1"), NEW_ROUTER);
  await runUp(sim, "pve1");
  expect(resolveIn(sim.node("pve1").read("/etc/hosts") ?? "", "pve1.lan")).toEqual(["192.168.178.11"]);
});

story("a new router with the old subnet is recorded without an alert", THREE, async (sim) => {
  await withGuest(sim, "pve3");
  for (const name of ["pve1", "pve2"]) connectTo(sim.node(name), { ...NEW_ROUTER, prefix: "192.168.1" });
  await timer(sim, 2);
  expect(tableOf(sim)?.lans[0]).toMatchObject({ id: 1, gatewayMac: NEW_ROUTER.gatewayMac });
  expect([tableOf(sim)?.cards[0]?.address, idsOf(await doctor(sim))]).toEqual(["192.168.1.50", []]);
});

story("a new subnet for two nodes is an alert until their LAN fallback has it", THREE, async (sim) => {
  await settle(sim);
  for (const name of ["pve1", "pve2"]) connectTo(sim.node(name), NEW_ROUTER);
  await timer(sim);
  expect(idsOf(await alerts(sim))).toEqual(["unknown-house"]);
  await fix(sim);
  expect(sim.node("pve2").read(LAN_FALLBACK_FILE)).toContain("192.168.178.11 pve1");
  expect(idsOf(await doctor(sim))).toEqual([]);
});

story("with the firewall on, a rule for the former LAN is an alert", PAIR, async (sim) => {
  await settle(sim);
  sim.node("pve1").write("/etc/pve/firewall/cluster.fw", "[OPTIONS]\nenable: 1\n");
  expect(await alerts(sim)).toEqual([]);
  connectTo(sim.node("pve1"), NEW_ROUTER);
  expect(idsOf(await alerts(sim))).toEqual(["lan-locked-out"]);
  await fix(sim);
  expect(await alerts(sim)).toEqual([]);
});

story(
  "a LAN that changes while its guest is offsite is reported until the guest is home",
  PAIR,
  async (sim) => {
    await withGuest(sim);
    await sim.run("pve1", (cluster) => migration(cluster, { target: "pve2" }));
    connectTo(sim.node("pve1"), NEW_ROUTER);
    await timer(sim);
    const { guests, why } = only(await alerts(sim), "lan-changed");
    expect([guests, lansOf(sim)?.[0]]).toEqual([["100"], "pve1 192.168.1.0/24"]);
    expect(why).toContain("bring these guests home");
    await sim.run("pve1", (cluster) => migration(cluster, { target: "pve1" }));
    await enable(sim);
    await timer(sim);
    expect([lansOf(sim)?.[0], idsOf(await alerts(sim))]).toEqual(["pve1 192.168.178.0/24", []]);
  },
);

story(
  "a router that is off for hours changes nothing, and is no finding about the LAN",
  PAIR,
  async (sim) => {
    await withGuest(sim);
    const before = tableOf(sim);
    sim.node("pve1").remember(hostNetwork).isRouterOn = false;
    sim.interceptors.push((line) =>
      /^pve1: .*,192\.168\.1\.1$/.test(line) ? { stdout: "0 sent\n" } : undefined,
    );
    await timer(sim, 30);
    expect([tableOf(sim), await alerts(sim)]).toEqual([before, []]);
  },
);

story("a LAN in which the node has no route is asked for its router, and given time", PAIR, async (sim) => {
  await withGuest(sim);
  sim.node("pve1").remember(hostNetwork).hasRoute = false;
  sim.interceptors.push((line) =>
    /^pve1: .*,192\.168\.1\.1(?: |$)/.test(line) ? { stdout: "0 sent\n" } : undefined,
  );
  const seen: boolean[] = [];
  for (let run = 0; run < 24; run++) {
    await timer(sim);
    seen.push(idsOf(await alerts(sim)).includes("lan-changed"));
  }
  expect([seen.slice(0, 5).includes(true), seen.at(-1)]).toEqual([false, true]);
  sim.interceptors.pop();
  await timer(sim);
  expect(await alerts(sim)).toEqual([]);
});

for (const prefix of ["192.168.2", "192.168.1"]) {
  story(
    `a host that is set up at home and carried to ${prefix}.0/24 needs one command`,
    TOGETHER,
    async (sim) => {
      await withGuest(sim);
      const samples = [{ from: "pve1", to: "pve2", mbit: 900, isReliable: true }];
      sim.node("pve1").write(BANDWIDTH_FILE, formatState(BANDWIDTH_STATE, { ...NO_UPLINKS, samples }));
      expect(sim.node("pve1").read(LAN_FALLBACK_FILE)).toContain("pve2");
      await sim.run("pve1", mark("away", "pve2"));
      await sim.crash("pve2");
      connectTo(sim.node("pve2"), siteOf(2, prefix));
      await sim.boot("pve2");
      await sim.run("pve1", mark("back", "pve2"));
      await timer(sim, 2);
      expect(lansOf(sim)).toEqual(["pve1 192.168.1.0/24", `pve2 ${prefix}.0/24`]);
      expect(parseUplinks(sim.node("pve1").read(BANDWIDTH_FILE)).samples).toEqual([]);
      expect(idsOf(await alerts(sim))).toEqual(["site-changed"]);
      await fix(sim);
      await timer(sim);
      expect(await layoutOf(sim)).toBe("home (pve1), site1 (pve2)");
      expect(sim.nodes.map((node) => node.read(LAN_FALLBACK_FILE))).toEqual([undefined, undefined]);
      expect(idsOf(await doctor(sim)).filter((id) => id !== "network-new-subnet")).toEqual([]);
      await sim.crash("pve1");
      await sim.run("pve2", failover({ node: "pve1", ...FAILOVER }));
      expect([plugsOf(sim, "100"), advertisersOf(sim, "192.168.1.50")]).toEqual([["pve2:tmx1"], ["pve2"]]);
    },
  );
}

story("a host that is carried home is an alert until it is carried back", PAIR, async (sim) => {
  await withGuest(sim);
  const parents = sim.node("pve2").site;
  connectTo(sim.node("pve2"), sim.node("pve1").site);
  await timer(sim, 2);
  expect(only(await alerts(sim), "site-changed").what).toContain("now at the site of pve1");
  await timer(sim, 3, 720);
  await sim.runJob("100-0");
  expect([idsOf(await alerts(sim)), await layoutOf(sim)]).toEqual([
    ["site-changed"],
    "home (pve1), parents (pve2)",
  ]);
  connectTo(sim.node("pve2"), parents);
  await timer(sim, 2);
  expect([await alerts(sim), lansOf(sim)]).toEqual([[], ["pve1 192.168.1.0/24", "pve2 192.168.2.0/24"]]);
});

story("the owner's own name for the new site ends the alert", PAIR, async (sim) => {
  await settle(sim);
  connectTo(sim.node("pve2"), sim.node("pve1").site);
  await timer(sim);
  only(await alerts(sim), "site-changed");
  await sim.run("pve1", ({ here }) => writeSettings(here, [[forNode(SITE, "pve2"), "garage"]]));
  await timer(sim);
  expect(await alerts(sim)).toEqual([]);
});

story(
  "two buildings on one LAN stay two sites after a new router",
  { ...PAIR, sites: [["pve1", "pve2"]] },
  async (sim) => {
    await settle(sim);
    for (const node of sim.nodes) connectTo(node, NEW_ROUTER);
    await timer(sim, 2);
    expect(idsOf(await alerts(sim))).not.toContain("site-changed");
  },
);

story(
  "a QDevice host that is carried to a node's site is noticed within a day",
  { nodes: 2, qdevice: true, namedSites: { ...PAIR.namedSites, cloud: ["qdevice"] } },
  async (sim) => {
    await settle(sim);
    pathsOf(sim).qdeviceSite = 1;
    await timer(sim, 1, 1_440 - Math.floor((sim.clock.now() % 86_400_000) / 60_000));
    expect(idsOf(await alerts(sim))).toEqual(["qdevice-moved"]);
    await fix(sim);
    await timer(sim);
    expect([await layoutOf(sim), await alerts(sim)]).toEqual(["home (pve1, QDevice), parents (pve2)", []]);
  },
);

story("the DNS server of the former LAN is an alert, and one in another VLAN is not", PAIR, async (sim) => {
  await settle(sim);
  connectTo(sim.node("pve2"), { ...NEW_ROUTER, id: 2 });
  sim.node("pve2").write("/etc/resolv.conf", "nameserver 192.168.2.1\n");
  let answer = { exitCode: 2, stdout: "" };
  sim.interceptors.push((line) => (line.includes("getent ahosts pkgs.") ? answer : undefined));
  await timer(sim);
  expect(only(await alerts(sim), "dns-unreachable").members).toEqual(["pve2"]);
  answer = { exitCode: 0, stdout: "203.0.113.1 STREAM\n" };
  await timer(sim);
  expect(await alerts(sim)).toEqual([]);
});

story("a link of corosync whose LAN address is gone is named", THREE, async (sim) => {
  await settle(sim);
  setLinks(sim, { 0: ({ address }) => address, 1: ({ lanAddress }) => lanAddress });
  sim.formRings();
  expect(idsOf(await alerts(sim))).not.toContain("link-address-lost");
  connectTo(sim.node("pve3"), { ...NEW_ROUTER, id: 2 });
  expect(only(await alerts(sim), "link-address-lost").what).toContain("link 1 uses the address 192.168.2.13");
});

story("a container that keeps its address of the former subnet is an alert", PAIR, async (sim) => {
  await sim.addGuest("101", { kind: "ct", address: "192.168.1.60", replicas: ["pve2"], schedule: "*/15" });
  const [pve1, path] = [sim.node("pve1"), "/etc/pve/nodes/pve1/lxc/101.conf"];
  const setAddress = (prefix: string) =>
    pve1.write(path, pve1.read(path)?.replace(/ip=[^,]+(?:,gw=[^,]+)?/, `ip=${prefix}.60/24,gw=${prefix}.1`));
  setAddress("192.168.1");
  await withGuest(sim);
  connectTo(pve1, NEW_ROUTER);
  await timer(sim, 2);
  const { level, guest, what } = only(await doctor(sim), "guest-address-unknown");
  expect([level, guest]).toEqual(["danger", "101"]);
  expect(what).toContain("192.168.1.60 is not an address of its LAN 192.168.178.0/24");
  setAddress("192.168.178");
  await timer(sim);
  expect(idsOf(await doctor(sim))).not.toContain("guest-address-unknown");
});

for (const prefix of ["192.168.2", "192.168.1"])
  story(
    `a guest that is carried to ${prefix}.0/24 with its host stays on the LAN there`,
    TOGETHER,
    async (sim) => {
      await sim.addGuest("200", { on: "pve2", address: "192.168.1.70" });
      await withGuest(sim);
      connectTo(sim.node("pve2"), siteOf(2, prefix));
      await timer(sim, 2);
      await fix(sim);
      expect(plugsOf(sim, "200")).toEqual(["pve2:vmbr0"]);
      expect(
        tableOf(sim)
          ?.cards.map(({ guest, lan, address }) => [guest, lan, address])
          .sort(),
      ).toEqual([
        ["100", 1, "192.168.1.50"],
        ["200", 2, `${prefix}.70`],
      ]);
    },
  );
