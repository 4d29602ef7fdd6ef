/** Says of a directory without a mirror whether one is on its way, or else how to get one. */

import { listed } from "../../format.ts";
import { mirrorAdvice } from "../../replica-plan/wording.ts";
import { REPLICATE_DIRECTORIES } from "../../state/settings/keys.ts";
import type { Adjustment } from "../assessment.ts";
import { type DirectorySource, sourcesOf } from "../directories.ts";
import { needsMirror } from "../needs-mirror.ts";
import type { Context } from "./context.ts";

/** Takes an adjustment that has its items. */
export function withFirstMirrors(context: Context, adjustment: Adjustment): Adjustment {
  const { cluster, guest, node, settings } = context;
  const { key, items = [], code, fix } = adjustment;
  if (context.isPlanned || code === "not-synced" || items.length === 0) return adjustment;
  const wanted = sourcesOf(cluster, guest.home, settings).filter(
    (one) =>
      one.key === key && items.some(({ id }) => id === one.id) && needsMirror(cluster, guest, one, node.name),
  );
  const [first] = wanted;
  if (!first) return adjustment;
  const awaited = wanted.filter((one) => isOnItsWay(context, one));
  const isAwaited = (id: string) => awaited.some((one) => one.id === id);
  if (items.every(({ id, isChosen }) => isChosen || isAwaited(id)))
    return {
      ...adjustment,
      awaitsMirror: true,
      why: `the first mirror of ${listed(new Set(awaited.map(({ path }) => path)))} has not reached ${node.name} yet`,
      fix: "wait for it. If it cannot be made, tailmox doctor says why",
      items: items.map((item) => (item.isChosen ? item : { ...item, isAwaited: true })),
    };
  const advice = mirrorAdvice((wanted.find((one) => !awaited.includes(one)) ?? first).path);
  // The plan of the replica has given that advice for a bind mount.
  return code === "bind-mount" ? adjustment : { ...adjustment, fix: `${advice}. Or, ${fix}` };
}

/** A directory is on record from its first pass on, and a guest with several replicas has its mirrors on only one node. */
function isOnItsWay({ cluster, guest, node }: Context, { path }: DirectorySource): boolean {
  const records = cluster.mirrors.filter((one) => one.node === guest.home && one.path === path);
  const isDue = records.some(({ target, obstacle, last }) => target === node.name && !obstacle && !last);
  return cluster.settings.peek(REPLICATE_DIRECTORIES) === true && (isDue || records.length === 0);
}
