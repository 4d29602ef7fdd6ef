import { describe, expect, test } from "bun:test";
import { run } from "../../../../src/host/run.ts";
import { fingerprint } from "../../../../src/host/ssh.ts";
import {
  expiredGrants,
  type Grant,
  grantLine,
  hasOwnLine,
} from "../../../../src/membership/steps/authorize.ts";
import { ROOT_KEY } from "../../links/discovery/facts.ts";

const GRANT: Grant = {
  id: "0a1b2c3d",
  address: "100.64.0.7",
  key: ROOT_KEY,
  until: new Date("2026-11-23T10:15:00.123Z"),
};

describe("the line of a grant", () => {
  test("is valid for one address and a time, and differs from pvecm's own line of the same key", () => {
    const line = grantLine(GRANT);
    expect(line).toBe(`from="100.64.0.7",expiry-time="20261123101500Z" ${ROOT_KEY} tailmox admit-0a1b2c3d`);
    expect(hasOwnLine(`${line}\n`, ROOT_KEY)).toBe(false);
    expect(hasOwnLine(`${line}\n${ROOT_KEY} root@pve3\n`, ROOT_KEY)).toBe(true);
    // How pvecm tells lines of one key: the second of two would go.
    expect(/(^|\s)ssh-(rsa|dsa)\s+(\S+)\s+\S+$/.test(line)).toBe(false);
  });

  test("expires when its time is over, and not before", () => {
    const text = `${ROOT_KEY} root@pve3\n${grantLine(GRANT)}\n`;
    expect(expiredGrants(text, new Date("2026-11-23T10:14:59Z"))).toEqual([]);
    expect(expiredGrants(text, new Date("2026-11-23T10:15:01Z"))).toEqual([GRANT.id]);
  });
});

test("a key's fingerprint is what ssh-keygen shows", async () => {
  const ed25519 = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKUpTRnB2GFjkOYoG0+4FkQHqtzxwGhW1Q9fQO5vXxqs";
  const { exitCode, stdout } = await run(["ssh-keygen", "-l", "-f", "-"], { input: `${ed25519}\n` });
  expect(exitCode).toBe(0);
  expect(stdout).toContain(fingerprint(ed25519));
});
