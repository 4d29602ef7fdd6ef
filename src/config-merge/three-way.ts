/**
 * The rules of a three-way merge, for any kind of value. `base` is the value when the sides lost contact, `lost` is that
 * of the side whose /etc/pve was discarded, and `current` is the present one. Undefined means that it does not exist.
 */

export interface Versions<T> {
  readonly base: T;
  readonly lost: T;
  readonly current: T;
}

/** Reports that a change of one side is not in the result. `entry` is shown to the user, so it is never a secret. */
export type OnConflict = (entry: string) => void;

/** Merges the texts of one file format. A missing file is an empty text. */
export type TextMerge = (texts: Versions<string>, onConflict: OnConflict) => string;

export function mapVersions<T, U>({ base, lost, current }: Versions<T>, map: (value: T) => U): Versions<U> {
  return { base: map(base), lost: map(lost), current: map(current) };
}

/** Takes the value of the side that changed it. `resolve` decides if both did, in different ways. */
export function mergeValue<T>({ base, lost, current }: Versions<T>, resolve: () => T): T {
  if (Bun.deepEquals(lost, base) || Bun.deepEquals(lost, current)) return current;
  return Bun.deepEquals(current, base) ? lost : resolve();
}

/** Merges key by key. The keys of `current` keep their order, and new ones follow. */
export function mergeMaps<T>(
  maps: Versions<ReadonlyMap<string, T>>,
  resolve: (values: Versions<T | undefined>, key: string) => T | undefined,
): Map<string, T> {
  const merged = new Map<string, T>();
  for (const key of new Set([...maps.current.keys(), ...maps.lost.keys()])) {
    const values = mapVersions(maps, (map) => map.get(key));
    const value = mergeValue(values, () => resolve(values, key));
    if (value !== undefined) merged.set(key, value);
  }
  return merged;
}

/** Applies the additions and removals of both sides, which cannot conflict. */
export function mergeSets<T>({ base, lost, current }: Versions<readonly T[]>): T[] {
  const [before, after] = [new Set(base), new Set(lost)];
  const staying = current.filter((one) => after.has(one) || !before.has(one));
  return [...new Set([...staying, ...lost.filter((one) => !before.has(one))])];
}

/** The resolution of an ordinary conflict. */
export function keepCurrent<T>({ current }: Versions<T>, entry: string, onConflict: OnConflict): T {
  onConflict(entry);
  return current;
}

/** The resolution for a credential: if either side has removed it, it is gone. */
export function keepRemoval<T>(values: Versions<T | undefined>, entry: string, onConflict: OnConflict) {
  onConflict(entry);
  return values.lost === undefined ? undefined : values.current;
}

/** Whether both sides have edited something that existed before, so that its parts can be merged. */
export function existsInAll<T>(values: Versions<T | undefined>): values is Versions<T> {
  return values.base !== undefined && values.lost !== undefined && values.current !== undefined;
}
