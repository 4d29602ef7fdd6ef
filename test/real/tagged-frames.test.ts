/** The guest network on a VLAN-aware bridge. This needs no Proxmox, but a kernel with 802.1Q, and is skipped on others. */

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { learnCards, withLearned } from "../../src/guest-network/addresses.ts";
import { applyLayout, removeLayout } from "../../src/guest-network/kernel/apply.ts";
import { discoverOn, parseGivenLan } from "../../src/guest-network/lans.ts";
import { run } from "../../src/host/run.ts";
import type { NetworkTable } from "../../src/state/records/network.ts";
import * as sites from "../cluster/guest-network/learn-sites.ts";
import type { Machine } from "../cluster/guest-network/machine.ts";
import {
  buildWorld,
  DESKTOP,
  GUESTS,
  layoutOf,
  PVE1,
  PVE2,
  plug,
  type World,
} from "../cluster/guest-network/world.ts";

const AWARE = "type bridge vlan_filtering 1";
const trial = await run(["unshare", "--net", "ip", "link", "add", "trial", ...AWARE.split(" ")]);
const describeTagged = describe.skipIf(trial.exitCode !== 0);

describeTagged("discovery on a VLAN-aware bridge", () => {
  let nodes: [sites.TestNode, sites.TestNode];
  let table: NetworkTable = { schemaVersion: 1, nodes: {}, lans: [], cards: [] };
  const vlans = (node: sites.TestNode, ...lines: string[]) =>
    node.must(["bridge", "-batch", "-"], lines.map((line) => `vlan ${line}\n`).join(""));
  const vlanDevice = (parent: string, tag: number, host: number) => [
    `link add link ${parent} name ${parent}.${tag} up type vlan id ${tag}`,
    `address add 192.168.${tag}.${host}/24 dev ${parent}.${tag}`,
  ];
  const nodesIn = (tag: number | undefined) =>
    table.lans.flatMap(({ vlan, bridges }) => (vlan === tag ? Object.keys(bridges).join() : []));

  beforeAll(async () => {
    const home = await sites.makeNamespace("home");
    await home.ip(...sites.addBridge("lan"));
    const router = await sites.addDevice(home, "lan", "02:00:00:00:00:01", "192.168.1.1");
    await router.must(["sysctl", "-w", "net.ipv4.conf.all.arp_ignore=1"]);
    await router.ip(
      ...[20, 30].flatMap((tag) => vlanDevice("eth0", tag, 1)),
      "address add 192.168.20.99/24 dev eth0.20",
    );
    nodes = [
      await sites.addNode("pve1", home, "02:00:00:00:00:11", "192.168.1.11"),
      await sites.addNode("pve2", home, "02:00:00:00:00:12", "192.168.1.12"),
    ];
    const [pve1, pve2] = nodes;
    await pve1.ip(`link set vmbr0 ${AWARE}`);
    await vlans(pve1, "add dev eno1 vid 2-4094");
    await pve2.ip(`link set vmbr0 ${AWARE}`, ...vlanDevice("vmbr0", 20, 12));
    await vlans(pve2, "add dev eno1 vid 20", "add dev vmbr0 vid 20 self");
    const { lans } = await discoverOn(
      nodes.map(({ name, readOnly, guests }) => ({ name, host: readOnly, guests })),
      table,
      [1, 20, 30].map((tag) => parseGivenLan(`pve1:vmbr0.${tag}=192.168.${tag}.1/24`)),
      [],
    );
    table = { ...table, lans };
  }, 300_000);
  afterAll(sites.removeSites);

  test("finds a VLAN with and without a device of the node in it", () => {
    expect([nodesIn(undefined), nodesIn(20)]).toEqual([["pve1,pve2"], ["pve1,pve2"]]);
  });

  test("leaves out a node whose bridge does not carry the VLAN", () => {
    expect(nodesIn(30)).toEqual(["pve1"]);
  });

  test("finds the VLAN that leaves the node without a tag", () => {
    expect(nodesIn(1)).toEqual(["pve1,pve2"]);
  });

  test("learns the addresses of tagged guests, unless a device in their VLAN has them", async () => {
    const [pve1] = nodes;
    for (const [id, address] of Object.entries({ 100: "192.168.20.7", 101: "192.168.20.99" })) {
      await pve1.startVm(id, [address], "bridge=vmbr0,tag=20");
      await vlans(pve1, `del dev tap${id}i0 vid 1`, `add dev tap${id}i0 vid 20 pvid untagged`);
    }
    const { cards } = withLearned(table, await learnCards(pve1.host, table, { probe: true }));
    expect(cards.map(({ address, refusal }) => address ?? refusal)).toEqual([
      "192.168.20.7",
      "its address 192.168.20.99 is also used by the device 02:00:00:00:00:01",
    ]);
  });
});

describeTagged("offsite guests whose home has a VLAN-aware bridge", () => {
  const machines: Machine[] = [];
  const { web, camera } = GUESTS;
  const [PRINTER, RECORDER] = ["192.168.1.20", "10.20.0.20"];
  let w: World;
  const get = (from: Machine, address: string) => from.peer("get", address, "20000");
  const apply = async (name: "pve1" | "pve2") => {
    const layout = layoutOf(name === "pve1" ? PVE1 : PVE2, { guests: [web, camera] });
    const applied = await applyLayout(w[name].host, layout);
    expect(applied.error).toBeUndefined();
    return applied;
  };

  // The VLAN loses its own cable, so only frames with its tag reach it.
  beforeAll(async () => {
    w = await buildWorld(machines);
    await w.pve1.ip("link del eno1.20", "link del vmbr0v20", `link set vmbr0 ${AWARE}`);
    await w.pve1.must("bridge", ..."vlan add dev eno1 vid 2-4094".split(" "));
    await w.home.ip("link add link to-pve1 name trunk master lan20 up type vlan id 20");
    await apply("pve2");
    await plug(w.web, web, w.pve2, "tmx1");
    await plug(w.camera, camera, w.pve2, "tmx2");
    await apply("pve1");
  }, 600_000);
  afterAll(() => Promise.all(machines.map((machine) => machine.stop())));

  test("each guest and its VLAN reach each other", async () => {
    expect(await get(w.recorder, camera.address)).toBe(`camera ${RECORDER}`);
    expect(await get(w.camera, RECORDER)).toBe(`recorder ${camera.address}`);
    expect(await get(w.printer, web.address)).toBe(`web ${PRINTER}`);
    expect(await get(w.web, PRINTER)).toBe(`printer ${web.address}`);
  });

  test("the router decides between the VLANs", async () => {
    expect(await get(w.camera, DESKTOP)).toBe(`desktop ${camera.address}`);
    expect(await get(w.camera, web.address)).toBe("");
    await w.home.must("iptables-legacy", ..."-I FORWARD -i lan20 -o lan -j ACCEPT".split(" "));
    expect(await get(w.camera, web.address)).toBe(`web ${camera.address}`);
  });

  test("the router has seen the tagged guest only in its VLAN", async () => {
    expect(await w.home.must("bridge", "fdb", "show", "br", "lan20")).toContain(camera.mac);
    expect(await w.home.must("bridge", "fdb", "show", "br", "lan")).not.toContain(camera.mac);
  });

  test("an address that a device in the VLAN has taken is not proxied", async () => {
    await removeLayout(w.pve1.host);
    await w.recorder.ip(`address add ${camera.address}/16 dev eth0`);
    expect(await apply("pve1")).toMatchObject({
      proxied: [{ address: web.address }],
      conflicts: [{ address: camera.address }],
    });
  });
});
