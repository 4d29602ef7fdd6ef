import type { Host } from "../../host/host.ts";
import { parseAddresses } from "../../host/network.ts";
import {
  describeUnfitMigration,
  goesThroughTunnel,
  readMigration,
  THROUGH_TUNNEL,
} from "../../pve/datacenter.ts";
import type { NodeUplink } from "./shaper.ts";
import { PROBE_PORT } from "./stream.ts";

/** What `bandwidth apply` does with Proxmox's `migration` setting. */
export type MigrationPlan =
  | { readonly kind: "set"; readonly from: string; readonly to: string }
  | { readonly kind: "is set" }
  | { readonly kind: "left"; readonly why: string };

/** A setting that already names a network is left alone. */
export async function planMigration(here: Host, nodes: readonly NodeUplink[]): Promise<MigrationPlan> {
  const from = await readMigration(here);
  if (goesThroughTunnel(from)) return { kind: "is set" };
  if (from.includes("network=")) return { kind: "left", why: `it already specifies a network (${from})` };
  const unfit = await Promise.all(nodes.map(addressProblem));
  const why = unfit.find((reason) => reason !== undefined) ?? (await portProblem(here, nodes));
  return why === undefined ? { kind: "set", from, to: THROUGH_TUNNEL } : { kind: "left", why };
}

async function addressProblem({ host }: NodeUplink): Promise<string | undefined> {
  const { stdout } = await host.run(["ip", "-json", "address", "show", "to", "100.64.0.0/10"], {
    timeoutMs: 10_000,
  });
  return describeUnfitMigration(host.name, "100.64.0.0/10", parseAddresses(stdout));
}

async function portProblem(here: Host, nodes: readonly NodeUplink[]): Promise<string | undefined> {
  const others = nodes.filter(({ host }) => host.name !== here.name);
  const answers = await Promise.all(others.map(({ address }) => isPortAllowed(here, address)));
  const closed = others.filter((_, index) => !answers[index]).map(({ host }) => host.name);
  if (closed.length === 0) return undefined;
  return `TCP 60000-60050 to ${closed.join(", ")} is blocked; to allow it, run tailmox tailnet policy apply`;
}

/** An allowed port without a listener refuses at once, whereas a port that the policy blocks stays silent. */
export async function isPortAllowed(here: Host, address: string): Promise<boolean> {
  const { kind } = await here.tryTcp(address, PROBE_PORT, 3_000);
  return kind === "open" || kind === "refused";
}
