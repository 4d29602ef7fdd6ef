/** Joins the snapshots of two configurations of one guest, which is possible if they do not depend on each other. */

import { type GuestConfig, parseGuestConfig, snapshotNames } from "./config.ts";
import { headingOf, settingsIn, splitSections, withSettings } from "./edit-config.ts";

/** Proxmox allows 40 characters in a snapshot's name, and a number may have to follow. */
const STEM_LENGTH = 36;

/**
 * `text` with all snapshots of `present`, and with the others of `former`. One of those whose name has been used again gets
 * a number. `parent` is the snapshot of `former` that the current state follows.
 */
export function mergeSnapshots(
  text: string,
  present: string,
  former: string,
  parent: string | undefined,
): string {
  const [now, then] = [parseGuestConfig(present), parseGuestConfig(former)];
  const taken = new Set([...now.sections.keys(), ...then.sections.keys()]);
  const names = new Map<string | undefined, string>();
  for (const name of snapshotNames(then)) {
    let free = name;
    for (let number = 2; now.sections.has(name) && taken.has(free); number++)
      free = `${name.slice(0, STEM_LENGTH)}-${number}`;
    taken.add(free);
    names.set(name, sameSnapshotIn(now, then, name) ?? free);
  }
  const added = bodiesOf(former, true).flatMap((body) => {
    const old = headingOf(body);
    const name = names.get(old) ?? "";
    if (now.sections.has(name)) return [];
    const own = settingsIn(body, old);
    const memory = name === old ? own?.vmstate : own?.vmstate?.replace(/-state-[\w-]+$/, `-state-${name}`);
    const changes = new Map([
      ["parent", names.get(own?.parent)],
      ["vmstate", memory],
    ]);
    return withSettings(body, changes, old).replace(`[${old}]`, `[${name}]`);
  });
  const current = bodiesOf(withSettings(text, new Map([["parent", names.get(parent)]])), false);
  return [...current, ...bodiesOf(present, true), ...added]
    .map((body) => body.replace(/\n*$/, "\n"))
    .join("\n");
}

/** The name that a snapshot of `former` has in `merged`. */
export function sameSnapshotIn(merged: GuestConfig, former: GuestConfig, name: string): string | undefined {
  const time = former.sections.get(name)?.get("snaptime");
  return [
    name,
    ...snapshotNames(merged).filter((one) => one.replace(/-\d+$/, "") === name.slice(0, STEM_LENGTH)),
  ].find((one) => merged.sections.has(one) && merged.sections.get(one)?.get("snaptime") === time);
}

function bodiesOf(text: string, ofSnapshots: boolean): string[] {
  const names = snapshotNames(parseGuestConfig(text));
  return splitSections(text).filter((body) => names.includes(headingOf(body) ?? "") === ofSnapshots);
}
