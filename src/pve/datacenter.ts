import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";
import { contains, parsePrefix } from "../ip.ts";
import { PROXMOX_MS } from "./ask.ts";

export const DATACENTER_CFG = "/etc/pve/datacenter.cfg";

/**
 * This `migration` setting uses the tailnet without SSH, because the tunnel already encrypts. Replication follows it
 * unless it has its own setting (docs/dev/facts/proxmox.md#migration-and-replication).
 */
export const THROUGH_TUNNEL = "type=insecure,network=100.64.0.0/10";

/** Whether a `migration` setting is the one that tailmox chose. */
export function goesThroughTunnel(migration: string): boolean {
  return isSame(migration, THROUGH_TUNNEL);
}

/** Returns the `migration` setting, or "" if there is none. */
export async function readMigration(reader: Reader): Promise<string> {
  const text = (await reader.text(DATACENTER_CFG)) ?? "";
  return unix(/^migration:[ \t]*(\S+)[ \t\r]*$/m).exec(text)?.[1] ?? "";
}

/** Proxmox reorders the parts of the setting, and writes the type without its key. */
function isSame(one: string, other: string): boolean {
  const parts = (value: string) =>
    value
      .split(",")
      .map((part) => part.replace(/^type=/, ""))
      .sort();
  return Bun.deepEquals(parts(one), parts(other));
}

/** Sets `migration`, or deletes it for "". Throws E_COMMAND_FAILED unless the file has the new value afterwards. */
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

/**
 * Explains why a node does not fit a migration network, or returns undefined if it does. Proxmox needs exactly one
 * address in that network on each node, and refuses all migrations to a node with two
 * (docs/dev/facts/proxmox.md#migration-and-replication).
 */
export function describeUnfitMigration(
  name: string,
  network: string,
  addresses: readonly { readonly address: string }[],
): string | undefined {
  if (parsePrefix(network) === undefined) return undefined;
  const inside = addresses.flatMap(({ address }) => (contains(network, address) ? address : []));
  const found = [...new Set(inside)];
  if (found.length === 1) return undefined;
  const which = found.length === 0 ? "no address" : `${found.length} addresses`;
  return `${name} has ${which} in ${network}${found.length === 0 ? "" : `: ${found.join(" and ")}`}`;
}

/** Lists the networks to which datacenter.cfg binds migration and replication. */
export function boundNetworks(datacenter: string): string[] {
  const lines = datacenter.matchAll(unix(/^(?:migration|replication):[ \t]*(?:\S*,)?network=([^\s,]+)/gm));
  return [...new Set([...lines].flatMap(([, network]) => network ?? []))];
}
