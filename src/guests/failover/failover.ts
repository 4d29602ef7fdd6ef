import { afterChanges, UserError } from "../../errors.ts";
import { assertNotShutOut } from "../../health/checks/votes.ts";
import type { Gate, Host } from "../../host/host.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Progress, type Ui } from "../../host/ui.ts";
import { readSides, type Side, sideName } from "../../membership/recover/facts.ts";
import {
  assertOff,
  assertSilent,
  forceQuorum,
  formatAbsence,
  lanFallbackWarnings,
  probeMissingNodes,
} from "../../membership/recover/force-quorum.ts";
import { type Inspection, inspectCluster } from "../../pve/inspect.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { addressOf, readClusterConfig } from "../../pve/nodes.ts";
import { type Choice, type Found, findGuests, foundLines } from "./find.ts";
import { takeoverSteps } from "./steps.ts";

export interface FailoverOptions extends Choice {
  /** As it was typed, without "tailmox". */
  readonly command: string;
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox takeover NODE --json`. Times are seconds since 1970. */
export interface FailoverResult {
  readonly outcome: "taken over" | "nothing to do" | "dry run";
  readonly node: string;
  /** The living members have a quorum only by this command. */
  readonly alone: boolean;
  readonly guests: readonly { readonly guest: string; readonly on: string; readonly copied: number | null }[];
  readonly byHa: readonly string[];
  readonly left: readonly { readonly guest: string; readonly why: string }[];
}

/** Starts the guests of a lost member from their copies. Run again it goes on where it stopped. */
export async function failOver(
  here: Host,
  options: FailoverOptions,
  ui: Ui & { readonly gate: Gate },
): Promise<FailoverResult> {
  const { node } = options;
  assertOther(await readClusterConfig(here), node);
  const { seen, side } = await lookAtSides(here, node, ui);
  const cluster = await readClusterConfig(here);
  const living = side.members.map(({ shell }) => shell).filter(({ name }) => name !== node);
  const isBack = side.names.includes(node);

  const phase = ui.progress.phase("Guests", "checking their replicas");
  const found = await findGuests(cluster, living, options, isBack);
  const { placed, left, byHa, earlier } = found;
  const hasWork = placed.length + byHa.length + earlier.length > 0;
  if (isBack && !hasWork) throw isThere(node, here.name);
  phase[left.length > 0 ? "warn" : "ok"](`${placed.length} to fail over`);
  ui.progress.note(...foundLines(found, node));
  const result = {
    node,
    alone: hasWork && !side.quorate,
    guests: placed.map(({ guest, room, copiedMs }) => ({
      guest: guest.id,
      on: room.name,
      copied: copiedMs ? copiedMs / 1000 : null,
    })),
    byHa: byHa.map(({ guest }) => guest.id),
    left: left.map(({ guest, why }) => ({ guest: guest.id, why })),
  };
  if (!hasWork) return { outcome: "nothing to do", ...result };

  if (placed.length > 0 || !side.quorate) await makeSureItIsOff(here, seen, side, found, options, ui);
  const steps = [
    ...(side.quorate ? [] : [forceQuorum(side)]),
    ...(await takeoverSteps(cluster, living, node, found)),
  ];
  const losses =
    placed.length === 0
      ? []
      : [
          "The guests start without the changes made since their last sync. " +
            `Those changes stay on ${node}, and tailmox saves them when it returns.`,
          `!! If ${node} is unreachable but still running, these guests run on two nodes at once until it reconnects. ` +
            `tailmox then stops them on ${node}.`,
          ...lanFallbackWarnings(
            side.quorate ? [] : seen.facts.members.filter(({ name }) => !side.names.includes(name)),
          ),
        ];
  const plan = { command: options.command, title: `Plan: fail over the guests of ${node}`, steps, losses };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await applyFailover(here, steps, ui.progress);
  return { outcome: "taken over", ...result };
}

/** Once the steps have begun, no error ends with the exit status of a refusal. */
export async function applyFailover(
  here: Host,
  steps: readonly Step[],
  progress: Pick<Progress, "step" | "note">,
): Promise<void> {
  try {
    await applySteps(here, steps, progress);
  } catch (error) {
    throw afterChanges(error, "E_TAKEOVER");
  }
}

/** Throws E_NODE_ALIVE where it is this host that is cut off. */
async function lookAtSides(here: Host, node: string, { progress }: Ui) {
  const phase = progress.phase("Cluster", "checking all nodes");
  // A member that is only slow must not be taken for one that is off.
  const seen = await inspectCluster(here, { withinMs: 45_000 });
  const [side, ...others] = seen ? await readSides(seen) : [];
  if (!seen || !side || side.votes === 0) {
    throw new UserError("E_TAKEOVER", `corosync is not running on ${here.name}`, {
      likely: "it has stopped, or the node is still booting",
      fix: `on ${here.name}: tailmox doctor --fix`,
    });
  }
  const deciding = others.find(({ quorate }) => quorate);
  if (deciding) {
    throw new UserError(
      "E_NODE_ALIVE",
      `the cluster has quorum on ${sideName(deciding)}, without ${here.name}`,
      {
        likely: "this node is the one that is cut off, or the network is partitioned",
        fix: "run the failover on a node that has quorum; tailmox doctor shows the state of each node",
      },
    );
  }
  const state = side.names.includes(node) ? "online" : "offline";
  phase[side.quorate ? "ok" : "warn"](
    `"${seen.facts.name}" has ${side.quorate ? "quorum" : "no quorum"}; ${node} is ${state}`,
  );
  return { seen, side };
}

/** A guest that runs twice on copies loses nothing. On a shared disk it destroys it, so somebody has to have looked. */
async function makeSureItIsOff(
  here: Host,
  { facts }: Inspection,
  side: Side,
  { placed }: Found,
  options: FailoverOptions,
  ui: Ui,
): Promise<void> {
  const phase = ui.progress.phase("Failed node", `checking whether ${options.node} is still running`);
  const missing = (await probeMissingNodes(here, facts, side)).filter(
    ({ name }) => name === options.node || !side.quorate,
  );
  phase.warn(missing.map(formatAbsence).join("; "));
  const shared = placed.filter(({ guest }) => guest.disks.some(({ isShared }) => isShared));
  ui.progress.note(
    ...shared.map(
      ({ guest }) =>
        `!! ${guest.title} uses shared storage: running it on two nodes at once would destroy its disk`,
    ),
  );
  if (!options.acceptRisks.includes("alive")) assertNotShutOut(facts);
  if (options.dryRun) return;
  if (side.quorate && shared.length === 0) assertSilent(missing, options.acceptRisks);
  else await assertOff(side, missing, options, ui, options.command);
}

function assertOther(cluster: ClusterConfig, node: string): void {
  addressOf(cluster, node);
  if (node !== cluster.here.name) return;
  throw new UserError("E_OWN_NODE", `${node} is the node that you are logged in to`, {
    likely: "NODE must be the failed node, and the command must run on one of the remaining nodes",
    fix: `run it on another node. To move the guests off a working node: tailmox migrate --all --from ${node} NODE`,
  });
}

function isThere(node: string, here: string): UserError {
  return new UserError("E_NODE_ALIVE", `${node} has not failed: corosync still sees it`, {
    likely: "it is back online, or it failed less than a minute ago",
    fix: `try again in a minute. To move the guests off a working node: tailmox migrate --all --from ${node} ${here}`,
  });
}
