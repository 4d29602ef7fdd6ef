import { UserError } from "../errors.ts";
import { putSections } from "../pve/files/section-file.ts";
import {
  ALIASES_FILE,
  type Alias,
  aliasesIn,
  formatAlias,
  type Storage,
} from "../pve/files/thin-storages.ts";
import { editPveFile } from "../pve/files/write.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { describeClash, type Namesake, namesakesOf, wantedAliases } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { guestOfDisk } from "../storage-tools/volume-names.ts";

/**
 * Records under which IDs the target keeps the guest's volumes. It precedes each sync, because the owner may have added or
 * moved a disk. `chosen` is for `wantedAliases`. Throws E_COPY_STORAGE or E_PVE_WRITE.
 */
export async function recordAliases(
  config: ClusterConfig,
  guest: GuestSetup,
  target: string,
  chosen?: ReadonlyMap<string, Storage>,
): Promise<void> {
  const { storages } = config;
  // It would take the place of the disk whose ID it has.
  const [namesake] = namesakesOf(storages, guest);
  if (namesake) throw clashError(config, guest, namesake, target);
  const what = `record the storages of guest ${guest.id} on ${target}`;
  await writeAliases(config, what, wantedAliases(storages, guest, target, chosen));
}

/** Writes those that differ from the known ones, all at once. Throws E_PVE_WRITE. */
export async function writeAliases(
  { here, storages }: ClusterConfig,
  what: string,
  aliases: readonly Alias[],
): Promise<void> {
  const known = new Map(aliasesIn(storages).map((one) => [one.lv, one]));
  const changed = aliases.filter((alias) => !Bun.deepEquals(known.get(alias.lv), alias));
  if (changed.length > 0)
    await editPveFile(here, ALIASES_FILE, what, (text = "") => putSections(text, changed.map(formatAlias)));
}

export function clashError(
  { storages }: ClusterConfig,
  guest: GuestSetup,
  namesake: Namesake,
  node: string,
  likely = `${namesake.slot} was created under the volume ID that ${namesake.first.slot} has on another node`,
): UserError {
  const { why, fix } = describeClash(storages, guest, namesake, node);
  return new UserError("E_COPY_STORAGE", `in ${guest.title}, ${why}`, { likely, fix });
}

/** Gives the volumes of a guest that gets another VMID the storages that they have had. Throws E_PVE_WRITE. */
export async function copyAliases(config: ClusterConfig, from: string, to: string): Promise<void> {
  const renumbered = (lv: string) => lv.replace(`-${from}-`, `-${to}-`);
  const copies = aliasesIn(config.storages)
    .filter(({ lv }) => from !== to && guestOfDisk(lv) === from)
    .map((one) => ({ ...one, lv: renumbered(one.lv), original: one.original && renumbered(one.original) }));
  await writeAliases(config, `record the storages of guest ${to}`, copies);
}
