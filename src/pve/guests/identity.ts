import { type GuestConfig, networkCardsOf } from "./config.ts";

/**
 * Whether two configurations with the same VMID are of the same guest. Proxmox gives the VMID of a deleted guest to the
 * next one, and two clusters may share a backup storage. The strongest mark that both have decides: the SMBIOS UUID of a
 * VM, then the MAC addresses, then the name.
 */
export function isSameGuest(
  one: Pick<GuestConfig, "settings">,
  other: Pick<GuestConfig, "settings">,
): boolean {
  return haveSameMarks(marksOf(one), marksOf(other));
}

export function haveSameMarks(ownMarks: readonly string[][], otherMarks: readonly string[][]): boolean {
  for (const [index, marks] of ownMarks.entries()) {
    const others = new Set(otherMarks[index]);
    if (marks.length > 0 && others.size > 0) return marks.some((mark) => others.has(mark));
  }
  return false;
}

export function marksOf({ settings }: Pick<GuestConfig, "settings">): string[][] {
  return [
    [...(/uuid=[\w-]+/.exec(settings.get("smbios1")?.toLowerCase() ?? "") ?? [])],
    networkCardsOf({ settings }).flatMap(({ mac }) => mac ?? []),
    [settings.get("name") ?? settings.get("hostname") ?? ""],
  ];
}
