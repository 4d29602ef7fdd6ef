/** Returns one line such as `storage "nas"` or `storages "nas", "usb"`, or none for an empty list. */
export function named(what: string, names: readonly string[]): string[] {
  if (names.length === 0) return [];
  return [`${what}${names.length === 1 ? "" : "s"} ${names.map((name) => `"${name}"`).join(", ")}`];
}

/** Returns a line for each object that is renamed. */
export function pairs(what: string, names: ReadonlyMap<string, string>): string[] {
  return [...names].flatMap(([old, now]) => (old === now ? [] : [`${what} "${old}" becomes "${now}"`]));
}
