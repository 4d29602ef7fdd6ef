import { describe, expect } from "bun:test";
import { advertisersOf, plugsOf, proxiesOf } from "../../sim/guest-network.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { failover } from "../failover/on-simulator.ts";
import { bringBack, planned } from "../migrate/failed-over.ts";
import { editConfig, migrate } from "../migrate/simulated.ts";
import {
  type Bridge,
  enable,
  giveBridges,
  lanBridge,
  protection,
  STATIC,
  scenario,
  setCard,
} from "./bridges.ts";
import { configOf, entryOf } from "./moving.ts";

const NAT = { name: "vmbr0", address: "10.20.0.1/24" };
const HOME = { target: "pve1", limitMbit: 100 };
const KEPT = "net0 stays reachable as 10.20.0.41";
const LOST = "guest 100 can no longer start on pve2";

async function expectOffsite(sim: Simulator): Promise<void> {
  await sim.wait(10_000);
  expect(plugsOf(sim, "100").join()).toMatch(/^pve2:tmx\d$/);
  expect(advertisersOf(sim, "10.20.0.41")).toEqual(["pve2"]);
}

/** Fails over with the command that this text names. */
async function followOverride(sim: Simulator, text: string): Promise<void> {
  const [, guest = "", old = "", bridge = ""] =
    /tailmox failover pve1 (\d+) --map-bridge (\w+)=(\w+)/.exec(text) ?? [];
  await sim.crash("pve1");
  await sim.run("pve3", failover({ guests: [guest], bridgeMap: new Map([[old, bridge]]) }));
  expect(plugsOf(sim, "100")).toEqual([`pve2:${bridge}`]);
}

describe("a guest behind its node's NAT", () => {
  scenario("keeps its address through a failover and a migration", `bridge=vmbr0,${STATIC}`, async (sim) => {
    giveBridges(sim, "pve1", NAT);
    const original = configOf(sim);
    const plan = await enable(sim);
    expect(plan).toContain("10.20.0.0/24 on pve1, gateway 10.20.0.1 (pve1 itself): guest 100");
    expect(plan).not.toContain(LOST);
    expect(await protection(sim)).toContain(KEPT);
    await sim.crash("pve1");
    await sim.run("pve3", failover());
    await expectOffsite(sim);
    await bringBack(sim);
    await enable(sim);
    expect(proxiesOf(sim, "10.20.0.41")).toEqual(["pve1"]);
    const sent: string[] = [];
    sim.interceptors.unshift((line) => void sent.push(line));
    await migrate(sim, HOME);
    await sim.wait(5_000);
    expect([configOf(sim), plugsOf(sim, "100")]).toEqual([original, ["pve1:vmbr0"]]);
    expect(sent).toContainEqual(expect.stringMatching(/^pve1: ask-arp.* vmbr0,.*,10.20.0.1,.*,10.20.0.1$/));
    await migrate(sim, { limitMbit: 100 });
    await expectOffsite(sim);
  });

  scenario("is found by the NAT rule if it uses DHCP", "bridge=vmbr0,ip=dhcp", async (sim) => {
    giveBridges(sim, "pve1", NAT);
    const rule = "post-up iptables -t nat -A POSTROUTING -s '10.20.0.0/24' -o nic0 -j MASQUERADE\n";
    const others = `# ${rule}${rule.replace("10.20", "10.8")}-A ts-postrouting -m mark --mark 0x40000 -j MASQUERADE\n`;
    sim.node("pve1").write("/etc/network/interfaces.d/nat", others);
    expect(await enable(sim)).toContain("--lan pve1:vmbr0=10.20.0.1/24");
    sim.node("pve1").write("/etc/network/interfaces.d/nat", rule);
    expect(await enable(sim)).toContain("gateway 10.20.0.1 (pve1 itself)");
  });
});

const UPLINK = { name: "vmbr0", port: "bond", router: "10.20.0.1" };
const ROUTED = { ...UPLINK, address: "10.20.0.2/24", hasDefaultRoute: true };
const LEFT_OUT: readonly (readonly [why: string, bridge: Bridge, card?: string])[] = [
  ["Open vSwitch", { ...ROUTED, kind: "openvswitch" }],
  ["the tunnel", { ...ROUTED, port: "vxlan" }],
  ["provider's network", lanBridge("198.51.100")],
  ["no private subnet", { name: "vmbr0", address: "198.51.100.20/32" }],
  ["larger than /16", { ...ROUTED, address: "10.20.0.2/8" }],
  ["names its subnet and gateway", UPLINK],
  ["nor a NAT rule", NAT],
  ["no gateway responds", UPLINK, "gw=10.20.0.9,ip=10.20.0.41/24"],
];

describe("a bridge that is left out", () => {
  for (const [why, bridge, card = "ip=10.20.0.41/24"] of LEFT_OUT) {
    scenario(`has a fix that works: ${why}`, `bridge=vmbr0,${card}`, async (sim) => {
      giveBridges(sim, "pve1", bridge);
      const plan = await enable(sim);
      const [line, fix = "?"] =
        /vmbr0 on pve1 is left out, and with it guest 100: .* Fix: (.*)/.exec(plan) ?? [];
      expect(line).toContain(why);
      expect(plan).toContain(LOST);
      expect(await protection(sim)).toContain(fix);
      const lan = /--lan (\S+)/.exec(fix)?.[1]?.replace("GATEWAY/BITS", "10.20.0.1/24");
      if (lan === undefined) {
        expect(fix).toContain("NAT");
        giveBridges(sim, "pve1", bridge, { ...NAT, name: "vmbr1" });
        setCard(sim, `bridge=vmbr1,${STATIC}`);
      }
      expect(await enable(sim, ...(lan ? [lan] : []))).not.toContain(LOST);
      expect(await protection(sim)).toContain(KEPT);
    });
  }

  scenario("lets its guest fail over as the list says, and return", "bridge=vmbr0,ip=dhcp", async (sim) => {
    giveBridges(sim, "pve1", lanBridge("198.51.100"));
    await enable(sim);
    await followOverride(sim, await protection(sim));
    await bringBack(sim);
    await migrate(sim, HOME);
    expect(plugsOf(sim, "100")).toEqual(["pve1:vmbr0"]);
  });

  scenario("takes back a guest that was migrated with --map-bridge", "bridge=vmbr0,ip=dhcp", async (sim) => {
    giveBridges(sim, "pve1", lanBridge("198.51.100"));
    await enable(sim);
    await migrate(sim, { limitMbit: 100, bridgeMap: new Map([["vmbr0", "vmbr0"]]) });
    await sim.wait(40_000);
    expect(entryOf(sim)).toBeDefined();
    await migrate(sim, HOME);
    expect([plugsOf(sim, "100"), entryOf(sim)]).toEqual([["pve1:vmbr0"], undefined]);
  });
});

describe("the plan names a card", () => {
  for (const [what, card] of [
    ["with trunks", "trunks=2;3"],
    ["of a router", "ip=192.168.1.1/24"],
  ]) {
    scenario(`${what}, and how to start it anyway`, `bridge=vmbr0,${card}`, async (sim) => {
      const plan = await enable(sim);
      expect(plan).toContain(LOST);
      await followOverride(sim, plan);
    });
  }

  scenario("in LXC's own keys", "bridge=vmbr0", async (sim) => {
    editConfig(sim, (text) => `${text}lxc.net.1.type: veth\nlxc.net.1.link: vmbr0\n`);
    expect(await enable(sim)).toContain("Guest 100 has a card in lxc.net lines");
    expect(await protection(sim)).toContain("vmbr0 of pve2, which may be another site's network");
  });
});

describe("a VNet", () => {
  const VLAN = { name: "family", port: "vlan", router: "10.20.0.1" };
  function addVnet(sim: Simulator, zone: string, bridge: Bridge, options = ""): void {
    sim.node("pve1").write("/etc/pve/sdn/zones.cfg", `${zone}\n`);
    sim.node("pve1").write("/etc/pve/sdn/vnets.cfg", `vnet: family\n\tzone house\n\ttag 20\n${options}`);
    giveBridges(sim, "pve1", lanBridge("192.168.7"), bridge);
    giveBridges(sim, "pve2", lanBridge("192.168.8"), { ...bridge, router: "10.8.20.1" });
  }

  for (const [type, bridge] of [
    ["vlan", VLAN],
    ["qinq", VLAN],
    ["simple", { ...NAT, name: "family" }],
  ] as const) {
    scenario(`of a ${type} zone is a LAN of its site`, `bridge=family,${STATIC}`, async (sim) => {
      addVnet(sim, `${type}: house`, bridge);
      const original = configOf(sim);
      await enable(sim);
      expect(await planned(sim, "pve2")).toContain("net0 keeps the address 10.20.0.41 on pve2");
      await migrate(sim, { limitMbit: 100 });
      await expectOffsite(sim);
      await migrate(sim, HOME);
      expect(configOf(sim)).toBe(original);
    });
  }

  scenario("gets its gateway from its SDN subnet", "bridge=family,ip=10.20.0.41/24", async (sim) => {
    addVnet(sim, "vlan: house", VLAN);
    const subnet = "subnet: house-10.20.0.0-24\n\tvnet family\n\tgateway 10.20.0.1\n";
    sim.node("pve1").write("/etc/pve/sdn/subnets.cfg", subnet);
    await enable(sim);
    await sim.crash("pve1");
    await sim.run("pve3", failover());
    await expectOffsite(sim);
  });

  scenario("that isolates its ports needs --map-bridge", `bridge=family,${STATIC}`, async (sim) => {
    addVnet(sim, "vlan: house", VLAN, "\tisolate-ports 1\n");
    const plan = await enable(sim);
    expect(plan).toContain(LOST);
    await followOverride(sim, plan);
    await bringBack(sim);
    await migrate(sim, HOME);
    expect(plugsOf(sim, "100")).toEqual(["pve1:family"]);
  });

  scenario("with tunnels stays as it is, and the plan says so", `bridge=family,${STATIC}`, async (sim) => {
    addVnet(sim, "evpn: house", { ...VLAN, port: "vxlan" });
    expect(await enable(sim)).not.toContain(LOST);
    expect(await planned(sim, "pve2")).toContain("depends on the tunnels of the SDN zone house to pve2");
  });
});
