/** What a storage's content types allow (docs/dev/facts/proxmox.md#content-types). */

import type { VolumeRole } from "./config-keys.ts";

export type Content =
  | "images"
  | "rootdir"
  | "vm-vol"
  | "vm-state"
  | "ct-vol"
  | "iso"
  | "vztmpl"
  | "backup"
  | "snippets"
  | "import";

interface ContentType {
  /** Whether its volumes belong to a guest, and go wherever the guest goes. */
  readonly isGuestVolume?: true;
  /** The older type that includes this one. Proxmox VE before 9.3 knows only that type. */
  readonly generic?: Content;
  /** Where a storage of files keeps it, unless `content-dirs` names another directory. */
  readonly directory?: string;
}

const CONTENT_TYPES: ReadonlyMap<string, ContentType> = new Map(
  Object.entries({
    images: { isGuestVolume: true, directory: "images" },
    rootdir: { isGuestVolume: true, directory: "private" },
    "vm-vol": { isGuestVolume: true, generic: "images" },
    "vm-state": { isGuestVolume: true, generic: "images" },
    "ct-vol": { isGuestVolume: true, generic: "rootdir" },
    iso: { directory: "template/iso" },
    vztmpl: { directory: "template/cache" },
    backup: { directory: "dump" },
    snippets: { directory: "snippets" },
    import: { directory: "import" },
  } satisfies Record<Content, ContentType>),
);

/** The content type of the disks of VMs, or of containers. */
export function diskContent({ tool }: { readonly tool: "qm" | "pct" }): Content {
  return tool === "qm" ? "vm-vol" : "ct-vol";
}

/** The same for one volume of a guest, which may be the saved memory of a VM. */
export function volumeContent(
  guest: { readonly tool: "qm" | "pct" },
  { role }: { readonly role: VolumeRole },
): Content {
  return role === "memory" ? "vm-state" : diskContent(guest);
}

export const GUEST_DISKS: readonly Content[] = ["vm-vol", "ct-vol"];

/** The name for a content type that every version of Proxmox understands, and so the one to write and to advise. */
export function genericContent<T extends string>(content: T): T | Content {
  return CONTENT_TYPES.get(content)?.generic ?? content;
}

/** The last pve-manager that is known to lack the types of 9.3. Which update has brought them is not known. */
const LAST_GENERIC_ONLY = "9.2.11";

/** Whether a node knows only the generic types, while the guest's own node may use the newer ones. */
export function isTooOldForContent(version: string | undefined, homeVersion: string | undefined): boolean {
  const order = (one: string) => one.localeCompare(LAST_GENERIC_ONLY, "en", { numeric: true });
  return version !== undefined && homeVersion !== undefined && order(version) <= 0 && order(homeVersion) > 0;
}

/** Whether a storage with these content types allows everything that `content` stands for. */
export function contentAllows(listed: readonly string[], content: string): boolean {
  return listed.includes(content) || listed.includes(genericContent(content));
}

/** Extends a list of content types until it allows the wanted ones as well. */
export function widenedContent(listed: readonly string[], wanted: readonly string[]): string[] {
  const missing = wanted.filter((content) => !contentAllows(listed, content));
  return [...new Set([...listed, ...missing.map(genericContent)])];
}

export function isGuestContent(content: string): boolean {
  return CONTENT_TYPES.get(content)?.isGuestVolume === true;
}

/** The content type in the id of a file that belongs to no guest, such as "iso" for "local:iso/debian.iso". */
export function fileContentOf(volid: string): string | undefined {
  const [, content = ""] = /^[\w.-]+:([\w-]+)\//.exec(volid) ?? [];
  return CONTENT_TYPES.has(content) && !isGuestContent(content) ? content : undefined;
}

export function defaultDirectoryOf(content: string): string | undefined {
  return CONTENT_TYPES.get(content)?.directory;
}
