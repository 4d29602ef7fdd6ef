import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { onRoots } from "../../../../lab/images/roots.ts";
import { scenario } from "../../../../lab/scenario.ts";

const dir = mkdtempSync(join(tmpdir(), "roots-"));
afterAll(() => rmSync(dir, { recursive: true }));

const root = (name: string, version: string) => {
  mkdirSync(join(dir, name, "etc"), { recursive: true });
  writeFileSync(join(dir, name, "etc/os-release"), `NAME="Debian GNU/Linux"\nVERSION_ID="${version}"\n`);
  return join(dir, name);
};
const [bookworm, trixie, old] = [root("a", "12"), root("b", "13"), root("c", "11")];
const read = scenario.parse({
  name: "t",
  summary: "",
  tailnet: "none",
  sites: [{ name: "a" }],
  hosts: [
    { name: "pve1", site: "a", release: "pve8" },
    { name: "pve2", site: "a", release: "pve9" },
    { name: "own", site: "a", release: "pve9", rootfs: "/own" },
    { name: "vote", site: "a", release: "pve9", plain: true },
  ],
});
const hostsOn = (roots: readonly string[]) =>
  onRoots(read, roots).hosts.map(({ name, release, rootfs }) => [name, release, rootfs]);

test("each Proxmox host boots from the root of its release", () => {
  expect(hostsOn([trixie, bookworm])).toEqual([
    ["pve1", "pve8", bookworm],
    ["pve2", "pve9", trixie],
    ["own", "pve9", "/own"],
    ["vote", "pve9", undefined],
  ]);
});

test("with one root all Proxmox hosts have its release", () => {
  expect(hostsOn([bookworm]).slice(0, 2)).toEqual([
    ["pve1", "pve8", bookworm],
    ["pve2", "pve8", bookworm],
  ]);
});

test("without roots nothing changes, and what is no root is refused", () => {
  expect(onRoots(read, [])).toEqual(read);
  for (const wrong of [old, join(dir, "none")]) {
    expect(() => onRoots(read, [wrong])).toThrow("does not contain a Debian 12 or 13 root file system");
  }
});
