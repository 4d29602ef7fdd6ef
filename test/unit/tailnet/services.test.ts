import { expect, test } from "bun:test";
import { isTooOldForServices } from "../../../src/tailnet/services.ts";

test.each([
  ["1.84.3", true],
  ["1.84.3-t1a2b3c4d5-g6e7f8a9b0", true],
  ["1.86.0-t1a2b3c4d5-g6e7f8a9b0", false],
  ["1.100.0", false],
  ["", false],
])("whether Tailscale %p is too old for Services is %p", (version, expected) => {
  expect(isTooOldForServices(version)).toBe(expected);
});
