/** Decides which versions of a mirror are kept. It is pure. */

import { KEPT_MS } from "../space/churn.ts";
import type { Retention } from "../state/settings/retention.ts";
import { type MirrorName, type MirrorVersion, versionsOf } from "../storage-tools/mirror-names.ts";
import { surplusOf } from "../versions/retention.ts";

/** Until when a version is kept as the last one before an unusual change. */
export function keptUntilMs(version: MirrorVersion, all: readonly MirrorVersion[]): number | undefined {
  const later = all.slice(all.indexOf(version) + 1);
  const next = later.slice(0, later.findIndex(({ isTorn }) => !isTorn) + 1 || undefined);
  const change = version.isTorn ? undefined : next.find(({ isUnusual }) => isUnusual);
  return change && change.timeMs + KEPT_MS;
}

/** The versions that may give way to a claim on their pool, oldest first. */
export function spareVersions(id: string, volumes: readonly MirrorName[], nowMs: number): MirrorVersion[] {
  const all = versionsOf(id, volumes);
  // A failover may have planned with the newest version just before another one arrives.
  const needed = [...all.filter(({ isTorn }) => !isTorn).slice(-2), all.at(-1)];
  const isCloned = ({ name }: MirrorVersion) =>
    volumes.some((one) => one.id === id && one.use && one.version?.name === name);
  // Only the name of the unusual version says that its predecessor is kept.
  const isKept = (one: MirrorVersion) =>
    (keptUntilMs(one, all) ?? 0) > nowMs || (one.isUnusual && one.timeMs + KEPT_MS > nowMs);
  return all.filter((one) => !needed.includes(one) && !isCloned(one) && !isKept(one));
}

/** The versions that the setting restore-points does not keep. */
export function surplusVersions(
  id: string,
  volumes: readonly MirrorName[],
  retention: Retention | "off",
  nowMs: number,
): MirrorVersion[] {
  const spare = spareVersions(id, volumes, nowMs);
  if (retention === "off") return spare;
  const surplus = surplusOf(retention, versionsOf(id, volumes), nowMs);
  return spare.filter(({ name }) => surplus.some((one) => one.name === name));
}
