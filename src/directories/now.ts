/** `tailmox replicate --now` also has the service make a pass over the guests' directories, and waits for it. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { quote, unreached } from "../host/ssh.ts";
import type { Step } from "../host/step.ts";
import { isUnitBusy } from "../host/unit.ts";
import { applyOn, shortfallsOf } from "../parts/steps.ts";
import type { ReplicaId } from "../pve/replication/jobs.ts";
import {
  hasLostFiles,
  isSameMirror,
  MIRRORS_STATE,
  MIRRORS_UNIT,
  type Mirror,
} from "../state/records/mirrors.ts";
import { REPLICATE_DIRECTORIES } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";
import { outerOf } from "./due.ts";
import { directoriesPart, fixFor } from "./part.ts";
import { findWanted, updateMirror } from "./wanted.ts";

/** One step for each mirror with which these replicas would start. */
export async function mirrorSteps(cluster: Cluster, replicas: readonly ReplicaId[]): Promise<Step[]> {
  if (!(await readSettings(cluster.here)).get(REPLICATE_DIRECTORIES)) return [];
  const { homes } = await cluster.config();
  const nodes = new Set(replicas.flatMap(({ guest }) => homes.get(guest) ?? []));
  const wanted = (await Promise.all([...nodes].map((node) => findWanted(cluster, node)))).flat();
  const own = wanted
    .filter((one) =>
      replicas.some(
        ({ guest, target }) => target === one.target && one.guests.some(({ id }) => id === guest),
      ),
    )
    .map((one) => outerOf(one, wanted) ?? one)
    // A path that has never been a directory may be a file, and one that both nodes have needs no version.
    .filter(({ found, triedMs }) => found !== undefined || triedMs === undefined);
  return [...new Set(own)].map((mirror) => ({
    name: `${mirror.path} to ${mirror.target}`,
    title: `update the mirror of ${mirror.path} on ${mirror.target}`,
    usually: "usually 5-30 s",
    async do() {
      // A pass that is under way answers the request, but has listed the files before it.
      const wasUnderWay = await awaitPass(cluster, mirror);
      if (wasUnderWay) await awaitPass(cluster, mirror);
      return "mirrored";
    },
  }));
}

/** Returns whether a pass had already begun. Throws E_DIRECTORY if the mirror is not up to date afterwards. */
async function awaitPass(cluster: Cluster, mirror: Mirror): Promise<boolean> {
  const { node, path, target } = mirror;
  const failure = (likely: string, fix: string) =>
    new UserError("E_DIRECTORY", `${path} on ${node} was not mirrored to ${target}`, { likely, fix });
  const assertClear = ({ obstacle }: Mirror) => {
    if (obstacle) throw failure(obstacle.reason, fixFor(obstacle, quote(path), node, target));
  };
  const read = async () => {
    const { mirrors = [] } = (await cluster.state(MIRRORS_STATE).read()) ?? {};
    return mirrors.find((one) => isSameMirror(one, mirror));
  };
  for (const name of [node, target])
    if (!(await cluster.isOnline(name))) throw unreached(name, "corosync does not see it");
  const source = await cluster.node(node);
  let wasUnderWay = false;
  await updateMirror(cluster, mirror, (stored) => {
    // A request would accept the loss of the files (`acceptsLoss`), or begin a copy of days outside its time window.
    if (hasLostFiles(stored.obstacle) || !stored.last) assertClear(stored);
    if (!stored.last)
      throw failure(
        "its initial sync is not complete",
        "wait for that; tailmox status shows when it has arrived",
      );
    wasUnderWay = stored.begunMs !== undefined;
    return { isRequested: true };
  });
  const shortfalls: string[] = [];
  for (let starts = 0; ; await clock.sleep(2_000)) {
    const isBusy = await isUnitBusy(source, MIRRORS_UNIT);
    const stored = await read();
    if (!stored) throw failure("its mirror has been removed", "tailmox replicate");
    if (!stored.isRequested) {
      assertClear(stored);
      return wasUnderWay;
    }
    assertNotStopped();
    if (isBusy) continue;
    // The service may have been about to end when the request arrived, so it is started more than once.
    if (++starts > MOST_STARTS)
      throw failure(
        shortfalls.at(-1) ?? "its service ends without a pass",
        `on ${node}: journalctl -u ${MIRRORS_UNIT}`,
      );
    shortfalls.push(...shortfallsOf(node, await applyOn(source, [directoriesPart.id], cluster.here.name)));
  }
}

const MOST_STARTS = 3;
