/** Keeps this node's traffic shaping in line with the bandwidth file and with this release. */

import { obstacleOf, reasonOf, throwAll, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import type { StepResult } from "../../host/step.ts";
import { hasFiles } from "../../host/unit.ts";
import type { Part, PartContext, PartPlan, PartStep } from "../../parts/part.ts";
import { attempt, forgetAttempts, readAttempts } from "../../parts/runner.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import type { Problem } from "../../state/problem.ts";
import {
  readShaping,
  readUplinks,
  SHAPER,
  type Shaping,
  updateUplinks,
} from "../../state/records/bandwidth.ts";
import {
  onlyOf,
  readRouter,
  reliableRate,
  type Shape,
  shapeOf,
  type Uplinks,
  withShaping,
  withUnshaped,
} from "../../state/uplinks.ts";
import { isPersistent, shapeNodes, unshape } from "./apply.ts";
import { enterRatesAdvice, sampleLink } from "./sample.ts";
import { parseShaper, SHAPER_SERVICE, SHAPER_WATCH, shaperFor } from "./shaper.ts";

export const shapingPart: Part = { id: "traffic-shaping", title: "traffic shaping", plan };

interface Facts extends PartContext {
  readonly uplinks: Uplinks;
  /** The names of the other nodes. */
  readonly peers: readonly string[];
  /** The text of this node's shaper. */
  readonly installed: string | undefined;
}

const NOTHING: PartPlan = { steps: [] };
const APPLY = "tailmox bandwidth apply";

async function plan(context: PartContext): Promise<PartPlan> {
  const { cluster, node } = context;
  const { here } = cluster;
  const [recorded, installed, nodes] = await Promise.all([
    readUplinks(here),
    here.text(SHAPER),
    readNodeList(here),
  ]);
  if (recorded.toUnshape?.includes(node)) return { steps: [removeStep(here, node)] };
  const names = nodes.map(({ name }) => name);
  const peers = names.filter((name) => name !== node);
  const facts = { ...context, uplinks: onlyOf(names, recorded), peers, installed };
  if (!recorded.isShaping) {
    // Early releases shaped without recording it. Without rates, the shaper is left over from another cluster.
    const isInUse = installed !== undefined && recorded.lines[node] && (await isPersistent(here));
    return isInUse ? { steps: [recordStep(here, recorded)], isBookkeeping: true } : NOTHING;
  }
  const measuring = await planMeasuring(facts);
  if (measuring.steps.length > 0) return measuring;
  const { steps, problems = [] } = await planShaper(facts);
  return { steps, problems: [...(measuring.problems ?? []), ...problems] };
}

async function planMeasuring(facts: Facts): Promise<PartPlan> {
  const { cluster, node, uplinks, peers } = facts;
  if (uplinks.lines[node]) return NOTHING;
  const unknown: string[] = [];
  for (const peer of peers)
    if (reliableRate(node, peer, uplinks) === undefined && (await cluster.isOnline(peer))) unknown.push(peer);
  if (unknown.length === 0) return NOTHING;
  const { isDue, error } = await readAttempts(cluster.here, "measuring");
  const measure = async () => {
    const errors = [];
    for (const peer of unknown) {
      const error = await obstacleOf(() => sampleLink(cluster, node, peer));
      if (error) errors.push(error);
      if (error?.code === "E_BANDWIDTH_RING") break;
    }
    throwAll(errors);
    return "measured";
  };
  const step: PartStep = {
    title: `measure the links between ${node} and ${unknown.join(", ")}, for traffic shaping`,
    do: () => underLock(facts, "measuring", measure),
  };
  return {
    steps: isDue ? [step] : [],
    problems: error === undefined ? [] : [problem(node, "unmeasured", error, enterRatesAdvice(node))],
  };
}

async function planShaper(facts: Facts): Promise<PartPlan> {
  const {
    cluster: { here },
    node,
    uplinks,
    installed,
  } = facts;
  const present = installed === undefined ? undefined : parseShaper(installed);
  const recorded = shapeOf(node, uplinks);
  // A measurement may have seen only the other end's limit, so the owner has to see lower rates in a plan.
  const isHeld = present && recorded && isLower(recorded, present, uplinks);
  const shape = isHeld ? present : (recorded ?? present);
  if (!shape) return NOTHING;
  const problems = isHeld
    ? [problem(node, "outdated", "lower rates have been recorded, but not applied", APPLY)]
    : [];
  const shaper = shaperFor(shape);
  const { count, isDue, error } = await readAttempts(here, "shaping");
  const isCurrent = shaper === installed && (await hasFiles(here, [SHAPER_SERVICE, SHAPER_WATCH]));
  if (isCurrent && count === 0) return { steps: [], problems };
  const [shaping, isEnabled] = await Promise.all([readShaping(here), isPersistent(here)]);
  // The owner has stopped it by hand, as the help of `bandwidth undo` describes. `status` reports that.
  if (installed !== undefined && !isEnabled && count === 0) return NOTHING;
  const obstacle = await obstacleTo(facts, shaping);
  if (obstacle) return { steps: [], problems: [obstacle] };
  if (isCurrent && isEnabled && shaping === "ours")
    return { steps: [forgetStep(here)], isBookkeeping: true, problems };
  if (error !== undefined) problems.push(problem(node, "rolled-back", error, APPLY));
  return { steps: isDue ? [shapeStep(facts, shaper, isEnabled ? installed : undefined)] : [], problems };
}

function isLower(next: Shape, present: Shape, { lines }: Uplinks): boolean {
  const incoming = ({ received }: Shape) => received || Number.POSITIVE_INFINITY;
  return (
    next.total < present.total ||
    incoming(next) < incoming(present) ||
    [...next.members].some(([name, kbit]) => lines[name] && kbit < (present.members.get(name) ?? 0))
  );
}

async function obstacleTo(
  { cluster, node, uplinks, installed }: Facts,
  shaping: Shaping,
): Promise<Problem | undefined> {
  if (shaping === "no tc")
    return problem(
      node,
      "blocked",
      "the tc command is missing",
      `on ${node}: apt-get install --reinstall iproute2`,
    );
  if (typeof shaping === "object") {
    const why = `tailscale0 has a qdisc that tailmox did not set (${shaping.foreign})`;
    return problem(node, "blocked", why, `to replace it: ${APPLY} --accept-risk qdisc`);
  }
  const line = uplinks.lines[node];
  if (installed !== undefined || !line || line.router === (await readRouter(cluster.here))) return undefined;
  const fix = `tailmox bandwidth measure ${node}, then ${APPLY}`;
  return problem(node, "blocked", "its rates were recorded behind another router", fix);
}

/** `previous` is the shaper to return to if the new one is rolled back. */
function shapeStep(facts: Facts, shaper: string, previous: string | undefined): PartStep {
  const node = { host: (facts.unguarded ?? facts.cluster).here };
  return {
    title: `${previous === undefined ? "start" : "update"} traffic shaping`,
    do: (_, update) =>
      underLock(facts, "shaping", async () => {
        const display = { step: () => ({ update, ok: update, warn: update }) };
        const [warning] = await shapeNodes([{ node, shaper }], display).catch(async (error: unknown) => {
          if (previous !== undefined) await shapeNodes([{ node, shaper: previous }], display);
          throw error;
        });
        return warning === undefined ? "corosync has priority" : { warning };
      }),
  };
}

/** One node at a time measures or changes its shaping. A failure is only a warning, because the next plan reports it. */
async function underLock(
  facts: Facts,
  work: "measuring" | "shaping",
  run: () => Promise<StepResult>,
): Promise<StepResult> {
  const cluster = facts.unguarded ?? facts.cluster;
  const { here } = cluster;
  const ifStillOn = async () =>
    (await readUplinks(here)).isShaping ? attempt(here, work, run) : "turned off meanwhile";
  try {
    return await cluster.withLock("is changing the traffic shaping", ifStillOn, { waitMs: 45_000 });
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    return { warning: reasonOf(error) };
  }
}

function removeStep(here: Host, node: string): PartStep {
  return {
    title: `remove traffic shaping from ${node}, because it has been turned off`,
    do: async () => {
      await unshape(here);
      await updateUplinks(here, (known) => withUnshaped(known, [node]));
    },
  };
}

/** A command that has changed the file since the plan knows better. */
function recordStep(here: Host, seen: Uplinks): PartStep {
  return {
    title: "record that traffic shaping is on",
    do: () =>
      updateUplinks(here, (known) => (Bun.deepEquals(known, seen) ? withShaping(known, true) : known)),
  };
}

function forgetStep(here: Host): PartStep {
  return { title: "record that traffic shaping works again", do: () => forgetAttempts(here, "shaping") };
}

function problem(node: string, kind: string, reason: string, fix: string): Problem {
  return {
    id: `shaping-${kind}`,
    level: "advice",
    members: [node],
    what: `traffic shaping on ${node} is missing or out of date: ${reason}`,
    why: "A backup from that node can slow down every change to /etc/pve.",
    fix,
  };
}
