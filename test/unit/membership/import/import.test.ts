import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { READ_PVE } from "../../../../src/host/programs.ts";
import { importIntoCluster } from "../../../../src/membership/import/import.ts";
import { IMPORT_RECORD } from "../../../../src/state/records/imports.ts";
import { type Failure, fakeHost } from "../../fake-host.ts";

const GUEST = "nodes/pve2/qemu-server/100.conf";
const CONF =
  "totem {\n  cluster_name: home\n}\nnodelist {\n  node {\n    name: pve1\n    nodeid: 1\n    ring0_addr: 100.64.0.1\n  }\n}\n";

interface Circumstances {
  readonly own?: Record<string, string>;
  readonly tasks?: readonly { type: string; upid: string }[];
  readonly vmlist?: object;
  readonly failure?: Failure;
}

/** pve2, which has guest 100, is about to join the cluster of pve1. `log` has the changes of both in their order. */
function joining({ own = {}, tasks = [], vmlist = {}, failure }: Circumstances) {
  const log: string[] = [];
  const journal = {
    write: ({ event, what }: Record<string, unknown>) => void (event === "change" && log.push(String(what))),
  };
  const files = Object.entries({ [GUEST]: "name: web\n", ...own });
  const dump = files.map(([path, text]) => `${Buffer.from(text).toString("hex")} ${path}\n`).join("");
  const joiner = fakeHost({}, { [READ_PVE.join(" ")]: dump, "pvesh get": JSON.stringify(tasks) });
  const there = {
    "/etc/pve/corosync.conf": CONF,
    "/etc/pve/.vmlist": JSON.stringify({ version: 1, ids: vmlist }),
  };
  const node = fakeHost(there, {}, () => failure);
  const host = openHost(joiner.transport, openGate(journal), noJournal);
  const member = host.other(node.transport);
  const spec = { node: "pve2", cluster: { name: "home", members: [{ name: "pve1" }] } };
  return { host, member, log, run: () => importIntoCluster(host, member, spec, () => undefined) };
}

test("an import is recorded on the host before the cluster is changed", async () => {
  const { host, member, log, run } = joining({
    tasks: [{ type: "vncshell", upid: "UPID:pve2:1:2:3:vncshell::root@pam:" }],
  });
  expect(await run()).toEqual([{ id: "100", tool: "qm", name: "web" }]);
  expect(log).toEqual([
    "record what is imported into the cluster",
    'put the guests and settings of pve2 into "home"',
  ]);
  expect(await member.text(`/etc/pve/${GUEST}`)).toBe("name: web\n");
  expect(await host.text(IMPORT_RECORD)).toContain(GUEST);
});

test.each<[string, Circumstances]>([
  ["pve1 also has a guest 100", { vmlist: { 100: { node: "pve1", type: "qemu", version: 1 } } }],
  ["guest 100 is locked (backup)", { own: { [GUEST]: "lock: backup\n" } }],
  [
    "a task is running: vzdump 100",
    { tasks: [{ type: "vzdump", upid: "UPID:pve2:1:2:3:vzdump:100:root@pam:" }] },
  ],
  ['HA resource "100" cannot be imported', { own: { "ha/resources.cfg": "vm: 100\n" } }],
])("nothing is changed if %s", async (reason, circumstances) => {
  const { log, run } = joining(circumstances);
  await expect(run()).rejects.toMatchObject({ code: "E_GUESTS", likely: expect.stringContaining(reason) });
  expect(log).toEqual([]);
});

test("a failed import is reverted, and its record stays if that fails too", async () => {
  const { host, log, run } = joining({ failure: { exitCode: 255, stderr: "Connection closed" } });
  await expect(run()).rejects.toMatchObject({ code: "E_JOIN_FAILED" });
  expect(log.at(-1)).toBe('take the guests and settings of pve2 out of "home"');
  expect(await host.text(IMPORT_RECORD)).toBeDefined();
});
