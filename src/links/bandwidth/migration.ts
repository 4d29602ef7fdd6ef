import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseAddresses, tryTcp } from "../../host/network.ts";
import { covers, parsePrefix } from "../../ip.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import type { NodeUplink } from "../../pve/state/bandwidth.ts";
import { PROBE_PORT } from "./stream.ts";

/**
 * Through the tunnel, which encrypts already. Replication follows it, unless it has a setting of its own
 * (docs/facts/proxmox.md#migration-and-replication).
 */
const THROUGH_TUNNEL = "type=insecure,network=100.64.0.0/10";

/** What becomes of Proxmox's `migration` setting, and why. */
export type MigrationPlan =
  | { readonly kind: "set"; readonly from: string; readonly to: string }
  | { readonly kind: "is set" }
  | { readonly kind: "left"; readonly why: string };

/** Changes nothing. The setting of somebody who chose a network is left alone. */
export async function planMigration(here: Host, members: readonly NodeUplink[]): Promise<MigrationPlan> {
  const from = await readMigration(here);
  if (goesThroughTunnel(from)) return { kind: "is set" };
  if (from.includes("network=")) return { kind: "left", why: `it already specifies a network (${from})` };
  const unfit = await Promise.all(members.map(addressTrouble));
  const why = unfit.find((words) => words !== undefined) ?? (await portTrouble(here, members));
  return why === undefined ? { kind: "set", from, to: THROUGH_TUNNEL } : { kind: "left", why };
}

/** Whether a `migration` setting is the one that tailmox chose. */
export function goesThroughTunnel(migration: string): boolean {
  return isSame(migration, THROUGH_TUNNEL);
}

/** "" for none. */
export async function readMigration(reader: Reader): Promise<string> {
  const text = (await reader.text("/etc/pve/datacenter.cfg")) ?? "";
  return /^migration:[ \t]*(\S+)[ \t]*$/m.exec(text)?.[1] ?? "";
}

/** Proxmox writes the parts in its own order, and the type without its key. */
function isSame(one: string, other: string): boolean {
  const parts = (value: string) =>
    value
      .split(",")
      .map((part) => part.replace(/^type=/, ""))
      .sort();
  return Bun.deepEquals(parts(one), parts(other));
}

async function addressTrouble({ host }: NodeUplink): Promise<string | undefined> {
  const { stdout } = await host.run(["ip", "-json", "address", "show", "to", "100.64.0.0/10"], {
    timeoutMs: 10_000,
  });
  return describeUnfitMigration(host.name, "100.64.0.0/10", parseAddresses(stdout));
}

/**
 * Proxmox wants exactly one address in the network on each node, and refuses all migrations to one with two
 * (docs/facts/proxmox.md#migration-and-replication). undefined where that is so.
 */
export function describeUnfitMigration(
  name: string,
  network: string,
  addresses: readonly { readonly address: string }[],
): string | undefined {
  const range = parsePrefix(network);
  if (range === undefined) return undefined;
  const inside = addresses.flatMap(({ address }) => {
    const own = parsePrefix(address);
    return own && covers(range, own) ? [address] : [];
  });
  const found = [...new Set(inside)];
  if (found.length === 1) return undefined;
  const which = found.length === 0 ? "no address" : `${found.length} addresses`;
  return `${name} has ${which} in ${network}${found.length === 0 ? "" : `: ${found.join(" and ")}`}`;
}

/** The networks that datacenter.cfg binds migrations and replication to. */
export function boundNetworks(datacenter: string): string[] {
  const lines = datacenter.matchAll(/^(?:migration|replication):[ \t]*(?:\S*,)?network=([^\s,]+)/gm);
  return [...new Set([...lines].flatMap(([, network]) => network ?? []))];
}

async function portTrouble(here: Host, members: readonly NodeUplink[]): Promise<string | undefined> {
  const others = members.filter(({ host }) => host.name !== here.name);
  const answers = await Promise.all(others.map(({ address }) => getsThrough(address)));
  const closed = others.filter((_, place) => !answers[place]).map(({ host }) => host.name);
  if (closed.length === 0) return undefined;
  return `TCP 60000-60050 to ${closed.join(", ")} is blocked; to allow it, run tailmox tailnet policy apply`;
}

/** A port that is let through and has no listener refuses at once; one that the policy forbids is silent. */
export async function getsThrough(address: string): Promise<boolean> {
  const { kind } = await tryTcp(address, PROBE_PORT, 3_000);
  return kind === "open" || kind === "refused";
}

/** "" takes the setting away. Throws E_COMMAND_FAILED unless it is in the file afterwards. */
export async function setMigration(host: Host, value: string, undo: string): Promise<void> {
  const what = value === "" ? ["--delete", "migration"] : ["--migration", value];
  const change = { what: `Proxmox's migration setting: ${value || "its default"}`, undo };
  const { stderr } = await host.change(change, (writer) =>
    writer.run(["pvesh", "set", "/cluster/options", ...what], { timeoutMs: PROXMOX_MS }),
  );
  if (isSame(await readMigration(host), value)) return;
  throw new UserError("E_COMMAND_FAILED", "Proxmox did not accept the new migration setting", {
    likely: lastLines(stderr, 3) || "pvesh printed no error message",
    fix: `on this node: pvesh set /cluster/options ${what.join(" ")}`,
  });
}
