/** Keeps transfers that run at once from counting on the same free space. Each claims its own in its ticket. */

import type { SpaceNeed } from "../../cluster/storages/space.ts";
import type { Host } from "../../host/host.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { SpaceClaim } from "../../state/records/tickets.ts";
import { freedBy } from "../../storage-tools/lvm/freed.ts";
import { findLv, type LvName, lvPath } from "../../storage-tools/lvm/list.ts";
import { Board } from "../admission/board.ts";
import { isNegligible } from "../admission/decide.ts";
import { partialName } from "./layout.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { hasRoom, makeRoom, planRoom, poolFor, type RoomClaim } from "./thin-space.ts";

/**
 * The claims for a transfer's ticket. `copies` has the whole size of each copy, including what an earlier transfer has
 * brought.
 */
export function claimsFor(there: ThinNode, copies: readonly SpaceNeed[]): SpaceClaim[] {
  const byPool = Map.groupBy(copies, ({ dataset }) => poolFor(there, dataset));
  return [...byPool].flatMap(([pool, own]) => {
    const total = own.reduce((sum, { bytes }) => sum + bytes, 0);
    if (!pool || isNegligible(total, pool.sizeBytes)) return [];
    return own.map(({ dataset, bytes }) => {
      const [name, partial] = [there.lvNameOf(dataset), there.lvNameOf(partialName(dataset))];
      return { vg: pool.vg, pool: pool.name, name, partial, bytes };
    });
  });
}

/** The bytes that the transfers of commands have claimed in a node's pool. It is 0 if the tickets cannot be read. */
export async function claimedByCommands(node: Host, { vg, name }: LvName): Promise<number> {
  const tickets = await Board.open(node)
    .then((board) => board.others({ id: "" }))
    .catch(() => []);
  return tickets
    .flatMap(({ kind, to, claims }) => (kind === "command" && to === node.name ? claims : []))
    .reduce((sum, one) => sum + (one.vg === vg && one.pool === name ? one.bytes : 0), 0);
}

/**
 * Makes room for the needs beside what others have claimed. Returns false, and deletes nothing, if only their claims are
 * in the way. Throws E_COPY_ROOM if the needs do not fit even without them.
 */
export async function makeRoomBeside(
  node: PveNode,
  needs: readonly SpaceNeed[],
  claim: RoomClaim,
  others: readonly SpaceClaim[],
): Promise<boolean> {
  // The pool is read after the claims, so that a transfer that has just ended counts either as a claim or as used
  // space.
  const thin = await readThin(node);
  if (await hasRoom(node, thin, needs, { ...claim, claimed: await stillToArrive(thin, others) })) return true;
  const beside = { ...claim, claimed: await stillToArrive(thin, others, node) };
  const waits = async (one: RoomClaim) =>
    (await planRoom(node, needs, one)).some(({ decision }) => decision.verdict === "wait");
  if (others.length === 0 || !(await waits(beside))) await makeRoom(node, needs, beside);
  else if (await waits(claim)) await makeRoom(node, needs, claim);
  else return false;
  return true;
}

/**
 * The bytes that the claiming transfers have yet to write, by VG/POOL. A compressed stream does not show how much it
 * has written, so this reads the pool's metadata on `node`. Without `node`, the result is an upper limit.
 */
async function stillToArrive(thin: ThinNode, claims: readonly SpaceClaim[], node?: PveNode) {
  const lvs = [...thin.volumes.values()];
  const open = claims.filter((one) => !findLv(lvs, one));
  const left = new Map<string, number>();
  for (const [path, own] of Map.groupBy(open, ({ vg, pool }) => lvPath({ vg, name: pool }))) {
    const { vg = "", pool: name = "" } = own[0] ?? {};
    const sets = own.map(({ partial }) => [findLv(lvs, { vg, name: partial }) ?? []].flat());
    const arrived = node ? await freedBy(node, { vg, name }, sets) : [];
    left.set(
      path,
      own.reduce((sum, { bytes }, index) => sum + Math.max(0, bytes - (arrived[index] ?? 0)), 0),
    );
  }
  return left;
}
