import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Argv, Writer } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { editPveFile } from "../../../src/pve/files/config-files.ts";

let root: string;
beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "config-files-"));
  await mkdir(join(root, "etc/pve/priv"), { recursive: true });
});
afterEach(() => rm(root, { recursive: true, force: true }));

test("an edited file keeps what somebody wrote in another encoding", async () => {
  const path = "/etc/pve/jobs.cfg";
  const before = Buffer.from("vzdump: a\n\tcomment für alle\n\tvmid 100,101\n", "latin1");
  await writeFile(join(root, path), before);
  const local = localTransport("pve1", root);
  const moved = (word: string) => word.replace("/etc/pve", `${root}/etc/pve`);
  const writer: Writer = {
    ...local,
    run: (argv, options) => local.run(argv.map(moved) as unknown as Argv, options),
  };
  await editPveFile(writer, { path, lock: "file-jobs_cfg" }, (text) => text.replace(",101", ""));
  expect(
    (await readFile(join(root, path))).equals(
      Buffer.from(before.toString("latin1").replace(",101", ""), "latin1"),
    ),
  ).toBe(true);
});
