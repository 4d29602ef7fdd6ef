/** IPv4 forwarding is one switch for the whole host. tailmox turns it off only if it turned it on and nobody else needs it. */

import { z } from "zod";
import type { Reader, Writer } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import type { KernelRecord } from "../../state/records/network-kernel.ts";
import { parsePrefs } from "../../tailnet/cli/tailnet.ts";
import { failure, readJson, stackOf, TIMEOUT } from "./commands.ts";
import type { Devices } from "./facts.ts";
import type { Lines } from "./nft.ts";

type Borrowed = NonNullable<KernelRecord["forwarding"]>;

/** The devices that forward. "all" is the switch for the whole host, and "default" the value for new devices. */
export async function readForwarding(host: Reader): Promise<string[]> {
  const row = z.object({ interface: z.string(), forwarding: z.boolean().optional() });
  const rows = await readJson(host, ["ip", "-json", "-4", "netconf", "show"], z.array(row));
  return rows.flatMap((one) => (one.forwarding ? [one.interface] : []));
}

/**
 * What to record before forwarding is turned on or left on for the guests with these addresses. Returns undefined if
 * it was on already.
 */
export async function borrowForwarding(
  host: Reader,
  devices: Devices,
  forwarding: Lines,
  previous: Borrowed | undefined,
  addresses: Lines,
): Promise<Borrowed | undefined> {
  const isOn = forwarding.includes("all");
  if (isOn ? previous === undefined : previous === undefined && addresses.length === 0) return undefined;
  const known = [...new Set([...(previous?.addresses ?? []), ...addresses])];
  const [isConfigured, isAdvertising] = await Promise.all([
    isForwardingConfigured(host),
    advertises(host, known),
  ]);
  const hasContainers = [...devices.links.keys()].some((name) => ROUTING_SOFTWARE.test(name));
  return {
    ...((isOn || addresses.length === 0) && previous
      ? previous
      : { devices: forwarding.filter(isPlainName), refusesRedirects: await refusesRedirects(host) }),
    addresses: known,
    // While something cannot be read, the last answer stands.
    isShared: hasContainers || [isConfigured, isAdvertising].some((answer) => answer ?? previous?.isShared),
  };
}

const REDIRECTS = "net.ipv4.conf.all.accept_redirects";

async function refusesRedirects(host: Reader): Promise<boolean> {
  return (await runOrThrow(host, ["sysctl", "-n", REDIRECTS], failure(host), TIMEOUT)).stdout.trim() === "0";
}

/** The bridges of programs that turn forwarding on when they start, and find it on already if tailmox came first. */
const ROUTING_SOFTWARE = /^(?:docker|podman|virbr|lxcbr|lxdbr|incusbr|cni)\d+$/;

function isPlainName(name: string): boolean {
  return /^[\w.-]+$/.test(name);
}

/** Whether the host is a subnet router or an exit node. Returns undefined if tailscaled does not answer. */
async function advertises(host: Reader, guests: Lines): Promise<boolean | undefined> {
  const { stdout } = await host.run(["tailscale", "debug", "prefs"], { timeoutMs: 3_000 });
  const isOwn = (route: string) => !route.includes(":") && !guests.includes(route.replace(/\/32$/, ""));
  return parsePrefs(stdout)?.advertisedRoutes.some(isOwn);
}

/** Whether the user's own configuration turns forwarding on by now. Returns undefined if that is unknown. */
async function isForwardingConfigured(host: Reader): Promise<boolean | undefined> {
  const setting = "(ip_forward|ipv4[./]conf[./]all[./]forwarding) *= *1";
  const command = "echo +.?1.? *> */proc/sys/net/ipv4/ip_forward";
  const files = ["/etc/sysctl.conf", "/etc/sysctl.d", "/etc/network/interfaces", "/etc/network/interfaces.d"];
  const pattern = `^[^#;]*(${setting}|${command})`;
  // With -q, a match counts even if one of the files is missing.
  const { exitCode } = await host.run(["grep", "-E", "-rqs", pattern, ...files, "/etc/wireguard"], TIMEOUT);
  return exitCode === null ? undefined : exitCode === 0;
}

export async function startForwarding(writer: Writer): Promise<void> {
  await stackOf(writer).sysctl(["net.ipv4.ip_forward=1"]);
}

/** The switch overwrites the setting of each device and that for redirects, so those are restored after it. */
export async function returnForwarding(writer: Writer, borrowed: Borrowed): Promise<void> {
  if (borrowed.isShared) return;
  await stackOf(writer).sysctl([
    "net.ipv4.ip_forward=0",
    ...(borrowed.refusesRedirects ? [`${REDIRECTS}=0`] : []),
    ...borrowed.devices.map((device) => `net/ipv4/conf/${device}/forwarding=1`),
  ]);
}
