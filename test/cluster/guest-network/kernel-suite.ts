/** What the tests share that apply the layouts to real kernels. They need root, but no lab. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { applyLayout, removeLayout } from "../../../src/guest-network/kernel/apply.ts";
import type { Argv } from "../../../src/host/host.ts";
import { describeLab } from "../../lab-only.ts";
import type { Daemon, Machine, Node } from "./machine.ts";
import { buildWorld, GUESTS, LAPTOP, layoutOf, PVE1, PVE2, PVE3, plug, SERVER, type World } from "./world.ts";

export const { web, mail, rented, camera } = GUESTS;
export const PRINTER = "192.168.1.20";

/** The world of the running suite, its nodes with their addresses, and their first snapshots. */
export let w: World;
export let nodes: (readonly [Node, string])[];
export let original: string[];

/** Runs the tests in a world of their own. Whatever they do, nothing may leak to a site or be left on a node. */
export function describeKernel(title: string, tests: () => void): void {
  describeLab(title, () => {
    const machines: Machine[] = [];
    let wires: Daemon[];

    beforeAll(async () => {
      w = await buildWorld(machines);
      nodes = [
        [w.pve1, PVE1],
        [w.pve2, PVE2],
        [w.pve3, PVE3],
      ];
      original = await Promise.all(nodes.map(([node]) => snapshot(node)));
      wires = await Promise.all([w.other.sniff("to-pve2"), w.internet.sniff("to-pve3")]);
    }, 120_000);
    afterAll(() => Promise.all(machines.map((machine) => machine.stop())));

    tests();

    test("no frame on the other sites' LANs had a guest's MAC address or an inner address", () => {
      for (const wire of wires) {
        expect(wire.lines().join("\n")).toContain("02:bb:00:00:00:0");
        expect(wire.lines().filter((line) => /^bc:24:11| (240|10)\./.test(line))).toEqual([]);
      }
    });

    test("removing leaves each node as it was", async () => {
      await applyAll();
      for (const [node] of [...nodes, ...nodes]) await removeLayout(node.host);
      expect(await Promise.all(nodes.map(([node]) => snapshot(node)))).toEqual(original);
      expect(await w.pve2.host.list("/run/tailmox-network")).toEqual([]);
    });
  });
}

export async function plugGuests() {
  await plug(w.web, web, w.pve2, "tmx1");
  await plug(w.mail, mail, w.pve2, "tmx1", true);
  await plug(w.camera, camera, w.pve2, "tmx2");
  await plug(w.rented, rented, w.pve3, "tmx1");
}

/** Starts the offsite guests, and makes other machines try to use pve3 as their router. */
export async function startOffsite() {
  await applyAll({ guests: [] });
  await plugGuests();
  await applyAll();
  await w.neighbour.ip(
    ...["100.64.0.0/10", "240.0.0.0/8", SERVER].map((to) => `route add ${to} via 203.0.113.10`),
  );
  await w.tailnet.ip(`route add 203.0.113.20 via ${PVE3}`, `route add 240.0.0.0/8 via ${PVE3}`);
  // The check of the sites' LANs needs a frame from each node.
  for (const guest of [w.web, w.rented]) expect(await get(guest, SERVER)).toStartWith("internet ");
}

export const apply = (node: Node, self: string, options?: Parameters<typeof layoutOf>[1]) =>
  applyLayout(node.host, layoutOf(self, options));
export const applyAll = async (options?: Parameters<typeof layoutOf>[1]) => {
  for (const [node, self] of nodes) expect((await apply(node, self, options)).error).toBeUndefined();
};
export const get = (from: Machine, address: string) => from.peer("get", address, "20000");
export const forwards = async (node: Node) =>
  (await node.must("sysctl", "-n", "net.ipv4.ip_forward")).trim() === "1";

/** The machines that a datagram reaches. Unlike a connection, it needs no way back. */
let sent = 0;
export async function reached(from: Machine, source: string, ...addresses: string[]) {
  const text = `datagram ${++sent}`;
  await from.peer("send", text, source, ...addresses);
  await Bun.sleep(400);
  return w.receivers(text).filter((name) => name !== from.name);
}

export async function snapshot(node: Node): Promise<string> {
  const links = (await node.must("ip", "-brief", "link")).match(/^[^\s@]+/gm) ?? [];
  const commands = [
    ["ip", "rule"],
    ["ip", "-4", "route", "show", "table", "all"],
    ["ip", "netns"],
    ["nft", "list", "ruleset"],
  ] as const;
  const outputs = await Promise.all(commands.map((argv: Argv) => node.must(...argv)));
  const units = [...node.units].filter(([, unit]) => unit.isRunning()).map(([name]) => name);
  return [
    ...links.filter((name) => !/^(tap|fw)/.test(name)).sort(),
    ...outputs,
    ...units,
    await forwards(node),
  ].join("\n");
}

export async function expectIsolation() {
  const closed = ["192.168.1.99", PVE1, PVE2, PVE3, LAPTOP, "240.0.0.1", "240.2.1.50", "240.1.1.50"];
  expect(await reached(w.web, web.address, ...closed, camera.address, "10.20.0.20")).toEqual([]);
  expect(
    await reached(w.camera, camera.address, ...closed, web.address, mail.address, "192.168.1.1"),
  ).toEqual([]);
  expect(
    await reached(w.rented, rented.address, ...closed, "203.0.113.1", "203.0.113.10", "203.0.113.20"),
  ).toEqual([]);
  expect(await reached(w.web, web.address, "255.255.255.255", "192.168.1.255", "224.0.0.1")).toEqual([
    "mail",
  ]);
}
