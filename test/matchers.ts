/**
 * Corrects two faults of `toMatchObject` in Bun 1.4.5. bunfig.toml loads this file before every test.
 *
 * It writes matchers such as `expect.any(String)` into the object that it examines, which corrupts the product's constants
 * for later tests. And it does not look into a map, a set or a date in the pattern, so any other one matches.
 */

import { expect } from "bun:test";
import { messageOf } from "../src/errors.ts";

const { toMatchObject } = expect({});

expect.extend({
  toMatchObject(received: unknown, expected: object) {
    try {
      toMatchObject.call(expect(copyAlong(received, expected)), expected);
      return { pass: true, message: () => `${Bun.inspect(received)} matches ${Bun.inspect(expected)}` };
    } catch (error) {
      return { pass: false, message: () => messageOf(error) };
    }
  },
});

const isObject = (value: unknown): value is object => typeof value === "object" && value !== null;

/** Copies the objects that lead to a field of the pattern. Throws if a map, a set or a date on the way differs. */
function copyAlong(value: unknown, pattern: unknown): unknown {
  if ([Map, Set, Date].some((kind) => pattern instanceof kind)) expect(value).toEqual(pattern);
  if (!isObject(value) || !isObject(pattern) || Object.keys(pattern).length === 0) return value;
  if (ArrayBuffer.isView(value)) return value;
  const copy: object = Array.isArray(value)
    ? [...value]
    : Object.setPrototypeOf({ ...value }, Object.getPrototypeOf(value));
  for (const [key, part] of Object.entries(pattern)) {
    if (!(key in value) || (Array.isArray(value) && key === "length")) continue;
    Object.defineProperty(copy, key, { value: copyAlong(Reflect.get(value, key), part), enumerable: true });
  }
  return copy;
}
