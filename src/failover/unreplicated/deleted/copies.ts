/** The guests' configurations that src/holds/protect.sh keeps on each node. That script describes their names. */

import { clock } from "../../../host/clock.ts";
import type { Host, Reader } from "../../../host/host.ts";
import { GUEST_COPIES } from "../../../state/records/hold-units.ts";

/** Paths, with the oldest first. */
interface Copies {
  /** The latest configuration that the script has seen, unless the guest was on this node then. */
  readonly latest: string | undefined;
  /** Those of guests on other nodes that may have been deleted or replaced. */
  readonly former: readonly string[];
  /** These are no reason to touch a volume. They only describe one that is saved for another reason. */
  readonly earlier: readonly string[];
}

/** Lists a node's copies by VMID. */
export async function listCopies(node: Reader): Promise<ReadonlyMap<string, Copies>> {
  const names = (await node.list(GUEST_COPIES)).filter((name) =>
    /^\d{1,9}\.(?:conf|\d+\.(?:former|earlier))$/.test(name),
  );
  const byGuest = Map.groupBy(names, (name) => name.split(".")[0] ?? "");
  return new Map(
    [...byGuest].map(([guest, own]) => {
      const paths = (suffix: string) =>
        own.filter((name) => name.endsWith(suffix)).map((name) => `${GUEST_COPIES}/${name}`);
      return [guest, { latest: paths(".conf")[0], former: paths(".former"), earlier: paths(".earlier") }];
    }),
  );
}

/** The paths of all copies that the comparison has to deal with. */
export function retiredIn(copies: ReadonlyMap<string, Copies>): Set<string> {
  return new Set([...copies.values()].flatMap(({ former, earlier }) => [...former, ...earlier]));
}

/** Makes a former configuration of the one that this node knew before it was away. Returns false if it has none. */
export async function addFormer(node: Host, guest: string): Promise<boolean> {
  // The script may turn the latest into an earlier one at any moment, so they are read in this order.
  const latest = await node.text(`${GUEST_COPIES}/${guest}.conf`);
  const [earlier] = (await listCopies(node)).get(guest)?.earlier ?? [];
  const text = earlier === undefined ? latest : await node.text(earlier);
  if (text === undefined) return false;
  const path = `${GUEST_COPIES}/${guest}.${clock.now()}.former`;
  await node.change({ what: `write ${path}`, undo: "nothing" }, (writer) => writer.write(path, text, 0o600));
  return true;
}

export function dropCopy(node: Host, path: string): Promise<void> {
  return node.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
}
