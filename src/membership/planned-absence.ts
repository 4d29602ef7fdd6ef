import type { Cluster } from "../cluster/cluster.ts";
import { resolveNode } from "../cluster/names.ts";
import { catchUpFix, STAYS_BEHIND } from "../cluster/planned-absence.ts";
import { findNodeOrSite } from "../cluster/sites/arguments.ts";
import { planAcceptance, readEntries, storeLocation } from "../cluster/sites/moved.ts";
import { currentVoters, fencingWarnings, formatVoters, votesOfVoters } from "../cluster/votes.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { isTailnetAddress } from "../ip.ts";
import { HA_RESOURCES, hasHaResources } from "../pve/ha/resources.ts";
import { findNode } from "../pve/membership.ts";
import type { ClusterNode, ClusterStatus } from "../pve/types.ts";
import { onlineNode } from "../quorum/splits/online.ts";
import { PLANNED_ABSENCE_FILE, PLANNED_ABSENCE_STATE } from "../state/records/planned-absence.ts";
import { fetchesAtBoot } from "./steps/corosync-drop-in.ts";
import { planSmallMessages } from "./steps/message-size.ts";

interface PlannedAbsenceOptions extends Consent {
  /** Nodes or sites. */
  readonly nodes: readonly string[];
  /** Removes their marks instead. */
  readonly undo: boolean;
}

/** The `result` of `tailmox away --json`. */
export interface PlannedAbsenceResult {
  readonly outcome: "changed" | "nothing to do" | "dry run";
  readonly cluster: string;
  /** All nodes that are marked as away afterwards. */
  readonly spare: readonly string[];
}

/** Records which nodes may be offline. Their absence is then no fault, as long as the others have quorum. */
export async function setPlannedAbsence(
  cluster: Cluster,
  options: PlannedAbsenceOptions,
  ui: Ui,
): Promise<PlannedAbsenceResult> {
  const { undo } = options;
  const status = await cluster.status();
  const resolved = await Promise.all(
    options.nodes.map((node) => resolveNode(cluster.here, node, status.members)),
  );
  const members = new Map(status.members.map(({ name, link0 }) => [name, link0]));
  const meant = await Promise.all(
    resolved.map((word) => findNodeOrSite({ here: cluster.here, members }, word)),
  );
  const named = [...new Set(meant.flatMap(({ nodes }) => nodes))].map((name) => findNode(status, name));
  const state = cluster.state(PLANNED_ABSENCE_STATE);
  const recorded = await state.read();
  const before = status.members.flatMap(({ name, link0 }) => {
    const mark = recorded?.nodes.find((one) => one.link0 === link0);
    return mark ? [{ ...mark, name }] : [];
  });
  const after = await Promise.all(
    status.members.map(async (node) => {
      const mark = before.find(({ name }) => name === node.name);
      if (!named.includes(node)) return mark ?? [];
      if (undo) return [];
      const { name, link0 } = node;
      return {
        name,
        link0,
        catchesUp: (await catchesUpAtBoot(cluster, node)) ?? mark?.catchesUp ?? false,
      };
    }),
  ).then((all) => all.flat());
  const result = { cluster: status.name, spare: after.map(({ name }) => name) };
  for (const { name } of after.filter(({ catchesUp }) => !catchesUp)) {
    ui.progress.note(
      `!! Joins, tune and remove will be refused while ${name} is offline: ${STAYS_BEHIND}. Fix: ${catchUpFix(name)}`,
    );
  }
  const locations = undo ? await planLocations(cluster, named, before) : [];
  const isMarked = Bun.deepEquals(after, before);
  if (isMarked && locations.length === 0) return { outcome: "nothing to do", ...result };
  const names = named.map(({ name }) => name).join(" and ");
  const isAway = (name: string) => result.spare.includes(name);
  // A QDevice goes offline with its site.
  const sites = status.qdevice ? (await cluster.sites()).all : [];
  const withQdevice = sites.find(({ hasQdevice, nodes }) => hasQdevice && nodes.every(isAway));
  const isSiteOff = withQdevice !== undefined && meant.some(({ site }) => site === withQdevice.name);
  const voters = currentVoters(status).map((voter) => ({
    ...voter,
    online: voter.online && !(members.has(voter.name) ? isAway(voter.name) : isSiteOff),
  }));
  if (withQdevice) {
    ui.progress.note(
      `!! The QDevice is at site ${withQdevice.name} too. The votes below assume that it ${isSiteOff ? "goes offline with the site" : "stays online"}.`,
    );
  }
  const { present, quorum } = votesOfVoters(voters);
  const usesHa = !undo && hasHaResources(await cluster.here.text(HA_RESOURCES));
  const title = undo
    ? `expect ${names} to be online again, and raise an alert otherwise`
    : `mark ${names} as away: being offline raises no alert and is not reported as a problem, and neither is a return at another location`;
  const first = undo ? [] : await planForReturn(cluster, status);
  const plan = {
    command: `${undo ? "back" : "away"} ${options.nodes.join(" ")}`,
    title: `Plan for "${status.name}"`,
    steps: [...first, ...locations, ...(isMarked ? [] : [{ title }])],
    forecast:
      after.length === 0
        ? undefined
        : `Votes while all nodes marked as away are offline: ${formatVoters(voters)}.`,
    losses:
      present < quorum
        ? [
            "The cluster then has no quorum and /etc/pve is read-only, which still raises an alert.",
            ...(usesHa ? [FENCED] : []),
          ]
        : fencingWarnings(usesHa, voters),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  if (first.length > 0) await applySteps(cluster.here, first, ui.progress);
  for (const { node, entry } of locations) await storeLocation(cluster.here, node, entry);
  const back = `tailmox ${undo ? "away" : "back"} ${named.map(({ name }) => name).join(" ")}`;
  await state.update({ what: `write ${PLANNED_ABSENCE_FILE}`, undo: back }, (current) => {
    // Another run may have changed the marks of other nodes since the plan was made.
    const nodes = status.members.flatMap((node) => {
      const marks = named.includes(node) ? after : (current?.nodes ?? []);
      const mark = marks.find(({ link0 }) => link0 === node.link0);
      return mark ? [{ ...mark, name: node.name }] : [];
    });
    return nodes.length > 0 ? { nodes } : undefined;
  });
  return { outcome: "changed", ...result };
}

/** A node may return behind another router. corosync is restarted only while no vote is missing. */
async function planForReturn(cluster: Cluster, status: ClusterStatus): Promise<Step[]> {
  if (status.presentVotes < status.expectedVotes) return [];
  if (!status.members.every(({ link0 }) => isTailnetAddress(link0))) return [];
  const reach = async ({ name, link0 }: ClusterNode) => {
    const reached = await cluster.tryNode({ name, address: link0 });
    return reached.kind === "host" ? reached.host : reached.kind;
  };
  return planSmallMessages(status, cluster.here, reach, (work, onProgress) =>
    cluster.withLock("is restarting corosync", work, { onProgress }),
  );
}

/** `back` also accepts where these nodes are, so that they get data there (src/cluster/sites/moved.ts). */
async function planLocations(
  cluster: Cluster,
  named: readonly ClusterNode[],
  marked: readonly { readonly name: string }[],
) {
  const entries = (await readEntries(cluster.here)).filter(({ node }) =>
    named.some(({ name }) => name === node),
  );
  const steps = entries.map(async (stored) => {
    const { node } = stored;
    const host = await onlineNode(cluster, node);
    const move = await planAcceptance(cluster.here, stored, host);
    if (move)
      return [
        {
          node,
          entry: move.entry,
          title: `accept the new location of ${node}, and send it data again`,
          why: move.evidence,
        },
      ];
    const mayBeMoving = !host && marked.some(({ name }) => name === node);
    return mayBeMoving
      ? [{ node, entry: undefined, title: `accept the location at which ${node} returns` }]
      : [];
  });
  return (await Promise.all(steps)).flatMap((some) => [...some]);
}

const FENCED =
  "!! HA is in use: about a minute after quorum is lost, it fences (reboots) the remaining nodes that run HA resources.";

/** Whether the node fetches the newest corosync.conf at boot, or undefined if it is unreachable. */
async function catchesUpAtBoot(
  cluster: Cluster,
  { name, link0, online }: ClusterNode,
): Promise<boolean | undefined> {
  if (!online) return undefined;
  const reached = await cluster.tryNode({ name, address: link0 });
  return reached.kind === "host" ? fetchesAtBoot(reached.host) : undefined;
}
