/** The part of the plan of `tailmox replicate` that makes a guest start on the target, and says whether it will. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { planSnippets } from "../cluster/replicas/snippets.ts";
import { sameSiteWarnings } from "../cluster/sites/layout.ts";
import { assessProtection, type GuestProtection } from "../health/index.ts";
import type { Plan } from "../host/step.ts";
import { replicaNodes } from "../placement/checks/unreplicated.ts";
import { readNodeFacts } from "../placement/node-facts.ts";
import { parseSections } from "../pve/files/section-file.ts";
import { readSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { replicatedDisks } from "../replica-plan/plan.ts";
import { withReplicas } from "../storage/probed.ts";
import type { ReplicaFacts } from "../storage/replicas.ts";

interface Outcome extends Pick<Plan, "steps" | "losses"> {
  /** What a failover to the target will do once the whole plan has been carried out. */
  readonly protections: readonly GuestProtection[];
}

/** Plans the copies of hookscripts and snippets, and assesses the guests. All `replicas` have the same target. */
export async function planOutcome(
  cluster: Cluster,
  config: ClusterConfig,
  replicas: readonly ReplicaFacts[],
): Promise<Outcome> {
  const target = replicas[0]?.target;
  if (!target) return { steps: [], losses: [], protections: [] };
  const guests = await Promise.all(replicas.map(({ guest }) => readSetup(config, guest.id)));
  const sources = new Map(replicas.map(({ source }) => [source.name, source]));
  const targets = guests.map((guest) => ({ guest, target: target.name }));
  const [facts, snippets, present, homes] = await Promise.all([
    readClusterFacts(cluster.here),
    planSnippets(cluster, config, targets),
    readNodeFacts(target, guests),
    Promise.all([...sources.values()].map((source) => readNodeFacts(source, []))),
  ]);
  const jobs = replicas.flatMap(({ guest, job }) =>
    job ? [] : parseSections(`local: ${guest.id}-0\n\ttarget ${target.name}\n`),
  );
  // The nodes of a guest's other replicas have not been asked, and would be reported as unreachable.
  const kept = facts.jobs.filter(
    ({ id }) => !replicas.some(({ guest, job }) => id.startsWith(`${guest.id}-`) && id !== job?.id),
  );
  // The run that brings a new disk also updates the others.
  const sent = replicas.flatMap(({ guest }) => replicatedDisks(guest.plan));
  const protections = homes.flatMap((home) => {
    const copies = [...home.files].filter(([volid]) => snippets.copied.has(`${target.name} ${volid}`));
    const future = { ...withReplicas(present, sent), files: new Map([...present.files, ...copies]) };
    const own = guests.filter((guest) => guest.home === home.name);
    return assessProtection({ ...facts, jobs: [...kept, ...jobs] }, own, [home, future]);
  });
  const added = guests
    .map((guest) => ({ ...guest, replicas: replicaNodes(facts, guest) }))
    .filter((guest) => !guest.replicas.includes(target.name));
  const losses = [...sameSiteWarnings(await cluster.sites(), added, target.name), ...snippets.warnings];
  return { steps: snippets.steps, losses, protections };
}
