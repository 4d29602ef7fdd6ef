import { expect, test } from "bun:test";
import { rootLoginNeedsQuorum } from "../../../src/pve/login.ts";

const [ON, OFF] = [[{ id: "a" }], [{ id: "a", enable: false }]];

test.each([
  [{}, false],
  [{ "sam@pve": { totp: ON } }, false],
  [{ "root@pam": { totp: ON } }, true],
  [{ "root@pam": { totp: OFF } }, false],
  [{ "root@pam": { totp: ON, webauthn: ON } }, false],
  [{ "root@pam": { totp: ON, webauthn: OFF } }, true],
])("with the second factors %j, whether root's login needs quorum is %p", async (users, expected) => {
  expect(await rootLoginNeedsQuorum({ text: async () => JSON.stringify({ users }) })).toBe(expected);
});
