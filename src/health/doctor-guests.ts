/** The part of `tailmox doctor` that checks whether the replicated guests would start. */

import { UserError } from "../errors.ts";
import { gather } from "../host/gather.ts";
import type { Cluster } from "../pve/cluster.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { NODE_PROBES, parseNodeFacts } from "../pve/guests/node-facts.ts";
import { snippetsOf } from "../pve/guests/snippets.ts";
import type { Inspection } from "../pve/inspect.ts";
import { planSnippets } from "../pve/replication/snippets.ts";
import { guestFindings } from "./checks/guests.ts";
import type { Finding } from "./finding.ts";
import type { GuestConfigs } from "./guest-configs.ts";
import { assessProtection } from "./guest-protection.ts";

/** Asks the nodes once more, for at most `withinMs`, unless there are no replication jobs. */
export async function readGuestFindings(
  cluster: Cluster,
  { facts, shells }: Inspection,
  configs: GuestConfigs | undefined,
  withinMs: number,
): Promise<Finding[]> {
  if (!configs?.cluster.jobs.length) return [];
  const nodes = await Promise.all(
    facts.members.map(async ({ name }) => {
      const shell = shells.get(name);
      const gathered = shell && (await gather(shell, NODE_PROBES, withinMs));
      return parseNodeFacts(name, gathered?.answers ?? new Map());
    }),
  );
  const protections = assessProtection(configs.cluster, configs.guests, nodes);
  const findings = guestFindings(facts, configs.cluster, nodes, protections).map((finding) => {
    const found = protections.find(({ guest }) => guest.id === finding.guest);
    const canCopy =
      found &&
      found.assessment.source.kind !== "none" &&
      shells.has(found.guest.home) &&
      snippetsOf(found.guest, configs.cluster.storages).length > 0;
    return canCopy ? withSnippetRepair(cluster, finding, found.guest, found.assessment.node) : finding;
  });
  const late = nodes.flatMap(({ name, hardware }) => (shells.has(name) && !hardware ? name : []));
  return [...(await Promise.all(findings)), ...(late.length > 0 ? [unchecked(late)] : [])];
}

function unchecked(members: readonly string[]): Finding {
  return {
    id: "guests-unchecked",
    level: "advice",
    members,
    what: `the hardware of ${members.join(", ")} could not be read in time`,
    why: "It is not known whether the guests with a replica there would start.",
    fix: "tailmox doctor --wait 30s",
  };
}

async function withSnippetRepair(
  cluster: Cluster,
  finding: Finding,
  guest: GuestSetup,
  target: string,
): Promise<Finding> {
  try {
    const config = await cluster.config();
    const { steps, warnings, copied } = await planSnippets(cluster, config, [{ guest, target }], {
      keepCurrent: true,
    });
    const why = [finding.why, ...warnings.map((one) => one.replace(/^!! /, ""))].join(" ");
    if (copied.size === 0) return { ...finding, why };
    const copy = async () => {
      const results: string[] = [];
      for (const step of steps) results.push(await step.do(cluster.here, () => undefined));
      return results.join("; ");
    };
    const title = steps.map((step) => step.title).join("; ");
    return { ...finding, why, repair: { title, usually: "usually 5 s", keepsHaArmed: true, do: copy } };
  } catch (error) {
    // The finding stands, and the command in its fix reports why the files cannot be compared.
    if (error instanceof UserError) return finding;
    throw error;
  }
}
