/** The versions of mirrors as restore points: listing them, and showing their files. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { UserError } from "../errors.ts";
import { alignColumns, localTime, wrap } from "../format.ts";
import { clock } from "../host/clock.ts";
import { plain } from "../host/log.ts";
import { quote } from "../host/ssh.ts";
import type { Step } from "../host/step.ts";
import { contains, sourcesOf } from "../placement/directories.ts";
import { findSetup } from "../pve/guests/guest.ts";
import { onlineNode } from "../quorum/splits/online.ts";
import type { Mirror } from "../state/records/mirrors.ts";
import { deleteVolume } from "../storage/mirrors/volumes.ts";
import { cloneAt, filesPathOf, type MirrorVersion, versionsOf } from "../storage-tools/mirror-names.ts";
import { parseTime } from "../versions/times.ts";
import { mountClone } from "./clones.ts";
import { readStore, type Store } from "./store.ts";
import { keptUntilMs } from "./versions.ts";

/** A mirror that has the files of a directory. */
export interface History {
  readonly path: string;
  readonly mirror: Mirror;
  /** It is undefined while the mirror's node does not answer. */
  readonly store: Store | undefined;
  /** Oldest first. */
  readonly versions: readonly MirrorVersion[];
}

/** Takes a VMID for all directories of that guest, or a path. */
export async function readHistories(cluster: Cluster, subject: string): Promise<History[]> {
  const facts = await readClusterFacts(cluster.here);
  const placed = facts.mirrors.filter(({ pool }) => pool !== undefined);
  if (placed.length === 0) return [];
  const guest = subject.startsWith("/") ? undefined : await findSetup(await cluster.config(), subject);
  const own = (guest ? sourcesOf(facts, guest.home, guest.settings) : []).flatMap(({ path }) => {
    // After a failover, the guest's history is still that of its directory at home.
    const inside = cloneAt(path);
    const origin = placed.find(({ id }) => id === inside?.clone.id);
    return origin ? { node: origin.node, path: origin.path + inside?.rest } : { node: guest?.home, path };
  });
  const directories = facts.mirrors.filter((one) =>
    guest ? own.some(({ node, path }) => node === one.node && path === one.path) : one.path === subject,
  );
  const stores = new Map<string, Promise<Store | undefined>>();
  const storeOf = (name: string) =>
    stores.getOrInsertComputed(name, () =>
      onlineNode(cluster, name).then((node) => node && readStore(cluster, node)),
    );
  const histories = directories.flatMap((directory) =>
    placed
      .filter((one) => one === directory || contains(one, directory))
      .map(async (mirror) => {
        const store = await storeOf(mirror.target);
        return { path: directory.path, mirror, store, versions: versionsOf(mirror.id, store?.volumes ?? []) };
      }),
  );
  return Promise.all(histories);
}

/** This is part of --json. The times are in seconds since 1970. */
export function historyJson({ path, mirror, store, versions }: History) {
  const points = versions.toReversed().map((version) => {
    const keptMs = keptUntilMs(version, versions) ?? 0;
    return {
      name: version.name,
      taken: Math.floor(version.timeMs / 1000),
      isTorn: version.isTorn,
      keptUntil: keptMs > clock.now() ? Math.floor(keptMs / 1000) : null,
    };
  });
  return { path, node: mirror.node, on: mirror.target, points: store ? points : null };
}

export function formatHistories(histories: readonly History[]): string[] {
  const tables = histories.map(historyJson).flatMap(({ path, node, on, points }) => {
    const title = `The directory ${plain(path)} of ${node}`;
    if (!points)
      return ["", ...wrap(`!! ${title} has its points on ${on}, which does not answer.`, "", "   ")];
    if (points.length === 0) return ["", ...wrap(`${title} has no point on ${on} yet.`, "", "")];
    const rows = points.map(({ name, taken, isTorn, keptUntil }) => [
      name,
      localTime(1000 * taken),
      keptUntil
        ? `from before an unusual change; kept until ${localTime(1000 * keptUntil)}`
        : isTorn
          ? "busy files may be damaged"
          : "",
    ]);
    return [
      "",
      ...wrap(`${title} has these points on ${on}:`, "", ""),
      ...alignColumns(rows).map((row) => row.trimEnd()),
    ];
  });
  const example = histories.find(({ versions }) => versions.length > 0);
  const command = `  tailmox restore ${quote(example?.path ?? "")} ${example?.versions.at(-1)?.name} --mount`;
  return [...tables, ...(example ? ["", "To see the files of one:", command] : [])];
}

/** The newest version that is not later than a time. */
export function versionAt(versions: readonly MirrorVersion[], timeMs: number): MirrorVersion | undefined {
  return versions.findLast((one) => one.timeMs <= timeMs);
}

/** Takes a name, a time, or nothing for the newest version. Throws E_NO_POINT. */
export function chooseVersion(histories: readonly History[], path: string, word = "now"): Shown {
  const untilMs = word === "now" ? Infinity : parseTime(word)?.untilMs;
  const [best] = histories
    .flatMap((history) => {
      const { versions } = history;
      const version =
        untilMs === undefined ? versions.find(({ name }) => name === word) : versionAt(versions, untilMs);
      return version ? { history, version } : [];
    })
    .sort((a, b) => b.version.timeMs - a.version.timeMs);
  if (best) return best;
  throw new UserError("E_NO_POINT", `${path} has no point "${word}"`, {
    likely: "it is older than the oldest point, or the node that has the mirror does not answer",
    fix: `tailmox restore ${quote(path)} --list`,
  });
}

interface Shown {
  readonly history: History;
  readonly version: MirrorVersion;
}

/** The points of these directories that belong to a guest's point of that time. */
export function shownAt(histories: readonly History[], timeMs: number): Shown[] {
  return [...Map.groupBy(histories, ({ path }) => path).values()].flatMap((own) => {
    const found = own.flatMap((history) => {
      const version = versionAt(history.versions, timeMs);
      return version ? { history, version } : [];
    });
    return found.sort((a, b) => b.version.timeMs - a.version.timeMs).slice(0, 1);
  });
}

/** This is part of --json. */
export interface MountedDirectory {
  readonly path: string;
  readonly point: string;
  readonly node: string;
  readonly folder: string;
}

/** The step appends its result to `mounted`. */
export function showStep(cluster: Cluster, { history, version }: Shown, mounted: MountedDirectory[]): Step {
  const { path, mirror } = history;
  const view = { id: mirror.id, version, use: "view" } as const;
  return {
    name: "mount",
    title: `mount ${path} as it was at ${localTime(version.timeMs)} read-only on ${mirror.target}`,
    usually: "usually 5 s",
    async do() {
      await mountClone(cluster, await cluster.node(mirror.target), view, "show");
      const folder = filesPathOf(view) + path.slice(mirror.path.length);
      mounted.push({ path, point: version.name, node: mirror.target, folder });
      return "mounted";
    },
  };
}

export function hideSteps(histories: readonly History[]): Step[] {
  const mirrors = new Map(histories.map((one) => [`${one.mirror.id} ${one.mirror.target}`, one]));
  return [...mirrors.values()].flatMap(({ path, mirror, store }): Step | [] => {
    const views = store?.volumes.filter(({ id, use }) => id === mirror.id && use === "view") ?? [];
    if (!store || views.length === 0) return [];
    return {
      name: "unmount",
      title: `unmount the points of ${path} on ${mirror.target}`,
      usually: "usually 3 s",
      async do() {
        for (const view of views) await deleteVolume(store.node, view);
        return "unmounted";
      },
    };
  });
}
