import type { Cluster } from "../cluster/cluster.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { inspectedPrimary } from "../cluster/inspection/votes.ts";
import type { UserError } from "../errors.ts";
import { counted, formatGuests } from "../format.ts";
import type { UpgradeCheckpoint } from "../state/records/upgrade.ts";
import { VERSION } from "../version.ts";
import { planCephWait } from "./ceph.ts";
import type { RiskName } from "./context.ts";
import { restartWarnings } from "./guests.ts";
import { assertHaResponds } from "./ha.ts";
import { quorumRisk } from "./health.ts";
import { planEvacuation } from "./migrations.ts";
import { assertNoPendingNetwork, controlServerRisk } from "./network.ts";
import { findNeededGuests, routerRisks } from "./routers.ts";
import { isKernel, readUpdates, restartsTailscale, type Updates } from "./updates.ts";

/** What the upgrade would do on one node. */
export interface NodePlan extends Updates {
  readonly name: string;
  readonly isDue: boolean;
  /** The text in the plan about what a reboot does to its guests. */
  readonly guests: string;
  readonly moving: readonly string[];
  readonly risks: readonly { readonly name: RiskName; readonly error: UserError }[];
  readonly notes: readonly string[];
}

/** Changes nothing. Throws E_UPGRADE_REFUSED for whatever is known now to make the node's upgrade unsafe. */
export async function planNode(
  cluster: Cluster,
  facts: InspectedCluster,
  name: string,
  move: readonly string[],
): Promise<NodePlan> {
  const host = await cluster.node(name);
  const updates = await readUpdates(host);
  const { packages, unfinished, oldTailmox, reboots, kernels } = updates;
  const isDue =
    packages.length + unfinished.length > 0 ||
    oldTailmox !== undefined ||
    reboots ||
    kernels.trial !== undefined;
  if (!isDue) return { ...updates, name, isDue, guests: "", moving: [], risks: [], notes: [] };

  if (reboots) await Promise.all([assertNoPendingNetwork(host), assertHaResponds(cluster, host)]);
  const running = await cluster.guests.listRunning(host);
  const staying = running.filter(({ id }) => !move.includes(id));
  const [migrations, needed, control, ceph, warnings] = await Promise.all([
    planEvacuation(cluster, host, facts, move, packages),
    reboots ? findNeededGuests(host, facts, staying) : [],
    reboots || restartsTailscale(updates) ? controlServerRisk(host, facts) : undefined,
    reboots ? planCephWait(host) : undefined,
    reboots ? restartWarnings(host, staying) : [],
  ]);
  const risks = [
    ["no-quorum", quorumRisk(facts, name)],
    ["no-control-server", control],
  ] as const;
  const guests = [
    ...migrations.map(
      ({ guest, target, way }) =>
        `; guest ${guest.id} migrates to ${target.name} and back, ${way === "live" ? "live" : "with a restart"}`,
    ),
    ...(staying.length > 0
      ? [`; ${formatGuests(staying.map(({ id }) => id))} will be shut down and started again`]
      : []),
  ];
  return {
    ...updates,
    ...{ name, isDue, guests: guests.join(""), moving: migrations.map(({ guest }) => guest.id) },
    risks: [
      ...risks.flatMap(([risk, error]) => (error ? [{ name: risk, error }] : [])),
      ...(await routerRisks(host, facts, needed)),
    ],
    notes: [
      ...(ceph === undefined ? [] : [`${name} waits until Ceph allows it to stop (${ceph}).`]),
      ...(inspectedPrimary(facts) === name
        ? [`${name} is at the primary site, so the other node is read-only while it restarts.`]
        : []),
      ...kernelNotes(name, updates),
      ...needed.map(
        ({ guest, routes }) =>
          `On ${name}, ${guest.title} keeps running until the node shuts down, so its last changes are not replicated.${routes.length > 0 ? " Everything behind that router is offline during the reboot." : ""}`,
      ),
      ...warnings,
    ],
  };
}

function kernelNotes(name: string, { packages, kernels, reboots }: Updates): string[] {
  const { newer, ownChoice, hasFallback, running } = kernels;
  if (!packages.some(isKernel) && (newer === undefined || !reboots)) return [];
  if (ownChoice !== undefined) return [`${name} keeps the kernel that you have chosen (${ownChoice.what}).`];
  return hasFallback
    ? [`${name} boots its new kernel on trial; ${running} stays the default until the node is back.`]
    : [`!! ${name} cannot fall back to ${running}: that kernel or proxmox-boot-tool is not installed.`];
}

/** Why a node is not up to date even after its upgrade. It is empty if the node is up to date. */
export function remainingUpdates({ heldBack, packages, kernels }: Updates): string[] {
  const { newer, ownChoice } = kernels;
  const missesNewer = (newer !== undefined && newer !== ownChoice?.kernel) || packages.some(isKernel);
  return [
    ...(heldBack.length > 0 ? [`apt keeps back ${heldBack.join(", ")} (see apt-mark showhold)`] : []),
    ...(missesNewer && ownChoice ? [`${ownChoice.what} (to end that: ${ownChoice.undo})`] : []),
  ];
}

/** Names only the packages that matter most to an administrator. The full list is in the output of --json. */
export function formatUpdates({ packages, unfinished, oldTailmox, reboots }: Updates): string {
  const named = packages.filter(({ name, to }) => to !== null && NAMED.includes(name));
  const removed = packages.filter(({ to }) => to === null).map(({ name }) => name);
  const parts = [
    ...(packages.length > 0 ? [counted(packages.length, "package")] : []),
    ...named.map(({ name, from, to }) => `${name} ${from === null ? "" : `${from} to `}${to}`),
    ...(packages.some(isKernel) ? ["a new kernel"] : []),
    ...(removed.length > 0 ? [`removes ${removed.join(", ")}`] : []),
    ...(unfinished.length > 0 ? [`finishes installing ${counted(unfinished.length, "package")}`] : []),
    ...(oldTailmox === undefined ? [] : [`tailmox ${oldTailmox} to ${VERSION}`]),
  ];
  const otherwise = reboots
    ? "activate updates that were installed earlier"
    : "finish the trial of its new kernel";
  return parts.join("; ") || otherwise;
}

const NAMED = ["pve-manager", "corosync", "tailscale", "tailmox"];

export function formatResume({ reboot, moving }: UpgradeCheckpoint): string {
  if (reboot) {
    const guests = [...reboot.running, ...moving];
    const back = `, and bring back ${formatGuests(guests)}, unless you have stopped ${guests.length === 1 ? "it" : "them"} since`;
    return `complete its reboot${guests.length === 0 ? "" : back}`;
  }
  const moved = moving.length === 0 ? "" : `, after migrating ${formatGuests(moving)} to another node`;
  return `finish its updates, and reboot it if necessary${moved}`;
}
