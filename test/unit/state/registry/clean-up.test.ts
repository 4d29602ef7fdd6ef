import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { BANDWIDTH_FILE } from "../../../../src/state/records/bandwidth.ts";
import { planStateUndo, stateProbes } from "../../../../src/state/registry/clean-up.ts";
import { fakeHost } from "../../fake-host.ts";

const DATACENTER = "/etc/pve/datacenter.cfg";
const OURS = "keyboard: de\nmigration: insecure,network=100.64.0.0/10\nlanguage: de\n";
const recordOf = (migration?: string) => JSON.stringify({ schemaVersion: 1, lines: {}, ways: [], migration });

async function undo(files: Record<string, string>, isInCluster = false) {
  const { transport, changes } = fakeHost(files, {});
  const host = openHost(transport, openGate(noJournal), noJournal);
  const { steps, warnings } = await planStateUndo(host, { isInCluster });
  for (const step of steps) await step.do(host, () => undefined);
  return { changes, warnings, datacenter: await host.text(DATACENTER), left: await host.list("/etc/pve") };
}

test.each([
  ["", "keyboard: de\nlanguage: de\n"],
  ["type=secure", "keyboard: de\nmigration: type=secure\nlanguage: de\n"],
])("undo restores the migration setting %p before it deletes the record", async (previous, datacenter) => {
  expect(await undo({ [DATACENTER]: OURS, [BANDWIDTH_FILE]: recordOf(previous) })).toEqual({
    changes: [`write ${DATACENTER}`, `write ${BANDWIDTH_FILE}`],
    warnings: [],
    datacenter,
    left: ["datacenter.cfg"],
  });
});

test.each([
  ["was changed since", "migration: network=10.0.0.0/24\n", recordOf("")],
  ["was not made by tailmox", OURS, recordOf()],
])("undo leaves a migration setting alone that %s", async (_, datacenter, record) => {
  const after = await undo({ [DATACENTER]: datacenter, [BANDWIDTH_FILE]: record });
  expect(after).toMatchObject({ datacenter, left: ["datacenter.cfg"] });
});

test("undo keeps a record that it cannot read, and says so", async () => {
  expect(await undo({ [DATACENTER]: OURS, [BANDWIDTH_FILE]: '{"schemaVersion":2}' })).toMatchObject({
    changes: [],
    warnings: [expect.stringContaining("stays in /etc/pve/datacenter.cfg")],
  });
});

test("undo changes nothing that a node shares with its cluster, and names the command that does", async () => {
  expect(await undo({ [DATACENTER]: OURS, [BANDWIDTH_FILE]: recordOf("") }, true)).toMatchObject({
    changes: [],
    warnings: [expect.stringContaining("tailmox bandwidth undo")],
  });
});

test("undo deletes a former cluster's records, but not those of unfinished work", async () => {
  const names = ["lan.json", "spare-hosts", "takeovers.json", "tune.json", "upgrade.json"];
  const { left } = await undo(Object.fromEntries(names.map((name) => [`/etc/pve/tailmox-${name}`, "{}"])));
  expect(left).toEqual(["tailmox-takeovers.json", "tailmox-upgrade.json"]);
});

test("support collects no file with secrets or with users' settings", () => {
  const paths = Object.values(stateProbes()).map(({ argv }) => argv.at(-1));
  expect(paths).toContain("/etc/pve/tailmox-takeovers.json");
  expect(paths).toContain("/etc/pve/tailmox-moves");
  expect(paths.join(" ")).not.toMatch(/brought-along|left-cluster|leaving|monitor|backups|\/web|\/guard\//);
});
