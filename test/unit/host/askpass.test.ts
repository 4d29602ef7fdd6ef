import { expect, test } from "bun:test";
import { mkdtemp, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { projectDir } from "../../../lab/paths.ts";
import { ASKPASS_SOCKET, offerPassword, readSecret, serveSecret } from "../../../src/host/askpass.ts";
import { run } from "../../../src/host/run.ts";

const PASSWORD = "pass wörd $(x)";

test("the askpass program prints the socket's secret, and only the owner can open the socket", async () => {
  const folder = await mkdtemp("/tmp/tailmox-askpass-");
  const path = join(folder, "a.sock");
  await serveSecret(path, PASSWORD);
  expect((await stat(path)).mode & 0o777).toBe(0o600);
  const argv = [process.execPath, join(projectDir, "src/main.ts"), "root@100.64.0.1's password: "] as const;
  const asked = await run(argv, { env: { [ASKPASS_SOCKET]: path } });
  expect(asked).toMatchObject({ exitCode: 0, stdout: `${PASSWORD}\n` });
  await rm(folder, { recursive: true });
});

test("a missing socket yields an empty secret at once", async () => {
  expect(await readSecret("/run/tailmox/no-such.sock")).toBe("");
});

test("no password is offered when tailmox runs from source", async () => {
  expect(await offerPassword(PASSWORD)).toBeUndefined();
});
