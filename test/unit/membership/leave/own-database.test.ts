import { Database } from "bun:sqlite";
import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { Argv, Writer } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { makeOwnDatabase, OWN_DATABASE } from "../../../../src/membership/leave/own-database.ts";

/** /etc/pve of a cluster of three in which pve3 has guests 300 and 301. */
const FILES: Readonly<Record<string, string>> = {
  "corosync.conf": "totem {\n}\n",
  "vzdump.cron":
    "# schedule\n30 2 * * * root vzdump 100 300 --quiet 1\n0 3 * * 6 root vzdump 100\n0 4 * * 6 root vzdump --all 1 --storage own1\n",
  "datacenter.cfg": "keyboard: de\n#caf\xe9\nmigration: insecure,network=100.64.0.0/10\n",
  "tailmox-bandwidth.json": '{"schemaVersion":1,"lines":{},"ways":[],"migration":"secure"}',
  ...Object.fromEntries(
    [
      "lan.json",
      "tune.json",
      "spare-hosts",
      "takeovers.json",
      "moves/300.json",
      "upgrade.json",
      "ha-disarmed",
    ]
      .concat("lan.json.tmp.4711")
      .map((name) => [`tailmox-${name}`, "{}"]),
  ),
  "storage.cfg":
    "dir: local\n\tpath /var/lib/vz\n\nzfspool: tank\n\tpool tank\n\tnodes pve1,pve3\n\nlvm: own1\n\tvgname a\n\tnodes pve1\n\n",
  "jobs.cfg":
    "vzdump: a\n\tvmid 100,300\n\nvzdump: b\n\tall 1\n\tnode pve1\n\nvzdump: c\n\tall 1\n\n" +
    // Of these the storage and the pool are not here afterwards.
    "vzdump: d\n\tall 1\n\tstorage own1\n\nvzdump: e\n\tpool gone\n\n" +
    "vzdump: f\n\texclude 100\n\tfleecing 1,storage=own1\n\tstorage tank\n\n",
  "user.cfg":
    "user:root@pam:1:0:::::\npool:mine:words für mich:100,300:local:\npool:theirs::100::\nacl:1:/vms/100:a@pve:PVEAdmin:\nacl:1:/vms/300:a@pve:PVEAdmin:\nacl:1:/pool/theirs:a@pve:PVEAdmin:\nacl:1:/:a@pve:PVEAuditor:\n",
  "replication.cfg": "local: 100-0\n\ttarget pve3\n\n",
  "ha/resources.cfg": "vm: 100\n\tstate started\n\n",
  "ha/manager_status": "{}",
  "firewall/cluster.fw": "[OPTIONS]\nenable: 1\n",
  "firewall/100.fw": "[RULES]\n",
  "firewall/300.fw": "[RULES]\n",
  "pve-root-ca.pem": "the cluster's",
  "pve-www.key": "the cluster's",
  "authkey.pub": "the cluster's",
  "priv/authkey.key": "the cluster's",
  "priv/pve-root-ca.key": "the cluster's",
  "priv/shadow.cfg": "a:$5$x:\n",
  "priv/storage/own1.pw": "secret",
  "priv/storage/tank.master.pem": "a key",
  "priv/storage/tank.pw": "secret",
  "priv/ceph/own1.keyring": "secret",
  "priv/authorized_keys":
    "ssh-rsa A root@pve1\nssh-rsa B root@template\nssh-rsa C root@pve3\nssh-ed25519 D admin@laptop\n",
  "nodes/pve1/qemu-server/100.conf": "name: theirs\n",
  "nodes/pve1/pve-ssl.key": "theirs",
  "nodes/pve3/qemu-server/300.conf": "name: own\n",
  "nodes/pve3/lxc/301.conf": "hostname: own\n",
  "nodes/pve3/pve-ssl.pem": "by the cluster's authority",
  "nodes/pve3/host.fw": "[RULES]\n",
  "nodes/pve3/lrm_status": "{}",
};

let root: string;

beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "own-database-"));
  await mkdir(join(root, dirname(OWN_DATABASE)), { recursive: true });
  makeDatabase(join(root, "/var/lib/pve-cluster/config.db"), FILES);
});
afterEach(() => rm(root, { recursive: true, force: true }));

test("a host that leaves keeps its own guests and settings, and none of the other nodes' or tailmox's records", async () => {
  expect(await makeOwnDatabase(inRoot(), { node: "pve3", rootKeys: ["ssh-rsa B"] })).toBe(true);
  const { "storage.cfg": storages, "jobs.cfg": jobs, "user.cfg": users, ...rest } = readDatabase();
  expect(rest).toEqual({
    "vzdump.cron": "# schedule\n30 2 * * * root vzdump 300 --quiet 1\n",
    "datacenter.cfg": "keyboard: de\n#caf\xe9\nmigration: secure\n",
    "firewall/cluster.fw": "[OPTIONS]\nenable: 1\n",
    "firewall/300.fw": "[RULES]\n",
    "priv/shadow.cfg": "a:$5$x:\n",
    "priv/storage/tank.master.pem": "a key",
    "priv/storage/tank.pw": "secret",
    "priv/authorized_keys": "ssh-rsa C root@pve3\nssh-ed25519 D admin@laptop\n",
    "nodes/pve3/qemu-server/300.conf": "name: own\n",
    "nodes/pve3/lxc/301.conf": "hostname: own\n",
    "nodes/pve3/host.fw": "[RULES]\n",
  });
  expect(storages).toBe("dir: local\n\tpath /var/lib/vz\n\nzfspool: tank\n\tpool tank\n\tnodes pve3\n\n");
  expect(jobs).toBe("vzdump: a\n\tvmid 300\n\nvzdump: c\n\tall 1\n\nvzdump: f\n\tstorage tank\n\tall 1\n\n");
  expect(users).toBe(
    "user:root@pam:1:0:::::\npool:mine:words für mich:300:local:\nacl:1:/vms/300:a@pve:PVEAdmin:\nacl:1:/:a@pve:PVEAuditor:\n",
  );
});

test("a bandwidth record that cannot be read is kept, because the migration setting cannot be restored", async () => {
  await rm(join(root, "/var/lib/pve-cluster/config.db"));
  makeDatabase(join(root, "/var/lib/pve-cluster/config.db"), { ...FILES, "tailmox-bandwidth.json": "{" });
  await makeOwnDatabase(inRoot(), { node: "pve3", rootKeys: [] });
  expect(readDatabase()).toMatchObject({
    "datacenter.cfg": FILES["datacenter.cfg"],
    "tailmox-bandwidth.json": "{",
  });
});

test("a database that is already standalone is not changed", async () => {
  await rm(join(root, "/var/lib/pve-cluster/config.db"));
  makeDatabase(join(root, "/var/lib/pve-cluster/config.db"), { "datacenter.cfg": "" });
  expect(await makeOwnDatabase(inRoot(), { node: "pve3", rootKeys: ["ssh-rsa B"] })).toBe(false);
});

/** This machine with another root for all paths below /var. */
function inRoot(): Writer {
  const local = localTransport("pve3", root);
  const moved = (word: string) => word.replace(/(^|[ ])(\/var\/)/g, `$1${root}$2`);
  return { ...local, run: (argv, options) => local.run(argv.map(moved) as unknown as Argv, options) };
}

/** As pmxcfs keeps it (docs/dev/facts/proxmox.md#cluster-file-system). */
function makeDatabase(path: string, files: Readonly<Record<string, string>>): void {
  const db = new Database(path, { create: true });
  db.run(`create table tree (inode integer primary key not null, parent integer not null, version integer not null,
    writer integer not null, mtime integer not null, type integer not null, name text not null, data blob)`);
  let inode = 1;
  const add = (parent: number, type: number, name: string, data: string | null) => {
    inode += 1;
    db.run("insert into tree values (?, ?, ?, 0, 1, ?, ?, ?)", [
      ...[inode, parent, inode, type, name],
      data === null ? null : Buffer.from(data, "latin1"),
    ]);
    return inode;
  };
  const folders = new Map([[".", 0]]);
  const folderOf = (name: string): number => {
    const known = folders.get(name);
    if (known !== undefined) return known;
    const made = add(folderOf(dirname(name)), 4, name.split("/").at(-1) ?? "", null);
    folders.set(name, made);
    return made;
  };
  for (const [name, text] of Object.entries(files)) {
    add(folderOf(dirname(name)), 8, name.split("/").at(-1) ?? "", text);
  }
  db.run("insert into tree values (0, 0, ?, 0, 1, 8, '__version__', null)", [inode + 1]);
  db.close();
}

function readDatabase(): Record<string, string> {
  const db = new Database(join(root, OWN_DATABASE), { readonly: true });
  const rows = db
    .query<{ path: string; text: string }, []>(
      `with recursive p(inode, path) as (select inode, name from tree where parent = 0 and inode <> 0
       union all select t.inode, p.path || '/' || t.name from tree t join p on t.parent = p.inode)
       select path, hex(data) as text from p join tree using (inode) where type = 8`,
    )
    .all();
  db.close();
  return Object.fromEntries(
    rows.map(({ path, text }) => [path, Buffer.from(text, "hex").toString("latin1")]),
  );
}
