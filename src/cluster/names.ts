/**
 * Translates what a user calls a node or a guest into its node name or its VMID (docs/reference/scripting.md#arguments). Only this
 * host is asked, so it works for a node that is down, and without quorum. A word that names nothing is returned as it
 * is, and the command refuses it with its own error.
 */

import { isIPv4 } from "node:net";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { answersTo } from "../host/names.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { readGuestNumbers } from "../pve/files/pve-files.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { type GuestId, readConfigFiles } from "../pve/guests/guest.ts";
import { sameName } from "../pve/types.ts";
import { readTailnet, type TailnetNode } from "../tailnet/cli/tailnet.ts";
import { readBlock } from "./hosts-file.ts";

interface KnownNode {
  readonly name: string;
  readonly address?: string;
}

/**
 * Finds a node by its name, its tailnet name or one of its addresses. `more` adds hosts that corosync.conf does not
 * list. Throws E_USAGE if several fit.
 */
export async function resolveNode(
  here: Reader,
  word: string,
  more: readonly KnownNode[] = [],
): Promise<string> {
  const listed = (await readNodeList(here)).flatMap(({ name, links }) =>
    [...links.values()].map((address) => ({ name, address })),
  );
  const nodes = [...listed, ...more];
  const names = [...new Set(nodes.map(({ name }) => name))];
  // A node's own name comes first, because Proxmox and every message use it. A reinstallation can pass a tailnet name on.
  if (word === "" || names.length === 0 || names.includes(word)) return word;
  const named = names.filter((name) => answersTo([name], word));
  if (named.length > 0) return onlyNode(named, word);
  const [hosts = "", devices] = await Promise.all([
    here.text("/etc/hosts"),
    isIPv4(word) ? [] : readDevices(here),
  ]);
  const block = readBlock(hosts) ?? [];
  const fitting = names.filter((name) => {
    // /etc/hosts keeps the tailnet name while tailscaled is down, and after the node's device has been deleted.
    const entries = block.filter((entry) => sameName(entry.name, name));
    const addresses = [...nodes.filter((node) => node.name === name), ...entries].map(
      ({ address }) => address,
    );
    const own = devices.filter(({ address }) => address !== undefined && addresses.includes(address));
    const dnsNames = [...entries, ...own].flatMap(({ dnsName }) => [dnsName, dnsName.split(".")[0]]);
    return answersTo([...addresses, ...dnsNames, ...own.map(({ ipv6 }) => ipv6)], word);
  });
  return onlyNode(fitting, word);
}

function onlyNode(names: readonly string[], word: string): string {
  if (names.length <= 1) return names[0] ?? word;
  throw new UserError("E_USAGE", `"${word}" could mean several nodes: ${names.join(", ")}`, {
    likely: "a tailnet name or an address has passed from one node to another",
    fix: "use one of these node names",
  });
}

/**
 * Like `resolveNode`, for a command that looks among the tailnet's devices: a device keeps its name, and a node that the
 * tailnet knows under another name becomes its address.
 */
export async function resolvePeer(here: Reader, word: string): Promise<string> {
  const nodes = await readNodeList(here);
  if (nodes.length === 0) return word;
  const devices = await readDevices(here);
  if (devices.some(({ name, dnsName, address, ipv6 }) => answersTo([name, dnsName, address, ipv6], word)))
    return word;
  const name = await resolveNode(here, word);
  const links = [...(nodes.find((node) => node.name === name)?.links.values() ?? [])];
  return links.find((link) => devices.some(({ address }) => address === link)) ?? word;
}

/** If Tailscale does not answer, fewer names are known, and a word that needs it is refused as unknown. */
async function readDevices(here: Reader): Promise<readonly TailnetNode[]> {
  const tailnet = await readTailnet(here).catch(() => undefined);
  return tailnet?.kind === "answers" ? [tailnet.status.self, ...tailnet.status.peers] : [];
}

type NamedGuest = GuestId & { readonly name: string | undefined };
type PlacedGuest = NamedGuest & { readonly node: string };

/** HA writes vm:100 and ct:100, and the web interface qemu/100 and lxc/100. */
function parseTypedId(word: string): GuestId | undefined {
  const [, vm, id] = /^(?:(vm:|qemu\/)|ct:|lxc\/)(\d+)$/i.exec(word) ?? [];
  return id === undefined ? undefined : { id, tool: vm === undefined ? "pct" : "qm" };
}

/** Whether a word is this guest's VMID or name. A number is always a VMID. */
export function isGuestCalled({ id, tool, name }: NamedGuest, word: string): boolean {
  const typed = parseTypedId(word);
  if (typed) return typed.id === id && typed.tool === tool;
  return /^\d+$/.test(word) ? word === id : answersTo([name], word);
}

/** Returns the VMIDs of the guests that these words name, once each. Commas separate words too. Throws E_USAGE. */
export async function resolveGuests(here: Reader, args: readonly string[]): Promise<string[]> {
  const words = args.flatMap((arg) => arg.split(",").filter(Boolean));
  // To `failover`, an empty list means all guests.
  if (words.length === 0 && args.length > 0) {
    throw new UserError("E_USAGE", "the name of a guest is empty", {
      likely: "a shell variable is not set",
      fix: "give the guest's VMID or name",
    });
  }
  const guests = words.every((word) => /^\d+$/.test(word)) ? [] : await readNamedGuests(here);
  return [...new Set(words.map((word) => vmidOf(guests, word)))];
}

/** `resolveGuests` for a single guest. */
export async function resolveGuest(here: Reader, word: string): Promise<string> {
  const [id, other] = await resolveGuests(here, [word]);
  return id === undefined || other !== undefined ? word : id;
}

/** Throws E_USAGE if several guests have that name, or if the guest is of the other type. */
function vmidOf(guests: readonly PlacedGuest[], word: string): string {
  const fitting = guests.filter((guest) => isGuestCalled(guest, word));
  if (fitting.length > 1) {
    const candidates = fitting.map(({ id, node }) => `${id} on ${node}`).join(", ");
    throw new UserError("E_USAGE", `"${word}" could mean several guests: ${candidates}`, {
      likely: "Proxmox does not require the names of guests to be unique",
      fix: "use one of these VMIDs",
    });
  }
  const id = fitting[0]?.id ?? parseTypedId(word)?.id ?? word;
  const other = fitting.length === 0 && guests.find((guest) => guest.id === id);
  if (!other) return id;
  const [type, prefix] = other.tool === "qm" ? ["a VM", "vm"] : ["a container", "ct"];
  throw new UserError("E_USAGE", `"${word}" does not fit guest ${id}, which is ${type}`, {
    likely: "the VMID or the type is mistyped",
    fix: `if you mean this guest, write ${id} or ${prefix}:${id}`,
  });
}

async function readNamedGuests(here: Reader): Promise<PlacedGuest[]> {
  const nodes = new Set((await readGuestNumbers(here)).values());
  const found = [...nodes].map(async (node) =>
    (await readConfigFiles(here, node)).map(({ id, tool, text }) => ({
      id,
      tool,
      node,
      name: parseGuestConfig(text).name,
    })),
  );
  return (await Promise.all(found)).flat();
}
