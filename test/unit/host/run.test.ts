import { expect, test } from "bun:test";
import { run } from "../../../src/host/run.ts";

test("a child that holds the pipes open does not extend the timeout", async () => {
  const started = performance.now();
  const result = await run(["sh", "-c", "echo first; sleep 8; echo second"], { timeoutMs: 300 });
  expect(performance.now() - started).toBeLessThan(5_000);
  expect(result).toMatchObject({ timedOut: true, exitCode: null, stdout: "first\n" });
  expect(result.stderr).toBe("it timed out after 1 s");
});

test("an aborted program ends at once", async () => {
  const off = new AbortController();
  setTimeout(() => off.abort(), 200);
  const started = performance.now();
  expect((await run(["sleep", "8"], { signal: off.signal })).exitCode).toBeNull();
  expect(performance.now() - started).toBeLessThan(3_000);
});

test("a program with endless output is terminated, and its output is discarded", async () => {
  const result = await run(["yes"]);
  expect(result).toMatchObject({ exitCode: null, stdout: "", timedOut: false });
  expect(result.stderr).toBe("yes printed more than 16 MB and was terminated");
}, 30_000);

test("error output is reduced to plain text, and standard output is unchanged", async () => {
  const { stdout, stderr } = await run(["sh", "-c", "say() { printf 'a\\033[2Jb\\r\\n'; }; say; say >&2"]);
  expect({ stdout, stderr }).toEqual({ stdout: "a\x1b[2Jb\r\n", stderr: "a[2Jb\n" });
});
