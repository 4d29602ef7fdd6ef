import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { openGate } from "../../../../src/host/gate.ts";
import { type Argv, type Host, openHost } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { finishImport, revertImport } from "../../../../src/membership/import/import.ts";
import {
  formatOwed,
  IMPORT_RECORD,
  memberFor,
  readRecords,
  setAside,
  writeRecord,
} from "../../../../src/state/records/imports.ts";

let root: string;
beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "brought-"));
});
afterEach(() => rm(root, { recursive: true, force: true }));

const TOKEN = "anna@pve!ci 11111111-0000-4000-8000-000000000000\n";
const STORAGE = "nfs: nas\n\tserver 192.0.2.9\n\n";

/** A host with these files; its commands see its own /etc/pve. */
async function hostWith(name: string, files: Readonly<Record<string, string>>): Promise<Host> {
  for (const [path, text] of Object.entries({ "/etc/pve/.members": "{}", ...files })) {
    await mkdir(join(root, name, dirname(path)), { recursive: true });
    await writeFile(join(root, name, path), text);
  }
  const local = localTransport(name, join(root, name));
  const moved = (word: string) => (word === "/etc/pve" ? join(root, name, word) : word);
  const run: typeof local.run = (argv, options) => local.run(argv.map(moved) as unknown as Argv, options);
  return openHost({ ...local, run }, openGate(noJournal), noJournal);
}

/** A member of "home", as most clusters are called, with what a join that broke off has put there. */
const memberOf = (name: string, authority: string, more: Readonly<Record<string, string>> = {}) =>
  hostWith(name, {
    "/etc/pve/corosync.conf": "totem {\n  cluster_name: home\n}\n",
    "/etc/pve/pve-root-ca.pem": authority,
    ...more,
  });

async function joinerWithRecord(files: Readonly<Record<string, string>> = {}): Promise<Host> {
  const host = await hostWith("pve3", files);
  const changes = [
    [
      { path: "priv/token.cfg", was: "bob@pve!x 2\n", is: `bob@pve!x 2\n${TOKEN}` },
      { path: "priv/storage/nas.pw", was: undefined, is: "secret" },
    ],
    [{ path: "storage.cfg", was: "dir: local\n\n", is: `dir: local\n\n${STORAGE}` }],
  ];
  await writeRecord(host, {
    cluster: "home",
    authority: "first",
    node: "pve3",
    changes,
    storages: [["nas", "nas"]],
    at: 17,
  });
  return host;
}

test("what a join has left is taken out of the cluster that has it, and of no other of the same name", async () => {
  const host = await joinerWithRecord();
  const other = await memberOf("pve1", "second", { "/etc/pve/storage.cfg": STORAGE });
  expect(await revertImport(host, [other])).toBeUndefined();
  expect(await other.text("/etc/pve/storage.cfg")).toBe(STORAGE);
  // The record outlives the next join, which writes its own.
  await setAside(host);
  expect(await host.text(IMPORT_RECORD)).toBeUndefined();
  const [record] = await readRecords(host);
  expect(record && (await memberFor(record, [other]))).toBeUndefined();

  const right = await memberOf("pve2", "first", {
    "/etc/pve/priv/token.cfg": `bob@pve!x 2\n${TOKEN}eva@pve!since 3\n`,
    "/etc/pve/priv/storage/nas.pw": "secret",
    "/etc/pve/storage.cfg": `dir: local\n\n${STORAGE}dir: since\n\n`,
  });
  expect(await revertImport(host, [other, right])).toBeUndefined();
  expect(await right.text("/etc/pve/priv/token.cfg")).toBe("bob@pve!x 2\neva@pve!since 3\n");
  expect(await right.text("/etc/pve/storage.cfg")).toBe("dir: local\n\ndir: since\n\n");
  expect(await right.list("/etc/pve/priv/storage")).toEqual([]);
  expect(await readRecords(host)).toEqual([]);
});

test("a host that made a cluster of its own since then keeps the record", async () => {
  const conf = "totem {\n  cluster_name: home\n}\n";
  const host = await joinerWithRecord({
    "/etc/pve/corosync.conf": conf,
    "/etc/pve/pve-root-ca.pem": "its own",
  });
  expect(await finishImport(host, () => undefined)).toBeUndefined();
  expect(await readRecords(host)).toHaveLength(1);
});

test("where that cluster cannot be reached the plan names each secret that it has", async () => {
  const [record] = await readRecords(await joinerWithRecord());
  expect(record && formatOwed(record)).toBe(
    '"home" still has settings from an interrupted join of this host, and is unreachable from here. Change the ' +
      'secrets that they contain: API token anna@pve!ci, password or key of the storage "nas". To clean up, run tailmox ' +
      "remove pve3 on one of its nodes, then delete the record on this host: rm /var/lib/tailmox/brought-along-17.json",
  );
});
