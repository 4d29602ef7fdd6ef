import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { assertIdle, assertNoClash, type Clash, planMerge } from "../import/import.ts";
import type { Merge } from "../import/merge.ts";
import { type Renumbering, whyNotRenumbered } from "../import/renumber.ts";
import { contactOf, otherShells } from "./peers.ts";
import { noShell } from "./refusal-messages.ts";
import type { Decision } from "./rules.ts";
import type { KnownPeer, UpContext } from "./types.ts";

/** What a joining host imports into the cluster. */
interface ImportPlan {
  readonly merge: Merge;
  readonly renumberings: readonly Renumbering[];
  /** Describes what earlier joins have left in other clusters. */
  readonly owed: readonly string[];
}

/** Plans the import of this host's guests and settings. Throws E_GUESTS if they prevent the join. */
export async function planGuests(
  { host, own, options }: UpContext,
  { cluster, through }: Extract<Decision, { kind: "join" }>,
  known: readonly KnownPeer[],
): Promise<ImportPlan> {
  const { shell } = contactOf(through, known).contact;
  if (!shell) throw noShell(through);
  const node = own.node.name;
  const others = otherShells(shell, known);
  const { merge, clashes, numbers, owed } = await planMerge(host, shell, { node, cluster, others });
  if (!options.renumber) assertNoClash(clashes, cluster.name);
  const taken = [...numbers, ...merge.guests.map(({ id }) => id)];
  const renumberings = await assignFreeVmids(host, node, clashes, taken);
  await assertIdle(host, node, merge);
  return { merge, renumberings, owed };
}

/** Assigns the lowest unused VMIDs. Throws E_GUESTS if a guest cannot be renumbered now. */
async function assignFreeVmids(
  host: Host,
  node: string,
  clashes: readonly Clash[],
  taken: readonly string[],
): Promise<Renumbering[]> {
  const used = new Set(taken.map(Number));
  const renumberings: Renumbering[] = [];
  const reasons: string[] = [];
  for (const { id, kind } of clashes) {
    const why = await whyNotRenumbered(host, node, { kind, id: Number(id) });
    if (why !== undefined) reasons.push(`${id}: ${why}`);
    let to = 100;
    while (used.has(to)) to++;
    used.add(to);
    renumberings.push({ kind, from: Number(id), to });
  }
  if (reasons.length === 0) return renumberings;
  throw new UserError("E_GUESTS", "not every guest with a conflicting VMID can be renumbered", {
    likely: reasons.join("\n"),
    fix:
      "resolve this on this host (to stop a VM: qm shutdown VMID), then run the same command again; or back up the " +
      "guest, verify the backup, remove the guest (which deletes its disks), and restore it after the join",
  });
}
