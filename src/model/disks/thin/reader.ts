import { dirname } from "node:path/posix";
import { UserError } from "../../../errors.ts";
import type { Reader } from "../../../host/host.ts";
import { guestOfDisk, isThin, shownName } from "../../../storage/volume-names.ts";
import type { Driver } from "../driver.ts";
import type { ComparableVolume, Scope } from "../volume.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { withFollowedNames } from "./renamed.ts";
import { savedOn } from "./saved.ts";
import { type ThinVolume, volumesIn } from "./volumes.ts";

export const thinVolumes: Pick<Driver, "names" | "read" | "volumesOf" | "listSaved"> = {
  async names(node, pools) {
    const all = [...volumesIn(await readThin(node)).keys()];
    return all.filter((name) => pools.includes(name) || pools.includes(dirname(name)));
  },
  async read(node, names, guests = []) {
    const wanted = new Set([...names, ...names.map(dirname)]);
    const thin = withFollowedNames(await readThin(node), guests);
    return new Map([...volumesIn(thin)].filter(([name]) => wanted.has(name)));
  },
  async volumesOf(node, scope) {
    const all = [...volumesIn(await readScope(node, scope)).values()];
    const own = all.filter(({ name }) => guestOfDisk(name) === scope.guest);
    return new Map(own.map((one) => [one.name, asComparable(one)]));
  },
  async listSaved(nodes, record) {
    const found = nodes.map(async (node) => savedOn(node.name, await readScope(node, record), record));
    return (await Promise.all(found)).flat();
  },
};

/** Throws E_TAKEOVER if the node lacks one of the scope's `pools`, whose volumes would seem to be gone. */
export async function readScope(node: Reader, { pools = [] }: Scope): Promise<ThinNode> {
  const thin = await readThin(node);
  const absent = pools.find((pool) => isThin(pool) && !thin.pools.has(pool));
  if (absent === undefined) return thin;
  throw new UserError(
    "E_TAKEOVER",
    `${node.name} does not have the thin pool of the storage ${shownName(absent)}`,
    {
      likely: "the disk with its volume group is missing",
      fix: `on ${node.name}: pvesm status; lvs`,
    },
  );
}

function asComparable(volume: ThinVolume): ComparableVolume {
  return {
    ...volume,
    isReplicaOf: async ({ syncs }) => syncs.some((name) => volume.syncs.includes(name)),
    // A sync never writes to a disk, and saves a newer replica before it deletes it.
    isAheadOf: () => false,
    hasOwnChanges: async () => volume.wasWritten,
  };
}
