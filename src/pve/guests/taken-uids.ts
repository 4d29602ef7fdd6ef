/** Keeps each uid (uid.ts) with one guest of the cluster. */

import type { Host, Reader } from "../../host/host.ts";
import { mapPerNode } from "../../host/limit.ts";
import { readGuestNumbers, readPveFile } from "../files/pve-files.ts";
import { editPveFile } from "../files/write.ts";
import { type GuestConfig, parseGuestConfig } from "./config.ts";
import { configPath, type GuestId } from "./guest.ts";
import { uidOf, withMeta, withoutUid } from "./uid.ts";

/** The uids of the cluster's guests, without those that `isOwn` accepts. */
export async function readTakenUids(
  node: Reader,
  isOwn: (id: string, home: string) => boolean,
): Promise<Set<string>> {
  const others = [...(await readGuestNumbers(node))].filter(([id, home]) => !isOwn(id, home));
  const uids = await mapPerNode(others, async ([id, home]) => {
    const read = (tool: GuestId["tool"]) => node.text(configPath({ id, tool }, home));
    return uidOf(parseGuestConfig((await read("qm")) ?? (await read("pct")) ?? "")) ?? [];
  });
  return new Set(uids.flat());
}

/** Whether a guest other than `id` has the uid of this configuration, as after a backup was restored under a new VMID. */
export async function isUidTaken(
  node: Reader,
  id: string,
  config: Pick<GuestConfig, "settings">,
): Promise<boolean> {
  const uid = uidOf(config);
  return uid !== undefined && (await readTakenUids(node, (other) => other === id)).has(uid);
}

/** Gives a guest of `node` the uid that it had in `former`, unless it had none or another guest has adopted it since. */
export async function putBackUid(
  node: Host,
  guest: GuestId,
  former: Pick<GuestConfig, "settings">,
): Promise<void> {
  if (uidOf(former) === undefined) return;
  const path = configPath(guest, node.name);
  const present = parseGuestConfig((await readPveFile(node, path)) ?? "");
  if (uidOf(present) === uidOf(former) || (await isUidTaken(node, guest.id, former))) return;
  const update = (text: string | undefined) => text && withMeta(text, former.settings.get("meta"));
  await editPveFile(node, path, `put back the uid of guest ${guest.id}`, update);
}

/** A guest that arrives with the uid of another one is a copy of it. */
export function withoutTakenUid(text: string, taken: ReadonlySet<string>): string {
  return taken.has(uidOf(parseGuestConfig(text)) ?? "") ? withoutUid(text) : text;
}
