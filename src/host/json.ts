import { z } from "zod";
import { plain } from "./log.ts";

/** Parses another program's output, and returns undefined if it is not JSON. */
export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** A schema for text from another program or host that will be shown. It reduces the text to one plain line. */
export const line = z.string().transform((text) => plain(text.slice(0, 1_000)).replace(/\s+/g, " "));

export function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function fieldsOf(value: unknown): Map<string, unknown> {
  return new Map(isObject(value) ? Object.entries(value) : []);
}

export function itemsOf(value: unknown): unknown[] {
  return Array.isArray(value) ? value : [];
}
