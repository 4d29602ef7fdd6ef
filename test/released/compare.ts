/** Compares what the present code gives with a recording. Additions pass, and sentences are never compared. */

import { expect } from "bun:test";
import { fieldsOf } from "../../src/host/json.ts";

/** Scripts branch on the values of these fields, so a recorded value counts like a type. */
const KEYWORDS = /\.(?:outcome|code|phase|state|stage|kind|source|verdict|way)$/;

/** The types of all fields by their paths, such as ".result.guests[].name". The entries of a list share one path. */
export type Shape = Map<string, Set<string>>;

export function shapeOf(value: unknown, path = "", shape: Shape = new Map()): Shape {
  const type = value === null ? "null" : Array.isArray(value) ? "list" : typeof value;
  const types = shape.get(path) ?? new Set();
  shape.set(path, types.add(type));
  if (KEYWORDS.test(path) && typeof value === "string" && !isSentence(value, path)) types.add(`"${value}"`);
  if (Array.isArray(value)) for (const entry of value) shapeOf(entry, `${path}[]`, shape);
  else for (const [key, field] of fieldsOf(value)) shapeOf(field, `${path}.${key}`, shape);
  return shape;
}

/** Describes each recorded field that is gone, has another type, or no longer has a recorded keyword. */
export function brokenFields(recorded: Shape, present: Shape): string[] {
  const isType = (one: string) => one !== "null" && !one.startsWith('"');
  return [...recorded].flatMap(([path, old]) => {
    const now = present.get(path);
    if (!now) return `${path} is missing`;
    // A field that was only ever null has not shown its type.
    if (![...old].some(isType)) return [];
    const lost = [...old].filter((one) => one !== "null" && !now.has(one));
    const gained = [...now].filter((one) => isType(one) && !old.has(one));
    return lost.length + gained.length > 0 ? `${path} was ${[...old]}, and is ${[...now]}` : [];
  });
}

/** The fields that a command has whatever its lists contain. */
export function outsideLists(shape: Shape): Shape {
  return new Map([...shape].filter(([path]) => !path.includes("[]")));
}

/** A value for `toMatchObject`, in which any sentence stands for any other. */
export function factsIn(value: unknown, path = ""): unknown {
  // A later release may have something to say where the recorded one had nothing.
  if (Array.isArray(value))
    return value.length === 0 ? expect.any(Array) : value.map((entry) => factsIn(entry, path));
  if (typeof value === "string" && isSentence(value, path)) return expect.any(String);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries([...fieldsOf(value)].map(([key, one]) => [key, factsIn(one, `${path}.${key}`)]));
}

/** Outcomes such as "nothing to do" are documented, although they have spaces. */
function isSentence(text: string, path: string): boolean {
  return /\s/.test(text) && !path.endsWith(".outcome");
}

/** Each metric with its type, and with each of its labels. Labels that are keywords keep their values. */
export function seriesIn(metrics: string): string[] {
  const series = metrics.split("\n").flatMap((line) => {
    if (line.startsWith("# TYPE ")) return line.slice("# ".length);
    const [, name, labels = ""] = /^(\w+)(?:\{(.*)\})? \S+$/.exec(line) ?? [];
    if (name === undefined) return [];
    return [...labels.matchAll(/(\w+)="([^"]*)"/g)].map(([pair, label = ""]) =>
      ["type", "level", "kind", "source", "outcome", "part"].includes(label)
        ? `${name} ${pair}`
        : `${name} ${label}`,
    );
  });
  return [...new Set(series)].sort();
}
