/** The lines that a merge contributes to the plan. */
export interface PlanLines {
  /** What is imported besides the guests. */
  readonly comes: readonly string[];
  readonly renamed: readonly string[];
  /** What applies to this host from now on. */
  readonly holds: readonly string[];
  /** What is not imported. */
  readonly left: readonly string[];
}

/** Returns one line such as `storage "nas"` or `storages "nas", "usb"`, or none for an empty list. */
export function named(what: string, names: readonly string[]): string[] {
  if (names.length === 0) return [];
  return [`${what}${names.length === 1 ? "" : "s"} ${names.map((name) => `"${name}"`).join(", ")}`];
}
