import {
  allVolumesOf,
  isPendingSection,
  nextSettings,
  parseGuestConfig,
  volumesOf,
} from "../../../src/pve/guests/config.ts";
import { headingOf, splitSections, withSettings } from "../../../src/pve/guests/edit-config.ts";
import type { SimNode } from "../world.ts";

/* The changes that wait for a guest's next stop or start (docs/dev/facts/proxmox.md#disks-templates-and-clones). */

const HEADING = "pve:pending";

function withoutPending(text: string): string[] {
  return splitSections(text).filter((body) => !isPendingSection(headingOf(body)));
}

/** For a running container. Null deletes the setting, and undefined takes a pending change back. */
export function setPending(node: SimNode, path: string, key: string, value: string | null | undefined): void {
  const text = node.read(path) ?? "";
  const { settings, sections } = parseGuestConfig(text);
  const pending = new Map(sections.get(HEADING));
  const deleted = (pending.get("delete")?.split(",") ?? []).filter((one) => one !== key);
  if (value === null) deleted.push(key);
  pending.set(key, value && value !== settings.get(key) ? value : "").set("delete", deleted.join());
  const lines = [...pending].flatMap(([one, to]) => (to ? `${one}: ${to}\n` : []));
  const [current = "", ...snapshots] = withoutPending(text);
  const section = lines.length > 0 ? [`[${HEADING}]\n${lines.join("")}`] : [];
  node.write(path, [current, ...section, ...snapshots].map((body) => `${body.trimEnd()}\n`).join("\n"));
}

/** A disk of the guest that nothing names any more becomes an unused one. */
export function applyPending(node: SimNode, id: string): void {
  const path = node.db.guests.get(id)?.path ?? "";
  const text = node.read(path) ?? "";
  if (!node.canWrite || !/^\[(?:pve:)?pending\]/im.test(text)) return;
  const config = parseGuestConfig(text);
  const next = nextSettings(config);
  const rest = `${withoutPending(text).join("").trimEnd()}\n`;
  const named = allVolumesOf({ ...parseGuestConfig(rest), settings: next }).map(({ volid }) => volid);
  const settings = new Map(next);
  for (const { volid, role } of volumesOf(config))
    if (role !== "unused" && volid.includes(`-${id}-disk-`) && !named.includes(volid))
      settings.set(nextUnusedKey(settings), volid);
  const keys = [...config.settings.keys(), ...settings.keys()];
  const changed = keys.filter((key) => settings.get(key) !== config.settings.get(key));
  node.write(path, withSettings(rest, new Map(changed.map((key) => [key, settings.get(key)]))));
}

export function nextUnusedKey(settings: ReadonlyMap<string, string>): string {
  let number = 0;
  while (settings.has(`unused${number}`)) number += 1;
  return `unused${number}`;
}
