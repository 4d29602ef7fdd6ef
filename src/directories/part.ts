/** Starts the service that mirrors this node's directories, keeps the mirrors that it has for others, and reports. */

import { isRecent } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { formatGuests, listed, size, utcTime } from "../format.ts";
import { clock } from "../host/clock.ts";
import { detail, type Loss } from "../host/plan.ts";
import { quote } from "../host/ssh.ts";
import { because, routinely } from "../host/unattended.ts";
import type { Part, PartStep } from "../parts/part.ts";
import { backgroundStep, type ScheduledUnit } from "../parts/runner.ts";
import { BEHIND_MS } from "../placement/directories.ts";
import { measureDirectories } from "../replica-plan/measure.ts";
import { shortageOf } from "../space/decide.ts";
import type { Problem } from "../state/problem.ts";
import { MIRRORS_STATE, MIRRORS_UNIT, type MirrorObstacle } from "../state/records/mirrors.ts";
import { REPLICATE_DIRECTORIES, RESTORE_POINTS } from "../state/settings/keys.ts";
import type { Settings } from "../state/settings/settings.ts";
import { deleteVolume, mountVolume } from "../storage/mirrors/volumes.ts";
import { mirrorName, mountPointOf } from "../storage-tools/mirror-names.ts";
import { findTestClones, readUsers } from "./clones.ts";
import { dueAmong, outerOf } from "./due.ts";
import { choosePool, readSpaces } from "./space.ts";
import { readStore } from "./store.ts";
import { spareVersions, surplusVersions } from "./versions.ts";
import { findWanted, type Wanted } from "./wanted.ts";

const UNIT: ScheduledUnit = {
  unit: MIRRORS_UNIT,
  name: "mirrors of directories",
  args: ["copy", "--directories"],
  // A pass that takes longer resumes in the next run. Its listings can be large, so it dies before any guest does.
  properties: ["RuntimeMaxSec=7d", "Nice=10", "IOSchedulingPriority=7", "OOMScoreAdjust=1000"],
};

export const directoriesPart: Part = {
  id: "directories",
  title: "the mirrors of directories",
  settings: [REPLICATE_DIRECTORIES],
  units: [MIRRORS_UNIT],
  preview: async ({ cluster, settings }) =>
    settings.peek(REPLICATE_DIRECTORIES)
      ? previewMirrors(cluster)
      : ["The mirrors stay, but are no longer updated. To delete one: tailmox replicate --remove DIRECTORY"],
  async plan({ cluster, node, settings }) {
    const mirrors = (await cluster.state(MIRRORS_STATE).read())?.mirrors ?? [];
    const isTarget = mirrors.some(({ target, pool }) => target === node && pool !== undefined);
    const steps = isTarget ? await upkeepSteps(cluster, node, settings) : [];
    const wanted = settings.get(REPLICATE_DIRECTORIES) ? await findWanted(cluster, node) : [];
    const online = await Promise.all(
      dueAmong(wanted, settings, clock.now()).map(({ target }) => cluster.isOnline(target)),
    );
    if (online.includes(true)) steps.push(backgroundStep(UNIT, "start to mirror the guests' directories"));
    const problems = wanted.filter((one) => !outerOf(one, wanted)).flatMap(problemsOf);
    return { steps, problems, isBookkeeping: true };
  },
};

async function upkeepSteps(cluster: Cluster, name: string, settings: Settings): Promise<PartStep[]> {
  const store = await readStore(cluster, await cluster.node(name));
  const { node, volumes } = store;
  const nowMs = clock.now();
  const ids = [...new Set(volumes.map(({ id }) => id))];
  const retention = settings.get(RESTORE_POINTS) ?? "off";
  const surplus = ids.flatMap((id) =>
    surplusVersions(id, volumes, retention, nowMs).map((version) => store.get({ id, version })),
  );
  const spare = ids.flatMap((id) =>
    spareVersions(id, volumes, nowMs).map((version) => store.get({ id, version })),
  );
  const isShort = async (pool: string) => {
    const space = (await readSpaces(store)).get(pool);
    return space !== undefined && shortageOf(space, { purpose: "history" }) !== undefined;
  };
  const steps: PartStep[] = [...surplus, ...(await findTestClones(cluster, store))].map((volume) => ({
    title: `delete ${mirrorName(volume)}`,
    do: () =>
      routinely(volume.use ? "its test has ended" : "the retention no longer keeps it", () =>
        deleteVolume(node, volume),
      ),
  }));
  for (const [pool, own] of Map.groupBy(
    spare.filter((one) => !surplus.includes(one)),
    (one) => one.pool,
  ))
    if (await isShort(pool))
      steps.push({
        title: "delete old versions of directories to make room",
        async do() {
          for (const volume of own.toSorted((a, b) => (a.version?.timeMs ?? 0) - (b.version?.timeMs ?? 0)))
            if (await isShort(pool))
              await because("its pool is filling up", () => deleteVolume(node, volume));
        },
      });
  const live = volumes.filter(({ use }) => use === "live");
  const users = live.length > 0 ? await readUsers(cluster, name) : undefined;
  for (const clone of live.filter((one) => users?.has(mirrorName(one))))
    if ((await node.list(mountPointOf(clone))).length === 0)
      steps.push({
        title: `mount ${mirrorName(clone)} for its guests`,
        do: () => mountVolume(node, clone, "keep"),
      });
  return steps;
}

/** A single pass may fail for a reason that passes. */
const PATIENCE_MS = 3 * 3_600_000;
/** The finding outlasts the longest alert delay. */
const REPORTED_MS = 12 * 3_600_000;

function problemsOf(mirror: Wanted): Problem[] {
  const { node, path, target, guests, obstacle, last, found, begunMs, shrunkMs, saved = [] } = mirror;
  const about = {
    ...({ level: "danger", members: [node], subjects: [`file:${path}`] } as const),
    guests: guests.map(({ id }) => id),
  };
  const problems: Problem[] = [];
  if (shrunkMs !== undefined && isRecent(shrunkMs, clock.now(), REPORTED_MS))
    problems.push({
      ...{ id: "directory-changed", ...about },
      what: `most files in ${path} on ${node} were deleted or rewritten before ${utcTime(shrunkMs)} UTC`,
      why: "If you cannot explain that, it may be ransomware. The version from before is kept for 8 days.",
      fix: `to see the versions: tailmox restore ${quote(path)}`,
    });
  if (saved.length > 0)
    problems.push({
      ...{ id: "directory-saved", ...about, level: "advice" },
      what: `what guests wrote to ${path} during a failover may not have come home, and is in ${listed(saved)} on ${target}`,
      why: "It may exist nowhere else, and takes space in the pool until you delete it.",
      fix: `copy the files that you need, and then delete the rest: ${saved.map((one) => `tailmox replicate --remove ${one}`).join("; ")}`,
    });
  const mayPass = obstacle?.code === "failed" || obstacle?.code === "busy";
  // A path that has never been a directory may be a file, or an optional mount. The guest's verdict names it.
  const isNoDirectory = obstacle?.code === "unmounted" && !found;
  const mayWait = mirror.isRequested || (mayPass && isRecent(obstacle.sinceMs, clock.now(), PATIENCE_MS));
  if (obstacle && !isNoDirectory && !mayWait)
    problems.push({
      ...{ id: "directory-not-mirrored", ...about, dependsOn: [target] },
      what: `${path} on ${node} is not mirrored to ${target}: ${obstacle.reason}`,
      why: last
        ? `A failover would start ${formatGuests(about.guests)} with its files of ${utcTime(last.checkedMs)} UTC.`
        : `A failover would start ${formatGuests(about.guests)} without its files${found ? ` (${size(found.bytes)})` : ""}.`,
      fix: fixFor(obstacle, quote(path), node, target),
    });
  else if (last && begunMs !== undefined && clock.now() - begunMs > BEHIND_MS)
    problems.push({
      ...{ id: "directory-not-mirrored", ...about, dependsOn: [target] },
      what: `the update of the mirror of ${path} on ${target} has not ended since ${utcTime(begunMs)} UTC`,
      why: `A failover would start ${formatGuests(about.guests)} with its files of ${utcTime(last.checkedMs)} UTC.`,
      fix: `if many files are new, wait for them. Otherwise, on ${node}: journalctl -u ${MIRRORS_UNIT}`,
    });
  return problems;
}

export function fixFor({ code }: MirrorObstacle, path: string, node: string, target: string): string {
  const [retry, leaveOut] = [
    `tailmox replicate ${path}`,
    `To do without it: tailmox replicate --leave-out ${path}`,
  ];
  const fixes: Record<MirrorObstacle["code"], string> = {
    "no-room": `make room on ${target}, and then: ${retry}. ${leaveOut}`,
    unmounted: `mount its disk on ${node}. If you have moved the files on purpose: ${retry}`,
    emptied: `to see its last files: tailmox restore ${path} --mount. If you have emptied it on purpose: ${retry}`,
    unsuitable: `give the guest each file system as a directory of its own. ${leaveOut}`,
    busy: "let the program that writes those files pause for a minute, or move them to the guest's own disk",
    failed: `on ${node}: journalctl -u ${MIRRORS_UNIT}. To try again: ${retry}`,
  };
  return fixes[code];
}

/** Lists the directories with their sizes, and the room for them. */
async function previewMirrors(cluster: Cluster): Promise<Loss[]> {
  const lines = [...(await cluster.config()).members.keys()].map(async (name) => {
    const wanted = await findWanted(cluster, name);
    const node = wanted.length > 0 && (await cluster.isOnline(name)) && (await cluster.node(name));
    const sizes = node
      ? await measureDirectories(
          node,
          wanted.map(({ path }) => path),
        )
      : undefined;
    const routes = [...Map.groupBy(wanted, ({ target }) => target)].map(async ([target, own]) => {
      const store =
        (await cluster.isOnline(target)) && (await readStore(cluster, await cluster.node(target)));
      const pool = store && (await choosePool(cluster, store));
      const paths = listed(own.map(({ path }) => (sizes?.has(path) ? `${path} (${sizes.get(path)})` : path)));
      if (store && !pool) return `!! ${target} has neither ZFS nor LVM-thin, and so cannot keep ${paths}.`;
      const room = pool ? `, whose pool can take ${size(Math.max(0, pool.roomBytes))}` : "";
      return `From ${name} to ${target}${room}: ${paths}.`;
    });
    return Promise.all(routes);
  });
  const all = (await Promise.all(lines)).flat();
  return all.length > 0 ? [...all, RULES] : [];
}

const RULES = detail(
  "The smallest go first, and tailmox status names those that do not fit. A guest that keeps writing to a directory is " +
    "paused for a few seconds each hour. To leave one out: tailmox replicate --leave-out DIRECTORY",
  "A guest that keeps writing to one is paused for a few seconds each hour.",
);
