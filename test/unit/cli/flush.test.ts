import { expect, test } from "bun:test";
import { run } from "../../../src/host/run.ts";

function piped(rest: string) {
  const program = [process.execPath, `${import.meta.dir}/fixtures/long-output.ts`];
  return run(["bash", "-o", "pipefail", "-c", `"$@" ${rest}`, "test", ...program]);
}

test.each(["2>/dev/null", "2>&1 >/dev/null"])("a slow reader gets the whole output (%s)", async (streams) => {
  expect(await piped(`${streams} | (read -rN1; sleep 0.5; wc -c)`)).toMatchObject({
    exitCode: 0,
    stdout: "999999\n",
  });
});

test("a reader that closes the pipe early neither blocks nor fails the command", async () => {
  expect(await piped("2>&1 | head -c 3")).toMatchObject({ exitCode: 0, stdout: "xxx" });
});
