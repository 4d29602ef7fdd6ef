import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import type { RecordedNeed } from "../state/records/no-quorum.ts";
import { refusal } from "./refusals.ts";

interface PlannedMigration {
  readonly guest: GuestSetup;
  readonly target: { readonly name: string };
  readonly way: "off" | "live" | "restart";
  readonly unfinished?: object | undefined;
}

/**
 * Refuses a migration that takes a running router from the nodes behind it. They would lose their connection halfway,
 * and with it the quorum that starting the router again needs. A guest that merely looks like a router may migrate.
 */
export function assertKeepsRouting(
  needed: readonly RecordedNeed[],
  { members }: Pick<ClusterConfig, "members">,
  { guest, target, way, unfinished }: PlannedMigration,
): void {
  const { id, tool, home } = guest;
  const behind = needed
    .filter((one) => one.guest === id && one.isRouter && !one.isGuess)
    .map(({ node }) => node);
  // Finishing a migration that has arrived is what starts the router again.
  if (!behind.includes(home) || way === "off" || (unfinished && home === target.name)) return;
  const replace = `give ${behind.join(" and ")} another gateway first, and record that: tailmox config apply`;
  if (!behind.includes(target.name))
    throw refusal(
      guest,
      `it is the router of ${home}, but not of ${target.name}, so ${home} would lose its connection`,
      `leave it at its site; or ${replace}`,
    );
  if (way === "restart" && [...members.keys()].some((name) => !behind.includes(name)))
    throw refusal(
      guest,
      `it is the router of ${home} and would have to restart, which cuts its site off from the other nodes`,
      `${tool === "qm" ? "migrate it live (see tailmox help migrate)" : `leave it on ${home}`}; or ${replace}`,
    );
}
