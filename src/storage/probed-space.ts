/** Tells a protection plan how much room the nodes' pools have, from what their probes have listed. */

import type { Section } from "../pve/files/section-file.ts";
import { isThinStorage } from "../pve/files/thin-storages.ts";
import { zfsPoolOf } from "../pve/guests/storage.ts";
import type { Room } from "../replica-plan/types.ts";
import { roomFor } from "../space/decide.ts";
import type { StorageFacts } from "../storage-tools/probes.ts";
import { guestOfDisk, isThin } from "../storage-tools/volume-names.ts";
import { thinFactsOf } from "./probed.ts";
import { dataBytes, freeIn } from "./thin/thin-space.ts";

export function roomOf(
  storages: readonly Section[],
  nodes: readonly (StorageFacts & { readonly name: string })[],
): Room {
  const factsOf = (node: string) => nodes.find(({ name }) => name === node);
  const thinOf = (node: string) => {
    const facts = factsOf(node);
    return facts && thinFactsOf(storages, facts);
  };
  return {
    freeIn(node, storage, purpose) {
      if (isThinStorage(storage)) {
        const thin = thinOf(node);
        return thin && freeIn(thin, storage, purpose);
      }
      const space = factsOf(node)?.space?.get(zfsPoolOf(storage) ?? "");
      return space && Math.max(0, roomFor(space, purpose));
    },
    toSend(dataset, home, target) {
      const [source, there] = [thinOf(home), thinOf(target)];
      if (!isThin(dataset) || !source?.node.volumes.has(dataset) || !there) return undefined;
      // What the target has from an earlier sync need not be sent again, but only that sync can tell how much it is.
      const disk = `-${guestOfDisk(dataset)}-disk-`;
      return [...there.node.volumes.keys()].some((name) => name.includes(disk))
        ? undefined
        : dataBytes(source.node, dataset);
    },
  };
}
