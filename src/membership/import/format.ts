/** `storage "nas"`, `storages "nas", "usb"`, and nothing where there is none. */
export function named(what: string, names: readonly string[]): string[] {
  if (names.length === 0) return [];
  return [`${what}${names.length === 1 ? "" : "s"} ${names.map((name) => `"${name}"`).join(", ")}`];
}

/** "2 backup jobs". */
export function counted(count: number, what: string): string {
  return `${count} ${what}${count === 1 ? "" : "s"}`;
}

/** What has another name in the cluster. */
export function pairs(what: string, names: ReadonlyMap<string, string>): string[] {
  return [...names].flatMap(([old, now]) => (old === now ? [] : [`${what} "${old}" becomes "${now}"`]));
}
