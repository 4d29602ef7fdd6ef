import { expect, test } from "bun:test";
import { openGate } from "../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { openCluster } from "../../../src/pve/cluster.ts";
import { fakeHost } from "../fake-host.ts";
import { endedAfter } from "./ended-after.ts";
import { silentProgress } from "./up/options.ts";

const CONF =
  "totem {\n cluster_name: tailmox\n}\nnodelist {\nnode {\n name: pve1\n nodeid: 1\n ring0_addr: 100.64.0.1\n }\n}\n";
const DATABASE = "/var/lib/pve-cluster/config.db";
const GUEST = { "/etc/pve/nodes/pve1/qemu-server/100.conf": "name: here\n" };
/** What pmxcfs shows of each of the two databases. */
const MEMBER = {
  ...GUEST,
  "/etc/pve/.members":
    '{"nodename": "pve1", "version": 3, "cluster": {"name": "tailmox", "version": 1, "nodes": 1, "quorate": 1}}',
  "/etc/pve/corosync.conf": CONF,
};
const STANDALONE = { ...GUEST, "/etc/pve/.members": '{"nodename": "pve1", "version": 1}' };

test("the last member that is ended after any command while it leaves is standalone after a second run", async () => {
  const whole = cluster();
  await leave(whole.transport);
  await expectLeft(whole.transport);
  expect(whole.changes.length).toBeGreaterThan(25);
  for (let after = 1; after < whole.changes.length; after++) {
    const { transport, changes } = cluster();
    const died = Promise.withResolvers<void>();
    await Promise.race([leave(endedAfter(transport, changes, after, died.resolve)), died.promise]);
    const again = await leave(transport).catch((error: unknown) => error);
    if (again instanceof Error)
      expect([changes[after - 1], again]).toMatchObject([{}, { code: "E_NO_CLUSTER" }]);
    await expectLeft(transport);
  }
}, 60_000);

async function leave(transport: Writer): Promise<unknown> {
  const gate = openGate(noJournal);
  const ui = { progress: silentProgress, journal: noJournal, ask: undefined };
  return leaveCluster(
    openCluster(openHost(transport, gate, noJournal)),
    { yes: true, dryRun: false, acceptRisks: [] },
    ui,
  );
}

async function expectLeft(transport: Writer): Promise<void> {
  expect(await transport.text(DATABASE)).toBe("own");
  expect(await transport.text("/etc/pve/corosync.conf")).toBeUndefined();
  expect(await transport.list("/etc/corosync")).toEqual([]);
  expect(await transport.list("/etc/pve/nodes/pve1/qemu-server")).toEqual(["100.conf"]);
  expect(await transport.text("/var/lib/tailmox/leaving.json")).toBeUndefined();
}

/** The only member of its cluster; its database is one word, which sqlite3 and pmxcfs read. */
function cluster() {
  const rows = (...paths: string[]) =>
    JSON.stringify(paths.map((path, index) => ({ inode: index + 1, type: 8, path, text: null })));
  const answers = {
    pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
    "uname -n": "pve1\n",
    "pvecm status":
      "Quorate:          Yes\nExpected votes:   1\nTotal votes:      1\n0x00000001          1 a (local)\n",
    "pvesh get": "{}",
    "systemctl show": "ActiveState=inactive\n",
    "sqlite3 -json": rows("corosync.conf", "datacenter.cfg"),
    [`sqlite3 ${DATABASE}.own pragma`]: "ok\n0\n1\n",
    find: "",
    diff: "",
  };
  const first = {
    ...MEMBER,
    [DATABASE]: "cluster",
    "/etc/os-release": 'VERSION_ID="13"\nVERSION_CODENAME=trixie\n',
    "/etc/corosync/corosync.conf": CONF,
    "/etc/corosync/authkey": "secret",
  };
  return fakeHost(first, answers, (line, files, now) => {
    if (line.startsWith("sqlite3 -bail")) files.set(`${DATABASE}.own`, "own");
    const isOwn = files.get(DATABASE) === "own";
    if (isOwn) now["sqlite3 -json"] = rows("datacenter.cfg");
    if (line.startsWith("systemctl stop pve-cluster")) {
      for (const path of [...files.keys()]) if (path.startsWith("/etc/pve/")) files.delete(path);
    }
    if (line.startsWith("systemctl start pve-cluster")) {
      for (const [path, text] of Object.entries(isOwn ? STANDALONE : MEMBER)) files.set(path, text);
    }
    if (line.startsWith("rm -")) for (const path of line.split(" ")) files.delete(path);
    return undefined;
  });
}
