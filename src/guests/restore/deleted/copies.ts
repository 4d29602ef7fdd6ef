/** The guests' configurations that src/pve/zfs/protect.sh keeps on each node. Only that script writes them. */

import type { Host, Reader } from "../../../host/host.ts";

export const GUEST_COPIES = "/var/lib/tailmox/guests";

interface Copies {
  /** The path of the latest configuration that the script has seen. */
  readonly latest: string | undefined;
  /** The paths of the configurations of guests that may have been deleted, oldest first. */
  readonly former: readonly string[];
}

/** Lists a node's copies by VMID. */
export async function listCopies(node: Reader): Promise<ReadonlyMap<string, Copies>> {
  const names = (await node.list(GUEST_COPIES)).filter((name) =>
    /^\d{1,9}\.(?:conf|\d+\.former)$/.test(name),
  );
  const byGuest = Map.groupBy(names, (name) => name.split(".")[0] ?? "");
  return new Map(
    [...byGuest].map(([guest, own]) => {
      const paths = own.map((name) => `${GUEST_COPIES}/${name}`);
      const former = paths.filter((path) => path.endsWith(".former"));
      return [guest, { latest: paths.find((path) => path.endsWith(".conf")), former }];
    }),
  );
}

export function dropCopy(node: Host, path: string): Promise<void> {
  return node.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
}
