/**
 * Reports the ZFS storages that a join has renamed needlessly, and merges them back. Both names lead to the same
 * datasets, so only references change. The renamed entry is removed last: every reference is valid at any moment, and
 * `doctor` finds an interrupted merge again.
 */

import { findHindrance } from "../activity/read.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { CLUSTER_FILES } from "../cluster/guests/cluster-facts.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { findRenamedStorages, type RenamedStorage } from "../cluster/storages/renamed-storage.ts";
import { reasonOf, UserError } from "../errors.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { editSections, parseSections, putSections, type Section } from "../pve/files/section-file.ts";
import { updatePveFile } from "../pve/files/write.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { configPath, readConfigFiles } from "../pve/guests/guest.ts";
import { runningTasks } from "../pve/guests/qm.ts";
import { extendedTo } from "../pve/guests/storage.ts";
import { renameInBackupDefaults, withStorageIds, withStorageIdsIn } from "../pve/guests/storage-names.ts";
import { ADJUSTMENTS_FILE } from "../state/records/adjustments.ts";
import { FAILOVERS_FILE } from "../state/records/failover-format.ts";
import type { Finding } from "./finding.ts";

/** Call this only if /etc/pve responds. */
export function readRenamedStorages(
  cluster: Cluster,
  { members }: InspectedCluster,
  storages: readonly Section[],
): Promise<Finding[]> {
  const found = findRenamedStorages(storages).filter(({ node }) => members.some(({ name }) => name === node));
  const findings = found.map(async (storage): Promise<Finding> => {
    const { node, renamed, original } = storage;
    const canWrite = members.every(({ name, here, quorum }) => quorum?.quorate || !(here || name === node));
    const obstacles = canWrite
      ? await readObstacles(cluster, storage).catch((error: unknown) => [`correct this: ${reasonOf(error)}`])
      : [`wait until ${node} is online and the cluster has quorum`];
    const repair = {
      title: `merge the storage ${renamed.id} into ${original.id}, and update its guests and backup jobs; no data is copied`,
      usually: "usually 10 s",
      keepsHaArmed: true,
      do: () => cluster.withLock(`is merging the storage ${renamed.id}`, () => merge(cluster, storage)),
    } as const;
    return {
      id: "storage-renamed",
      level: "advice",
      members: [node],
      what: `${node} has the storage ${original.id} under another name, ${renamed.id}`,
      why: `Proxmox replicates only within one storage, so ${node} cannot exchange replicas of these disks with the other nodes.`,
      fix: adviceFor(obstacles),
      ...(obstacles.length === 0 && { repair }),
    };
  });
  return Promise.all(findings);
}

function adviceFor(obstacles: readonly string[]): string {
  return [...obstacles, "tailmox doctor --fix"].join("; then ");
}

/** What the owner has to do before the merge. */
async function readObstacles(cluster: Cluster, storage: RenamedStorage): Promise<string[]> {
  const { node, renamed, original } = storage;
  const failBack = `finish the failback of the guests of ${node} (tailmox failover lists what is left)`;
  const byFile = {
    // On the merged storage a permission applies to every node, which only the owner can allow.
    "/etc/pve/user.cfg": `remove ${renamed.id} from all permissions and pools (Datacenter > Permissions), and add ${original.id} where they may apply to all nodes`,
    "/etc/pve/vzdump.cron": `remove ${renamed.id} from the backup jobs in /etc/pve/vzdump.cron`,
    [ADJUSTMENTS_FILE]: failBack,
    [FAILOVERS_FILE]: failBack,
  };
  const obstacles = new Set<string>();
  for (const [path, advice] of Object.entries(byFile)) {
    const text = (await readPveFile(cluster.here, path)) ?? "";
    if (text.split(/[^\w.-]+/).includes(renamed.id)) obstacles.add(advice);
  }
  const config = await cluster.config();
  for (const { id, tool, home, text } of await readGuestsOn(cluster, storage)) {
    // Like a migration to another storage, the merge rewrites the IDs of the guest's volumes.
    const busy = await findHindrance(config, "migrate", { id, tool, home, ...parseGuestConfig(text) });
    // On another node, the new name would lead to a different dataset.
    if (home !== node) obstacles.add(`return guest ${id} to ${node}, which has its volumes on ${renamed.id}`);
    else if (busy) obstacles.add(`for guest ${id}, because ${busy.why}: ${busy.fix}`);
  }
  return [...obstacles];
}

/** The guests of all nodes that name the renamed storage, even if only in a snapshot. */
async function readGuestsOn(cluster: Cluster, storage: RenamedStorage) {
  const homes = new Set((await cluster.config()).homes.values());
  const guests = [...homes].map(async (home) =>
    (await readConfigFiles(cluster.here, home)).map((guest) => ({ ...guest, home })),
  );
  return (await Promise.all(guests))
    .flat()
    .filter(({ text }) => withStorageIds(text, idsOf(storage)) !== text);
}

function idsOf({ renamed, original }: RenamedStorage) {
  return new Map([[renamed.id, original.id]]);
}

async function merge(cluster: Cluster, storage: RenamedStorage): Promise<string> {
  const { node, renamed, original } = storage;
  const host = await cluster.node(node);
  const ids = idsOf(storage);
  const edit = (path: string, update: (text: string) => string) =>
    host.change(
      {
        what: `merge ${renamed.id} into ${original.id} in ${path}`,
        undo: "see tailmox help upgrade",
      },
      (writer) => updatePveFile(writer, path, (text) => text && update(text)),
    );

  await assertUndisturbed(cluster, storage);
  await edit(CLUSTER_FILES.storages, (text) => {
    // The question may have been open for long, and the merge for another node changes the same entry.
    const now = findRenamedStorages(parseSections(text)).find((one) => one.renamed.id === renamed.id);
    if (!now) throw notMerged(storage, "its settings were changed in the meantime", []);
    return putSections(text, [extendedTo(now.original, node, now.renamed)]);
  });
  for (const guest of await readGuestsOn(cluster, storage))
    await edit(configPath(guest, node), (text) => withStorageIds(text, ids));
  await edit("/etc/pve/jobs.cfg", (text) =>
    putSections(
      text,
      parseSections(text).map((job) => withStorageIdsIn(job, ids)),
    ),
  );
  await renameInBackupDefaults(host, ids);

  await assertUndisturbed(cluster, storage);
  const [late] = await readGuestsOn(cluster, storage);
  if (late) throw notMerged(storage, `guest ${late.id} was changed in the meantime`, []);
  await edit(CLUSTER_FILES.storages, (text) =>
    editSections(text, ({ id }) => (id === renamed.id ? undefined : {})),
  );
  return "merged";
}

/** A task such as a disk move writes the name that it began with into the configuration when it ends. */
async function assertUndisturbed(cluster: Cluster, storage: RenamedStorage): Promise<void> {
  const { node } = storage;
  const tasks = await runningTasks(await cluster.node(node), node);
  const obstacles = [
    ...(await readObstacles(cluster, storage)),
    ...tasks.flatMap(({ type }) =>
      CONSOLE.test(type) ? [] : `wait until the task ${type} on ${node} has ended`,
    ),
  ];
  if (obstacles.length > 0) throw notMerged(storage, "something may still use that name", obstacles);
}

/** tailmox itself may be running in one of these tasks. */
const CONSOLE = /(?:shell|proxy)$/;

function notMerged(
  { renamed, original }: RenamedStorage,
  likely: string,
  obstacles: readonly string[],
): UserError {
  const fix = adviceFor(obstacles);
  return new UserError("E_COPY_STORAGE", `the storage ${renamed.id} is not merged into ${original.id} yet`, {
    likely,
    fix,
  });
}
