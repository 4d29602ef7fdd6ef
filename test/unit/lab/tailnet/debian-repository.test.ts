import { expect, test } from "bun:test";
import { readdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { prepareApt } from "../../../../lab/tailnet/debian-repository.ts";
import { withScratch } from "../../../../lab/tailnet/scratch.ts";
import { runOk } from "../../../../scripts/run-ok.ts";

test("apt takes dpkg's locks in its own directory, so two labs can fetch packages at once", () =>
  withScratch(join(tmpdir(), "tailmox-lab-apt"), async (state) => {
    await runOk(["apt-get", "-qq", ...(await prepareApt(state, "")), "install", "--download-only"]);

    expect(await readdir(state)).toEqual(expect.arrayContaining(["lock", "lock-frontend"]));
  }));
