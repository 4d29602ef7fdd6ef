/** A later release may add fields to any object in a state file. They survive when this release writes that file. */

import { z } from "zod";
import { fieldsOf, isObject, itemsOf, parseJson } from "../../host/json.ts";
import { formatState, type StateFile, stateError } from "../../host/state-file.ts";

/** The text that replaces `previous`. A field goes only with the entry that has it. */
export function nextText<T>(file: StateFile<T>, value: T, previous: string | undefined): string {
  const text = formatState(file, value);
  if (!previous || previous === text || file.text || stateError(file, previous)) return text;
  const content = withUnknown(file.schema, parseJson(text), parseJson(previous), "");
  return `${JSON.stringify(content, null, file.indent)}\n`;
}

function withUnknown(schema: unknown, next: unknown, old: unknown, name: string): unknown {
  const stored = storedSchema(schema);
  if (stored instanceof z.ZodUnion) {
    const shared = stored.options.find((one) =>
      [next, old].every((value) => z.safeParse(one, value).success),
    );
    return withUnknown(shared, next, old, name);
  }
  if (stored instanceof z.ZodArray && Array.isArray(next)) {
    const idOf = (entry: unknown) => identityOf(name, entry);
    const now = Map.groupBy(next, idOf);
    const before = Map.groupBy(itemsOf(old), idOf);
    return next.map((entry) => {
      // Entries with the same identity can be told apart only by their order.
      const own = now.get(idOf(entry)) ?? [];
      const former = before.get(idOf(entry)) ?? [];
      const match = own.length === former.length ? former[own.indexOf(entry)] : undefined;
      return withUnknown(stored.element, entry, match, name);
    });
  }
  if (!isObject(next) || !(stored instanceof z.ZodObject || stored instanceof z.ZodRecord)) return next;
  const schemaOf = (key: string) => (stored instanceof z.ZodRecord ? stored.valueType : stored.shape[key]);
  const fields = fieldsOf(next);
  for (const [key, value] of fieldsOf(old)) {
    if (fields.has(key)) fields.set(key, withUnknown(schemaOf(key), fields.get(key), value, key));
    else if (!schemaOf(key)) fields.set(key, value);
  }
  return Object.fromEntries(fields);
}

/** The schema of a value as it is in the file, without wrappers such as `optional` and `transform`. */
export function storedSchema(schema: unknown): unknown {
  if (schema instanceof z.ZodPipe) return storedSchema(schema.in);
  return schema instanceof z.ZodType && "innerType" in schema.def
    ? storedSchema(schema.def.innerType)
    : schema;
}

/** What tells an entry from the others of its list, whatever else changes in it. The merge after a split uses it too. */
export function identityOf(list: string, entry: unknown): string {
  const fields = fieldsOf(entry);
  return (IDENTITIES[list] ?? DEFAULT_IDENTITY).flatMap((name) => fields.get(name) ?? []).join(" ");
}

const DEFAULT_IDENTITY = ["id", "guest", "key", "target", "address", "dataset", "volume", "number"];
const IDENTITIES: Readonly<Record<string, readonly string[]>> = {
  takeovers: ["guest", "lost", "takenMs"],
  kept: ["node", "dataset"],
  records: ["guest", "node", "atMs"],
  adjustments: ["key", "section"],
  rehearsals: ["node"],
  nodeLans: ["node"],
  hostData: ["node", "id"],
  mirrors: ["id", "target"],
  restores: ["guest", "node", "vmid"],
  routers: ["guest", "node"],
  switches: ["guest", "node"],
  copies: ["node", "path", "guest", "target"],
  nodes: ["link0"],
  changes: ["path"],
  cards: ["guest", "key"],
  leftOut: ["node", "name"],
  ways: ["from", "to"],
  samples: ["from", "to", "atMs"],
  pools: ["name"],
  saved: ["record"],
  archives: ["volid"],
  troubles: ["subject", "task"],
};
