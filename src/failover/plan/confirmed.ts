/** Records what the owner has confirmed, and keeps the service (../finish.ts) within that plan. */

import type { Cluster } from "../../cluster/cluster.ts";
import { readPartitions } from "../../cluster/inspection/partitions.ts";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import {
  type Absence,
  formatAbsence,
  hasAnswered,
  probeMissingNodes,
  showsLife,
} from "../../quorum/splits/absence.ts";
import { readFailovers, updateStarts } from "../../state/records/failover-file.ts";
import { dueStart, type Failover, type StartPlan } from "../../state/records/failovers.ts";
import { findGuests } from "./find.ts";
import type { Allowances, Planned } from "./place.ts";

/** It is recorded among the risks if the owner has confirmed that a node is off although the tailnet listed it as online. */
export const STALE_LISTING = "stale-listing";

export type Confirmations = ReadonlyMap<string, StartPlan>;

/** What the record of each of these guests gets, by VMID. */
export async function confirmationsOf(
  remaining: readonly Reader[],
  placed: readonly Planned[],
  { acceptRisks, changeHardware = false, bridgeMap = new Map() }: Allowances,
): Promise<Confirmations> {
  const targets = remaining.filter(({ name }) => placed.some(({ node }) => node === name));
  const tasks = new Map(
    await Promise.all(targets.map(async (one) => [one.name, await readLastTasks(one)] as const)),
  );
  return new Map(
    placed.map(({ guest, node, changes, restore, point }) => {
      const confirmed = {
        ...{ on: node, changes: changes.map(nameOfChange), restoreTo: restore?.storageId },
        ...{ risks: [...acceptRisks], changeHardware, bridges: [...bridgeMap] },
      };
      const own = tasks.get(node);
      return [guest.id, { confirmed, fromPoint: point?.name, lastTask: own && (own.get(guest.id) ?? "") }];
    }),
  );
}

function nameOfChange({ key, section }: Planned["changes"][number]): string {
  return section === undefined ? key : `${key} of ${section}`;
}

/** Proxmox appends each task to the last of these when it ends (docs/dev/facts/proxmox.md#tasks). */
const ARCHIVE = ["/var/log/pve/tasks/index.1", "/var/log/pve/tasks/index"];

/** The ID of the last task that started or stopped each guest on a node, or undefined if the node does not answer. */
export async function readLastTasks(node: Reader): Promise<Map<string, string> | undefined> {
  const pattern = ":(qm|vz)(start|stop|shutdown|suspend):[0-9]+:.* (OK|WARNINGS.*)$";
  const { exitCode, stdout } = await node.run(["grep", "-E", "-hs", pattern, ...ARCHIVE], {
    timeoutMs: 60_000,
  });
  // The status is 1 without a match, and 2 if one of the files does not exist.
  if (exitCode === null || exitCode > 2) return undefined;
  const tasks = stdout.matchAll(unix(/^UPID:(?:[^:\n]+:){5}(\d+):/gm));
  return new Map([...tasks].map(([task, guest = ""]) => [guest, task]));
}

/** A node that has returned keeps its guests. If it fails again, that is another outage, and needs another decision. */
export async function withdrawConfirmations(cluster: Cluster, returned: string): Promise<void> {
  const own = (await readFailovers(cluster.here)).filter(
    (one) => one.fromNode === returned && dueStart(one)?.confirmed,
  );
  await updateStarts(cluster.here, own, "no longer confirmed", () => ({ confirmed: undefined }));
}

/**
 * Plans these guests again, as the command would. A guest whose plan goes beyond the confirmed one is `refused`, with the
 * reason. One that is in neither list has been reassigned already.
 */
export async function planAgain(
  cluster: Cluster,
  remaining: readonly Reader[],
  records: readonly Failover[],
) {
  const placed: Planned[] = [];
  const refused = new Map<string, string>();
  const byOptions = Map.groupBy(records, (one) =>
    JSON.stringify({ ...dueStart(one)?.confirmed, on: "", changes: [] }),
  );
  let absences: Absence[] | undefined;
  for (const own of byOptions.values()) {
    const confirmed = own[0] && dueStart(own[0])?.confirmed;
    if (!own[0] || !confirmed) continue;
    const { risks, changeHardware, bridges, restoreTo } = confirmed;
    const nodes = [...new Set(own.map(({ fromNode }) => fromNode))];
    const selection = {
      ...{ node: own[0].fromNode, guests: own.map(({ guest }) => guest), all: false, yes: false },
      ...{ acceptRisks: risks, changeHardware, bridgeMap: new Map(bridges), restoreTo },
      targets: new Map(own.map((one) => [one.guest, dueStart(one)?.confirmed?.on ?? ""])),
    };
    const found = await findGuests(cluster, remaining, selection, { nodes, down: nodes });
    for (const { guest, why } of found.left) refused.set(guest.id, why);
    for (const record of own) {
      const planned = found.placed.find(({ guest }) => guest.id === record.guest);
      if (!planned) continue;
      absences ??= await probeOthers(cluster);
      const isAlive = risks.includes(STALE_LISTING) ? hasAnswered : showsLife;
      const absence = absences.find((one) => one.name === record.fromNode && isAlive(one));
      const alive = absence && formatAbsence(absence);
      const why = differenceOf(record, planned) ?? (risks.includes("alive") ? undefined : alive);
      if (why === undefined) placed.push(planned);
      else refused.set(record.guest, why);
    }
  }
  return { placed, refused };
}

function differenceOf(record: Failover, planned: Planned): string | undefined {
  const { backup, copiedMs } = record;
  const confirmed = dueStart(record)?.confirmed;
  if (planned.restore?.backup.volid !== backup || (planned.copiedMs ?? copiedMs) < copiedMs)
    return "it would start from other data than the confirmed plan said";
  const more = planned.changes.map(nameOfChange).filter((name) => !confirmed?.changes.includes(name));
  return more.length > 0
    ? `${more.join(", ")} would have to change, which the confirmed plan did not say`
    : undefined;
}

async function probeOthers(cluster: Cluster): Promise<Absence[]> {
  const inspection = await cluster.inspect({ withinMs: 45_000 });
  const [own, ...others] = inspection ? await readPartitions(inspection) : [];
  if (!inspection || !own?.quorate || others.some(({ quorate }) => quorate)) {
    throw new UserError("E_NODE_ALIVE", `${cluster.here.name} is cut off from the cluster`, {
      likely: "it has lost quorum, or other nodes have one without it",
      fix: "tailmox doctor",
    });
  }
  return probeMissingNodes(cluster.here, inspection.facts, own);
}
