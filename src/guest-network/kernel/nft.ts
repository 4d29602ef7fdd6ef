/** Builds the text that `nft -f` reads. The kernel applies a whole text at once, so no packet meets half of it. */

export type Lines = readonly string[];

/** Defines a table, and discards its previous content. */
export function table(name: string, ...parts: readonly Lines[]): Lines {
  return [...withoutTable(name), ...block(`table ${name}`, parts.flat())];
}

/** The first line creates the table if necessary, because deleting a missing one is an error. */
export function withoutTable(name: string): Lines {
  return [`table ${name}`, `delete table ${name}`];
}

export function block(head: string, lines: Lines): Lines {
  return [`${head} {`, ...lines.map((line) => `  ${line}`), "}"];
}

/** A chain that only other chains jump to. */
export function chain(name: string, rules: Lines): Lines {
  return block(`chain ${name}`, rules);
}

/** A chain on a hook, such as "filter hook input priority 0". */
export function hooked(name: string, hook: string, rules: Lines): Lines {
  return chain(name, [`type ${hook};`, ...rules]);
}

/** The rules for an anonymous set of these values. There are none without values, because nft rejects an empty set. */
export function forAny(values: Lines, rules: (set: string) => string | Lines): Lines {
  return values.length === 0 ? [] : [rules(`{ ${[...new Set(values)].join(", ")} }`)].flat();
}

export function quoted(device: string): string {
  return `"${device}"`;
}

export const IS_DNS = "meta l4proto { tcp, udp } th dport 53";
