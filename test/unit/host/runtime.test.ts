import { expect, test } from "bun:test";
import { run } from "../../../src/host/run.ts";
import { FRUGAL_RUNTIME } from "../../../src/host/runtime.ts";

test("this release of Bun knows the options of the services, which would otherwise not start", async () => {
  const options = FRUGAL_RUNTIME.match(/BUN_\S+/g) ?? [];
  expect(options).not.toEqual([]);
  const result = await run(["env", ...options, process.execPath, "--print", "1"]);
  expect(result).toMatchObject({ exitCode: 0, stderr: "" });
});
