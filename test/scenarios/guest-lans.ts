/** What the scenarios and benchmarks of guest networks share: places to connect from, and checks (docs/dev/lab.md#lans). */

import { expect } from "bun:test";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { execa } from "execa";
import { z } from "zod";
import { NAMESPACE_DIR } from "../../lab/fabric/namespaces.ts";
import { guestsDir } from "../../lab/lan/host.ts";
import { PUBLIC_SERVER } from "../../lab/lan/plan.ts";
import { sendersAt } from "../../lab/lan/start.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { runningInit } from "../../lab/machines/machine.ts";
import { machinePrograms } from "../../lab/machines/programs.ts";
import type { SitePlan } from "../../lab/plan.ts";
import { addressFile } from "../../lab/pve/guests/lab-paths.ts";
import type { ScenarioInput } from "../../lab/scenario.ts";
import { createAuthKey } from "../../lab/tailnet/auth-key.ts";
import { createHeadscaleApiKey } from "../../lab/tailnet/headscale.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { poll, type RunResult, run } from "../../src/host/run.ts";
import { allFindingsOn } from "./findings.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";

/** A network namespace, in which this machine's programs are run. */
export interface Place {
  readonly name: string;
  readonly namespace: string;
}

/** A cluster of all Proxmox hosts. The host "laptop" belongs to a user of the tailnet, and accepts routes. */
export async function startLanCluster(name: string, scenario: ScenarioInput): Promise<Fixture> {
  const lab = await startFixture(name, { ...scenario, name });
  for (const node of nodesOf(lab)) expect((await lab.up(node)).exitCode).toBe(0);
  const key = await createAuthKey(lab.plan, { tags: [] });
  await writeHostFile(lab.plan, lab.host("laptop"), "/root/tailnet.key", `${key}\n`, 0o600);
  const login = `--login-server ${loginServer(lab.plan)} --auth-key file:/root/tailnet.key`;
  await lab.sh("laptop", `tailscale up ${login} --accept-routes`);
  return lab;
}

export function nodesOf({ plan }: Fixture): string[] {
  return plan.hosts.filter(({ plain }) => !plain).map(({ name }) => name);
}

/** Lets tailmox add to headscale's policy what the guests need. */
export async function applyPolicy(lab: Fixture, node = "pve1", ...more: string[]): Promise<void> {
  const key = await createHeadscaleApiKey(lab.plan);
  await writeHostFile(lab.plan, lab.host(node), "/root/api.key", `${key}\n`, 0o600);
  const server = ["--api-url", loginServer(lab.plan), "--credentials", "/root/api.key", ...more];
  expect((await lab.tailmox(node, "tailnet", "policy", "apply", "--yes", ...server)).exitCode).toBe(0);
}

/** The MAC for VM 100 is bc:24:11:00:01:00. */
export function macOf(vmid: number): string {
  return `bc:24:11:00:${String(vmid).padStart(4, "0").replace(/^../, "$&:")}`;
}

interface MockGuest {
  /** An address in a /24, which only the guest itself knows. Without one it uses DHCP. */
  readonly address?: string;
  /** More properties of its card, such as ",tag=20". */
  readonly card?: string;
  /** More options of `qm create`. */
  readonly options?: string;
}

/** Creates and starts a VM of the mock on pve1. */
export async function startGuest(lab: Fixture, vmid: number, guest: MockGuest = {}): Promise<void> {
  const { address, card = "", options = "" } = guest;
  if (address) {
    const gateway = address.replace(/\d+$/, "1");
    await writeFile(join(guestsDir(lab.plan), addressFile(vmid)), `${address}/24 ${gateway}\n`);
  }
  const net0 = `virtio=${macOf(vmid).toUpperCase()},bridge=vmbr0${card}`;
  await lab.sh("pve1", `qm create ${vmid} ${STARTABLE} --net0 ${net0} ${options} && qm start ${vmid}`);
}

/** A host, a device on a LAN, or "server" on the internet. */
export function placeOf({ plan }: Fixture, name: string): Place {
  const devices = plan.sites.flatMap(({ networks = [] }) => networks.flatMap(({ devices }) => devices));
  const server = { name: "server", namespace: plan.internet.namespace };
  const found = [...plan.hosts, ...devices, server].find((one) => one.name === name);
  if (!found) throw new Error(`the lab has no host or device ${name}`);
  return { name, namespace: `${NAMESPACE_DIR}/${found.namespace}` };
}

/** The inside of a VM of the mock that runs on this node. For a container, pass a script that prints a process ID. */
export async function guestOn(
  lab: Fixture,
  node: string,
  vmid: number,
  printPid = `cat /run/qemu-server/${vmid}.pid`,
): Promise<Place> {
  const [init, pid] = await Promise.all([runningInit(lab.plan, lab.host(node)), lab.sh(node, printPid)]);
  return { name: `${vmid}@${node}`, namespace: `/proc/${init}/root/proc/${pid.trim()}/ns/net` };
}

export function runAt({ namespace }: Place, argv: readonly string[], timeoutMs = 30_000): Promise<RunResult> {
  return run(["nsenter", `--net=${namespace}`, "--", ...argv], { timeoutMs });
}

/** It ignores this machine's proxy settings, and names of the lab are not known to it. */
export const CURL = ["curl", "--disable", "--silent", "--fail", "--noproxy", "*"] as const;

/** Who answers HTTP at an address, such as "printer" or "100@pve2", and whom it takes for the client. */
export async function answerAt(
  from: Place,
  address: string,
): Promise<{ readonly name: string; readonly client: string } | undefined> {
  const { exitCode, stdout } = await runAt(from, [...CURL, "--max-time", "2", `http://${address}/`]);
  const [name = "", client = ""] = stdout.trim().split(" ");
  return exitCode === 0 ? { name, client } : undefined;
}

/** Waits until `read` gives this value, and otherwise fails with the difference. */
export async function eventually<T>(read: () => Promise<T>, wanted: T, timeoutMs = 60_000): Promise<void> {
  let last: T | undefined;
  await poll(timeoutMs, 250, async () => {
    last = await read();
    return Bun.deepEquals(last, wanted) || undefined;
  });
  expect(last).toEqual(wanted);
}

export function untilReaches(from: Place, address: string, name: string, timeoutMs?: number): Promise<void> {
  const way = `${from.name} to ${address}`;
  const read = async () => ({ way, name: (await answerAt(from, address))?.name });
  return eventually(read, { way, name }, timeoutMs);
}

export async function canConnect(from: Place, address: string, port: number): Promise<boolean> {
  const { stdout, stderr } = await runAt(from, [
    (await machinePrograms()).device,
    "connect",
    `${address}:${port}`,
  ]);
  // A probe that did not run must not count as isolation.
  if (stdout === "") throw new Error(`no probe ran at ${from.name}: ${stderr}`);
  return stdout === "open\n";
}

export async function resolveAt(from: Place, server: string, name: string): Promise<string | undefined> {
  const { exitCode, stdout } = await runAt(from, [(await machinePrograms()).device, "resolve", server, name]);
  return exitCode === 0 ? stdout.trim() : undefined;
}

const leaseJson = z.object({ address: z.string(), bits: z.number(), router: z.string(), dns: z.string() });

/** Asks for a new lease without applying it. With `-renew ADDRESS -server ADDRESS`, it asks for a renewal. */
export async function leaseAt(from: Place, ...flags: string[]): Promise<z.output<typeof leaseJson> | string> {
  const { exitCode, stdout, stderr } = await runAt(from, [
    (await machinePrograms()).device,
    "lease",
    ...flags,
  ]);
  return exitCode === 0 ? leaseJson.parse(JSON.parse(stdout)) : stderr;
}

export function siteOf({ plan, host }: Fixture, node: string): SitePlan {
  const site = plan.sites.find(({ name }) => name === host(node).site);
  if (!site) throw new Error(`${node} has no site`);
  return site;
}

/** Gives a node another address in a /24, whose router has the first one. */
export function readdress({ sh }: Fixture, node: string, prefix: string, last: number): Promise<string> {
  return sh(
    node,
    `sed -i 's/address .*/address ${prefix}.${last}\\/24/; s/gateway .*/gateway ${prefix}.1/' /etc/network/interfaces
     ip address flush dev vmbr0; ip address add ${prefix}.${last}/24 dev vmbr0; ip route replace default via ${prefix}.1`,
  );
}

/** The guest has DNS at its gateway, and reaches the internet through the router of this node's site. */
export async function expectInternet(lab: Fixture, guest: Place, gateway: string, node: string) {
  const client = siteOf(lab, node).wan?.address ?? "";
  await eventually(() => resolveAt(guest, gateway, PUBLIC_SERVER.name), PUBLIC_SERVER.address);
  await eventually(() => answerAt(guest, PUBLIC_SERVER.address), { name: "server", client });
}

/** No frame of this MAC has ever been on a LAN of the node's site, although the node's own frames have. */
export async function expectUnseen(lab: Fixture, node: string, mac: string): Promise<void> {
  const senders = await sendersAt(siteOf(lab, node));
  expect(senders).toContain(lab.host(node).lan.mac);
  expect(senders).not.toContain(mac);
}

/**
 * A guest that is offsite on this node cannot reach the site's devices, the node, the nodes in `others` or a private
 * network behind the router, and has sent no frame there. The node itself reaches each of them.
 */
export async function expectIsolated(
  lab: Fixture,
  guest: Place,
  { node, mac, others }: { readonly node: string; readonly mac: string; readonly others: readonly string[] },
): Promise<void> {
  const host = placeOf(lab, node);
  const tailnet = await Promise.all([node, ...others].map((name) => tailnetAddress(lab, name)));
  const ports = [lab.host(node).lan.address, ...tailnet].map((address) => ({ address, port: 22 }));
  const [untagged] = siteOf(lab, node).networks ?? [];
  await Promise.all([
    ...ports.map(async ({ address, port }) => {
      await eventually(async () => [address, await canConnect(host, address, port)], [address, true]);
      expect([address, await canConnect(guest, address, port)]).toEqual([address, false]);
    }),
    // With equal subnets, something at home may have the same address.
    ...(untagged?.devices ?? []).map(async ({ name, address }) => {
      await untilReaches(host, address, name);
      expect((await answerAt(guest, address))?.name).not.toBe(name);
    }),
    expectUpstreamClosed(lab, guest, node),
    expectNoIpv6Neighbour(guest),
  ]);
  await expectUnseen(lab, node, mac);
}

/** The routers of all sites lead to this private address. A guest may get there from home, but not from its node. */
async function expectUpstreamClosed(lab: Fixture, guest: Place, node: string): Promise<void> {
  const { address } = lab.plan.internet;
  await canConnect(guest, address, 80);
  await eventually(() => canConnect(placeOf(lab, node), address, 80), true);
  const tracked = await lab.sh(node, `conntrack --dump --proto tcp --orig-dst ${address} --dport 80`);
  expect(tracked).toContain(`src=${lab.host(node).lan.address} `);
  expect(tracked).not.toContain("src=240.");
}

/** Only other guests, which have Proxmox's MAC prefix, answer on the guest's link. */
async function expectNoIpv6Neighbour(guest: Place): Promise<void> {
  const { stdout } = await runAt(guest, ["ping", "-6", "-n", "-w", "2", "-i", "0.5", "ff02::1%eth0"]);
  const answers = stdout.match(/(?<=from )fe80:[\da-f:]+/g) ?? [];
  expect(answers.filter((address) => !address.startsWith("fe80::be24:11ff:"))).toEqual([]);
}

export async function tailnetAddress({ sh }: Fixture, name: string): Promise<string> {
  return (await sh(name, "tailscale ip -4")).trim();
}

/** The addresses outside the tailnet that the laptop sends into it. */
export async function laptopRoutes({ sh }: Fixture): Promise<string[]> {
  return [...((await sh("laptop", "ip -4 route show table 52")).match(/^192\.168\.\S+/gm) ?? [])].sort();
}

/** Opens a TCP connection to an echo port and keeps it busy. `end` fails if it broke, and gives its longest pause in ms. */
export async function openConnection(from: Place, address: string): Promise<{ end(): Promise<number> }> {
  const { device } = await machinePrograms();
  const talking = execa("nsenter", [`--net=${from.namespace}`, device, "converse", address], {
    reject: false,
    timeout: 600_000,
  });
  await Promise.race([talking, new Promise((resolve) => talking.stdout.once("data", resolve))]);
  return {
    async end() {
      talking.stdin.end();
      const { exitCode, stdout, stderr } = await talking;
      expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: "" });
      return Number(stdout.split("\n").at(-1));
    },
  };
}

export function configOf({ sh }: Fixture, node: string, vmid: number): Promise<string> {
  return sh(node, `cat /etc/pve/nodes/${node}/qemu-server/${vmid}.conf`);
}

const listJson = z.object({
  result: z.object({
    guests: z.array(
      z.object({
        guest: z.string(),
        address: z.string().nullable(),
        node: z.string(),
        reachableFrom: z.array(z.string()),
      }),
    ),
  }),
});

/** The lines of `tailmox network`, such as "100 192.168.1.50 pve2: home LAN, tailnet". */
export async function listedOn({ sh }: Fixture, node: string): Promise<string[]> {
  const { guests } = listJson.parse(JSON.parse(await sh(node, "tailmox network --json || true"))).result;
  return guests.map((one) => `${one.guest} ${one.address} ${one.node}: ${one.reachableFrom.join(", ")}`);
}

/** The IDs of what doctor finds about guest networks. */
export async function networkFindings(lab: Fixture, node: string): Promise<string[]> {
  const ids = (await allFindingsOn(lab, node)).map(({ id }) => id);
  return ids.filter((id) => /^(?:network|route|address|guest-wrong|guest-address)-/.test(id));
}
