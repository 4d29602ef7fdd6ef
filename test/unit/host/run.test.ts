import { expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { isMissing, run, waitFor } from "../../../src/host/run.ts";

test("a child that holds the pipes open does not extend the timeout", async () => {
  const result = await run(["sh", "-c", "echo first; sleep 600; echo second"], { timeoutMs: 3_000 });
  expect(result).toMatchObject({ timedOut: true, exitCode: null, stdout: "first\n" });
  expect(result.stderr).toBe("it timed out after 3 s");
});

test("an aborted program ends at once", async () => {
  const off = new AbortController();
  setTimeout(() => off.abort(), 200);
  expect((await run(["sleep", "600"], { signal: off.signal })).exitCode).toBeNull();
});

test("a program with endless output is terminated, and its output is discarded", async () => {
  const result = await run(["yes"]);
  expect(result).toMatchObject({ exitCode: null, stdout: "", timedOut: false });
  expect(result.stderr).toBe("yes printed more than 16 MB and was terminated");
}, 300_000);

test("error output is reduced to plain text, and standard output is unchanged", async () => {
  const { stdout, stderr } = await run(["sh", "-c", "say() { printf 'a\\033[2Jb\\r\\n'; }; say; say >&2"]);
  expect({ stdout, stderr }).toEqual({ stdout: "a\x1b[2Jb\r\n", stderr: "a[2Jb\n" });
});

test("a large input arrives completely, and a program need not read it", async () => {
  const input = Array.from({ length: 500_000 }, (_, line) => line).join("\n");
  expect((await run(["cat"], { input })).stdout === input).toBe(true);
  expect(await run(["sh", "-c", "exit 3"], { input })).toMatchObject({ exitCode: 3, stderr: "" });
  expect(await run(["cat"])).toMatchObject({ exitCode: 0, stdout: "" });
});

test("output that arrives after the program has exited is complete", async () => {
  expect((await run(["sh", "-c", "echo 1; (sleep 0.3; echo 2) &"])).stdout).toBe("1\n2\n");
});

test("a program that ignores SIGTERM is killed", async () => {
  const { stdout, ...result } = await run(["sh", "-c", "trap '' TERM; echo $$; exec sleep 600"], {
    timeoutMs: 3_000,
  });
  expect(result).toMatchObject({ exitCode: null, timedOut: true });
  expect(() => process.kill(Number(stdout), 0)).toThrow();
}, 300_000);

test.each([
  ["no-such-program", true],
  ["/no/such/program", true],
  ["/etc/passwd", false],
])("%s cannot be started, and is missing: %p", async (program, expected) => {
  const result = await run([program]);
  expect([result.exitCode, isMissing(result)]).toEqual([null, expected]);
});

test("no file descriptor stays open", async () => {
  const before = readdirSync("/dev/fd").length;
  for (let round = 0; round < 50; round++) await run(["true"], { input: "x".repeat(round * 10_000) });
  // Bun closes them in another thread, which lags on a busy machine.
  await waitFor(60_000, 100, async () => readdirSync("/dev/fd").length < before + 10);
  expect(readdirSync("/dev/fd").length).toBeLessThan(before + 10);
});
