/**
 * Bun's `toMatchObject` does not look into a map, a set or a date in the pattern, so any other one matches. bunfig.toml
 * loads this correction before every test.
 */

import { expect } from "bun:test";
import { messageOf } from "../src/errors.ts";

const { toMatchObject } = expect({});

expect.extend({
  toMatchObject(received: unknown, expected: object) {
    try {
      toMatchObject.call(expect(received), expected);
      compareCollections(received, expected);
      return { pass: true, message: () => `${Bun.inspect(received)} matches ${Bun.inspect(expected)}` };
    } catch (error) {
      return { pass: false, message: () => messageOf(error) };
    }
  },
});

const isObject = (value: unknown): value is object => typeof value === "object" && value !== null;

/** Throws if a map, a set or a date in the pattern differs from its counterpart. */
function compareCollections(value: unknown, pattern: unknown): void {
  if ([Map, Set, Date].some((kind) => pattern instanceof kind)) expect(value).toEqual(pattern);
  if (!isObject(value) || !isObject(pattern) || ArrayBuffer.isView(value)) return;
  for (const [key, part] of Object.entries(pattern)) compareCollections(Reflect.get(value, key), part);
}
