/** Switches on the mirrors of the guests' directories. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { nodesWithThin, nodesWithZfs } from "../cluster/storages/kinds.ts";
import { directoriesPart, findWanted } from "../directories/index.ts";
import { listed } from "../format.ts";
import { briefOf, linesOf } from "../host/plan.ts";
import { applySteps } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { settingSteps } from "../parts/steps.ts";
import { contains, sourcesOf } from "../placement/directories.ts";
import { needsMirror } from "../placement/needs-mirror.ts";
import { AUTO_REPLICATE, BACKUP_COPIES, REPLICATE_DIRECTORIES } from "../state/settings/keys.ts";
import { replicationStage } from "./replication.ts";
import { atOneSite, type Facts, type Setup, type Stage, type StageState } from "./stage.ts";

export const directoriesStage: Stage = {
  id: "directories",
  title: "Directories",
  offer: "mirror bind mounts to another site",
  outcome: () => "mirror bind mounts and other directories to another site every hour",
  covers: ["store-settings"],
  async inspect(facts, setup) {
    const isOn = facts.settings.get(REPLICATE_DIRECTORIES);
    if (isOn === undefined) return atOneSite(facts) ?? whileUnset(facts, setup);
    if (!isOn) return { state: "off", detail: "they are not mirrored" };
    const wanted = await wantedIn(setup.cluster, facts);
    const mirrored = wanted.filter((one) =>
      wanted.some((other) => other.last && (other === one || contains(other, one))),
    );
    const detail = `${mirrored.length} of ${wanted.length} mirrored`;
    const lacking = wanted.filter(
      (one) => !mirrored.includes(one) && (one.triedMs === undefined || one.obstacle),
    );
    if (lacking.length === 0)
      return {
        state: "done",
        detail: wanted.length > 0 ? `hourly; ${detail}` : "there is none to mirror yet",
      };
    return lacking.some(({ obstacle }) => obstacle)
      ? { state: "waiting", detail: `${detail}; see tailmox doctor` }
      : { state: "waiting", detail, endsByItself: true };
  },
  async run({ cluster, options, ui }, facts) {
    const changes = [[REPLICATE_DIRECTORIES, "on"]] as const;
    const context = { cluster, node: await cluster.ownName(), settings: facts.settings.with(changes) };
    const wanted = await wantedIn(cluster, facts);
    const later = (await pathsIn(cluster, facts)).filter((path) => !wanted.some((one) => one.path === path));
    const notes = [
      ...((await directoriesPart.preview?.(context, facts.settings)) ?? []),
      ...(later.length > 0
        ? [`To the node that gets the replicas or backups of their guests: ${listed(later)}.`]
        : []),
    ];
    // The consent is for every directory that fits, so it holds when the earlier stages have chosen nodes and taken room.
    const note = { code: "mirrors", subjects: [], lines: linesOf(notes), brief: briefOf(notes) } as const;
    const losses = notes.length > 0 ? [note] : [];
    const steps = await settingSteps(cluster, changes, [directoriesPart.id]);
    if (await agreed({ command: "setup", title: "Plan", steps, losses }, options, ui))
      await applySteps(cluster.here, steps, ui.progress);
  },
};

async function whileUnset(facts: Facts, { cluster, options }: Setup): Promise<StageState> {
  const { settings } = facts;
  const [paths, wanted, config] = await Promise.all([
    pathsIn(cluster, facts),
    wantedIn(cluster, facts),
    cluster.config(),
  ]);
  const pooled = new Set([...nodesWithZfs(config), ...nodesWithThin(config)]);
  if (wanted.length > 0 ? !wanted.some(({ target }) => pooled.has(target)) : pooled.size < 2)
    return { state: "not needed", detail: "mirrors need ZFS or LVM-thin at the other site" };
  const isSkipped = options.skip.includes(replicationStage.id);
  const isDeclined = settings.get(AUTO_REPLICATE) === false && !settings.get(BACKUP_COPIES);
  // A script that does without replication must not begin to send the same guests' files.
  if (isDeclined || (isSkipped && (options.yes || paths.length === 0)))
    return { state: "off", detail: "they are not mirrored without replication" };
  return paths.length > 0
    ? { state: "missing", detail: `no mirror of ${listed(paths)}` }
    : { state: "missing", detail: "a later bind mount would get no mirror", isImplied: true };
}

async function wantedIn(cluster: Cluster, { sites }: Facts) {
  return (await Promise.all([...sites.votes.keys()].map((node) => findWanted(cluster, node)))).flat();
}

/** Unlike `findWanted`, this includes the directories of guests for which replication has yet to choose a node. */
async function pathsIn(cluster: Cluster, { sites, guests }: Facts): Promise<string[]> {
  const facts = await readClusterFacts(cluster.here);
  const paths = (await guests()).flatMap(({ setup: guest }) => {
    const others = [...sites.votes.keys()].filter((node) => node !== guest.home);
    return sourcesOf(facts, guest.home, guest.settings)
      .filter((one) => others.every((node) => needsMirror(facts, guest, one, node)))
      .map(({ path }) => path);
  });
  return [...new Set(paths)];
}
