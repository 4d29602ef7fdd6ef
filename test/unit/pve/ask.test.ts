import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import { z } from "zod";
import { projectDir } from "../../../lab/paths.ts";
import { readMembership } from "../../../src/cluster/membership.ts";
import { reasonOf } from "../../../src/errors.ts";
import { pveshGet } from "../../../src/pve/ask.ts";
import { readLocalNode } from "../../../src/pve/node.ts";
import { fakeHost } from "../fake-host.ts";

const LATE = { exitCode: null, stderr: "it had not ended after 2 min", timedOut: true };

test("a program of Proxmox that is late is called late, and not hard to understand", async () => {
  const { transport } = fakeHost({}, { "pvesh get": LATE });
  const asked = pveshGet(transport, z.array(z.string()), "/nodes");
  await expect(asked).rejects.toMatchObject({ code: "E_COMMAND_TIMEOUT" });
  expect(await asked.catch(reasonOf)).toMatch(/^pvesh get \/nodes timed out on pve1: .* overloaded/);
});

test("a status that is late is no lost quorum, and a version that is late no other system", async () => {
  const { transport } = fakeHost(
    {
      "/etc/pve/.members": '{"nodename": "pve1", "version": 3}',
      "/etc/pve/corosync.conf": "totem {\n cluster_name: tailmox\n}\n",
    },
    { "corosync-quorumtool -siH": LATE, pveversion: LATE, "uname -n": "pve1\n" },
  );
  await expect(readMembership(transport)).rejects.toMatchObject({ code: "E_COMMAND_TIMEOUT" });
  await expect(readLocalNode(transport)).rejects.toMatchObject({ code: "E_COMMAND_TIMEOUT" });
});

test("no command of Proxmox has a time limit of its own", async () => {
  const own: string[] = [];
  for (const file of new Glob("src/**/*.ts").scanSync(projectDir)) {
    const text = await readFile(join(projectDir, file), "utf8");
    const limited = text.matchAll(/\["(pvesh|pvecm|pvesr|pvesm|pvenode|ha-manager)"[^;]*?timeoutMs: [\d_]+/g);
    own.push(...[...limited].map(([words]) => `${file}: ${words}`));
  }
  expect(own).toEqual([]);
});
