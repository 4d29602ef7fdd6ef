import { expect, test } from "bun:test";
import { go } from "../../lab/go-build.ts";

test("the file system's own tests pass: same order same tree, nothing on a majority's disks is lost", async () => {
  const result = await go(["test", "./pve/pmxcfs/..."], { cgo: true });
  expect(result.stdout.split("\n").filter((line) => /^(---|FAIL|panic)/.test(line))).toEqual([]);
  expect(result.exitCode).toBe(0);
  expect(result.stdout.match(/^ok\s/gm)?.length).toBeGreaterThanOrEqual(7);
});

test("the file system's source has no finding of go vet", async () => {
  const result = await go(["vet", "./pve/pmxcfs/..."], { cgo: true });
  expect(result.stderr).toBe("");
  expect(result.exitCode).toBe(0);
});
