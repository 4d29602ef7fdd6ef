import { expect, test } from "bun:test";
import { alignColumns } from "../../src/format.ts";
import { run } from "../../src/host/run.ts";

test("columns line up although a name has wide characters or a combining accent", () => {
  expect(
    alignColumns([
      ["東京", "a"],
      ["cafe\u0301", "b"],
      ["berlin", "c"],
    ]),
  ).toEqual(["東京    a", "cafe\u0301    b", "berlin  c"]);
});

test.each([
  ["UTC", "20261025-0059 20261025-0100"],
  ["Europe/Berlin", "20261025-0259 20261025-0200"],
  ["America/St_Johns", "20261024-2229 20261024-2230"],
])("in %s, restore points around the end of European summer time are named %s", async (zone, names) => {
  const code = `import { timeStamp } from "${import.meta.dir}/../../src/format.ts";
    const end = Date.UTC(2026, 9, 25, 1);
    console.log(timeStamp(end - 0.5), timeStamp(end));`;
  const { stdout } = await run([process.execPath, "-e", code], { env: { TZ: zone } });
  expect(stdout).toBe(`${names}\n`);
});
