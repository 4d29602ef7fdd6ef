/** On a host with bridges, a VM is a network namespace. Its cards are veth pairs with the names of Proxmox's taps. */

import { runOk } from "../../../scripts/run-ok.ts";
import { run } from "../../../src/host/run.ts";
import { PveError } from "../errors.ts";
import { exists, readText } from "../node/files.ts";
import type { PveNode } from "../node/pve-node.ts";
import { addressFile, DEVICE_PROGRAM, GUESTS_DIR } from "./lab-paths.ts";
import type { Section } from "./vm-config.ts";

interface Card {
  readonly index: number;
  readonly mac: string;
  readonly bridge: string;
  readonly tag: string | undefined;
  readonly hasFirewall: boolean;
}

function cardsOf(settings: Section): Card[] {
  return Object.entries(settings).flatMap(([key, value]) => {
    const property = (name: string) => new RegExp(`(?:^|,)${name}=([^,]+)`).exec(value)?.[1];
    const bridge = /^net\d+$/.test(key) ? property("bridge") : undefined;
    if (bridge === undefined) return [];
    const [mac = ""] = /(?:[\dA-F]{2}:){5}[\dA-F]{2}/i.exec(value) ?? [];
    const hasFirewall = property("firewall") === "1";
    return [{ index: Number(key.slice(3)), mac, bridge, tag: property("tag"), hasFirewall }];
  });
}

export function hasGuestNetwork(node: PveNode): Promise<boolean> {
  return exists(node, DEVICE_PROGRAM);
}

/** Throws Proxmox's words for a card that cannot be plugged in. */
export async function assertBridges(node: PveNode, settings: Section): Promise<void> {
  for (const card of cardsOf(settings)) {
    if (!(await exists(node, `/sys/class/net/${card.bridge}`)))
      throw new PveError(`bridge '${card.bridge}' does not exist`);
    if ((await hasGuestNetwork(node)) && !(await exists(node, `/sys/class/net/${bridgeOf(card)}`)))
      throw new PveError(`no physical interface on bridge '${card.bridge}'`);
  }
}

/** The VM's program. With `source`, it takes over the namespace of the VM that runs on that node. */
export async function guestCommand(
  node: PveNode,
  vmid: number,
  source: string | undefined,
): Promise<[string, ...string[]]> {
  const socket = (name: string) => `${GUESTS_DIR}/${vmid}-${name}.socket`;
  const [address, gateway] = (await readText(node, `${GUESTS_DIR}/${addressFile(vmid)}`))?.split(/\s/) ?? [];
  return [
    DEVICE_PROGRAM,
    ...["guest", "-name", `${vmid}@${node.name}`, "-socket", socket(node.name)],
    ...(source === undefined ? [] : ["-incoming", socket(source)]),
    ...(address && gateway ? ["-address", address, "-gateway", gateway] : []),
  ];
}

/** Gives a VM that has just started its cards. */
export async function createCards(vmid: number, pid: number, settings: Section): Promise<void> {
  await removeCards(vmid);
  for (const card of cardsOf(settings)) {
    const [tap, own] = [tapOf(vmid, card), `eth${card.index}`];
    await ip([`link add ${tap} type veth peer name ${own} address ${card.mac} netns ${pid}`]);
    await ip([`link set ${own} up`], pid);
  }
  await connect(vmid, pid, settings);
}

/** The source of a live migration puts the host's end of each cable into the VM's namespace. */
export async function handOverCards(vmid: number, pid: number, settings: Section): Promise<void> {
  await ip(cardsOf(settings).map((card) => `link set ${tapOf(vmid, card)} netns ${pid}`));
}

/** The target takes them out again. */
export async function takeOverCards(vmid: number, pid: number, settings: Section): Promise<void> {
  await removeCards(vmid);
  await ip(
    cardsOf(settings).map((card) => `link set ${tapOf(vmid, card)} netns 1`),
    pid,
  );
  await connect(vmid, pid, settings);
}

/** `qm set` of a running VM's card. Proxmox unplugs it first, so it stays unplugged if the new bridge is missing. */
export async function replugCards(node: PveNode, vmid: number, settings: Section): Promise<void> {
  for (const card of cardsOf(settings)) {
    await ip([`link set ${tapOf(vmid, card)} nomaster`]);
    await removeLinks(new RegExp(`^fw(?:br|ln)${vmid}i${card.index}$`));
  }
  await assertBridges(node, settings);
  await ip(cardsOf(settings).flatMap((card) => plugCommands(vmid, card)));
}

export function removeCards(vmid: number): Promise<void> {
  return removeLinks(new RegExp(`^(?:tap|fwbr|fwln)${vmid}i\\d+$`));
}

async function removeLinks(pattern: RegExp): Promise<void> {
  const names = (await runOk(["ip", "-brief", "link"])).match(/^[^@\s]+/gm) ?? [];
  // A tap may vanish meanwhile, together with its namespace.
  for (const name of names.filter((one) => pattern.test(one))) await run(["ip", "link", "delete", name]);
}

async function connect(vmid: number, pid: number, settings: Section): Promise<void> {
  await ip(cardsOf(settings).flatMap((card) => plugCommands(vmid, card)));
  process.kill(pid, "SIGUSR1");
}

/** pve-common's `tap_plug`. A card with a firewall gets a bridge of its own. */
function plugCommands(vmid: number, card: Card): string[] {
  const tap = tapOf(vmid, card);
  // A bridge takes the lowest MAC of its ports, and must not take this one.
  const high = (kind: number) => `address fe:${kind}0:00:${macBytes(vmid)}:${card.index % 100}`;
  const quiet = (name: string, kind: number) => `link set ${name} ${high(kind)} addrgenmode none`;
  if (!card.hasFirewall) return [quiet(tap, 0), `link set ${tap} master ${bridgeOf(card)} up`];
  const [own, inner] = [`fwbr${vmid}i${card.index}`, `fwln${vmid}i${card.index}`];
  const outer = `fwpr${vmid}p${card.index}`;
  return [
    `link add ${own} type bridge`,
    `link add ${inner} type veth peer name ${outer}`,
    ...[tap, own, inner, outer].map(quiet),
    `link set ${own} up`,
    `link set ${inner} master ${own} up`,
    `link set ${outer} master ${bridgeOf(card)} up`,
    `link set ${tap} master ${own} up`,
  ];
}

function macBytes(vmid: number): string {
  return [(vmid >> 8) & 255, vmid & 255].map((byte) => byte.toString(16)).join(":");
}

function bridgeOf({ bridge, tag }: Card): string {
  return tag === undefined ? bridge : `${bridge}v${tag}`;
}

function tapOf(vmid: number, { index }: Card): string {
  return `tap${vmid}i${index}`;
}

/** On the host, or in the namespace of this process. */
async function ip(lines: readonly string[], pid?: number): Promise<void> {
  const argv = ["ip", "-batch", "-"] as const;
  await runOk(pid === undefined ? argv : ["nsenter", `--target=${pid}`, "--net", ...argv], {
    input: lines.map((line) => `${line}\n`).join(""),
  });
}
