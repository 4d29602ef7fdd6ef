import { listed } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { usableState } from "../../host/state-file.ts";
import { MIRRORS_STATE, type Mirror } from "../../state/records/mirrors.ts";

/** What becomes of the mirrors of directories when a node goes. No volume is deleted, because guests may run on its clones. */
export async function mirrorsLostWith(here: Reader, node: string): Promise<string[]> {
  const own = (await readUsableMirrors(here)).filter(
    (one) => one.pool !== undefined && [one.node, one.target].includes(node),
  );
  return [...Map.groupBy(own, ({ target }) => target)].map(([target, some]) => {
    const paths = listed(new Set(some.map(({ path }) => path)));
    const stay = `and guests that run on them keep working. To see how to delete them, run there: tailmox doctor --space`;
    return target === node
      ? `!! The cluster loses the mirrors of ${paths} with their restore points, and makes new ones only if it has another node for them. The old ones stay on ${node}, ${stay}`
      : `The mirrors of ${paths} are no longer updated. They stay on ${target}, ${stay}`;
  });
}

/** A damaged file must not keep a node in the cluster. */
export async function readUsableMirrors(here: Reader): Promise<Mirror[]> {
  return usableState(MIRRORS_STATE, await here.text(MIRRORS_STATE.path))?.mirrors ?? [];
}
