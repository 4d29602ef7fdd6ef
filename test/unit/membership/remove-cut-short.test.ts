import { expect, test } from "bun:test";
import { openCluster } from "../../../src/cluster/cluster.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { fakeHost } from "../fake-host.ts";
import { endedAfter } from "./ended-after.ts";
import { silentProgress } from "./up/options.ts";

const node = (id: number) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n }\n`;
const conf = (...ids: number[]) =>
  `totem {\n cluster_name: tailmox\n}\nnodelist {\n${ids.map(node).join("")}}\n`;
const status = (quorate: "Yes" | "No", expected: number) =>
  `Quorate:          ${quorate}\nExpected votes:   ${expected}\nTotal votes:      1\n0x00000001          1 100.64.0.1 (local)\n`;

/** pve1 goes on alone; pve2 is off, with a guest on a shared storage and one on a disk of its own. */
const FILES = {
  "/etc/os-release": 'VERSION_ID="13"\nVERSION_CODENAME=trixie\n',
  "/etc/hosts":
    "127.0.0.1 localhost\n# BEGIN tailmox: addresses in the tailnet. tailmox rewrites these lines.\n" +
    "100.64.0.1 pve1\n100.64.0.2 pve2\n# END tailmox\n",
  "/etc/pve/.members":
    '{"nodename": "pve1", "version": 3, "cluster": {"name": "tailmox", "version": 1, "nodes": 2, "quorate": 1}}',
  "/etc/pve/corosync.conf": conf(1, 2),
  "/etc/pve/storage.cfg": "nfs: nas\n\tserver 10.0.0.1\n\nlvm: own2\n\tvgname a\n\tnodes pve2\n\n",
  "/etc/pve/replication.cfg": "local: 100-0\n\ttarget pve2\n\n",
  "/etc/pve/jobs.cfg": "vzdump: a\n\tvmid 200,201\n\tnode pve2\n\n",
  "/etc/pve/ha/resources.cfg": "vm: 200\n\tstate started\n\nvm: 100\n\tstate started\n\n",
  "/etc/pve/priv/authorized_keys": "ssh-rsa A root@pve1\nssh-rsa B root@pve2\n",
  "/etc/pve/nodes/pve1/qemu-server/100.conf": "name: here\n",
  "/etc/pve/nodes/pve2/qemu-server/200.conf": "name: shared\nscsi0: nas:200/vm-200-disk-0.raw\n",
  "/etc/pve/nodes/pve2/qemu-server/201.conf": "name: own\nscsi0: own2:vm-201-disk-0\n",
};

test("a removal that is ended after any of its changes comes to the same end in a second run", async () => {
  const whole = cluster();
  await remove(whole.transport);
  const wanted = await stateOf(whole.transport);
  expect(wanted).toEqual({
    "/etc/pve/corosync.conf": conf(1),
    "/etc/pve/storage.cfg": "nfs: nas\n\tserver 10.0.0.1\n\n",
    "/etc/pve/replication.cfg": "",
    "/etc/pve/jobs.cfg": "vzdump: a\n\tvmid 200\n\n",
    "/etc/pve/ha/resources.cfg": "vm: 100\n\tstate started\n\n",
    "/etc/pve/priv/authorized_keys": "ssh-rsa A root@pve1\n",
    names: "pve1",
    nodes: "pve1",
    guests: "100.conf 200.conf",
  });
  expect(whole.changes.length).toBeGreaterThan(20);
  for (let after = 1; after < whole.changes.length; after++) {
    const { transport, changes } = cluster();
    const died = Promise.withResolvers<void>();
    await Promise.race([remove(endedAfter(transport, changes, after, died.resolve)), died.promise]);
    // When only the lock was left to be released, nothing is left of the node.
    const again = await remove(transport).catch((error: unknown) => error);
    if (again instanceof Error) expect(again).toMatchObject({ code: "E_NO_SUCH_NODE" });
    expect([changes[after - 1], await stateOf(transport)]).toEqual([changes[after - 1], wanted]);
  }
}, 300_000);

test("what a dead host has left is not taken from another host of its name that has joined meanwhile", async () => {
  const { transport, changes } = cluster(conf(1), (files) => {
    files.set("/etc/pve/corosync.conf", conf(1, 2).replace("100.64.0.2", "100.64.0.9"));
  });
  await expect(remove(transport)).rejects.toMatchObject({ code: "E_CLUSTER_CHANGED" });
  expect(changes.join("\n")).not.toMatch(/delnode|rm -r|authorized_keys/);
});

async function remove(transport: Writer): Promise<unknown> {
  const gate = openGate(noJournal);
  const ui = { progress: silentProgress, journal: noJournal, ask: undefined, gate };
  const options = {
    node: "pve2",
    yes: true,
    dryRun: false,
    acceptRisks: ["alone"],
    plane: undefined,
  } as const;
  return removeFromCluster(openCluster(openHost(transport, gate, noJournal)), options, ui);
}

async function stateOf(transport: Writer): Promise<Record<string, string | undefined>> {
  const paths = Object.keys(FILES).filter((path) => /\.cfg$|corosync.conf$|authorized_keys$/.test(path));
  const texts = await Promise.all(paths.map(async (path) => [path, await transport.text(path)] as const));
  const names = async (path: string) => (await transport.list(path)).join(" ");
  return {
    ...Object.fromEntries(texts),
    names: (await transport.text("/etc/hosts"))?.match(/pve\d/g)?.join(" "),
    nodes: await names("/etc/pve/nodes"),
    guests: await names("/etc/pve/nodes/pve1/qemu-server"),
  };
}

/** `locked` is what happened until the lock was free. */
function cluster(first = conf(1, 2), locked: (files: Map<string, string>) => void = () => undefined) {
  const answers = {
    pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
    "uname -n": "pve1\n",
    "corosync-quorumtool -siH": first.includes("pve2") ? status("No", 2) : status("Yes", 1),
    "pvesh get /nodes/pve1/storage/nas": '[{"volid": "nas:200/vm-200-disk-0.raw"}]',
    "pvesh get": "[]",
    "systemctl show": "",
    "ha-manager status": "quorum OK\n",
    ping: "",
    "ssh-keyscan": "",
    find: "",
    diff: "",
  };
  return fakeHost({ ...FILES, "/etc/pve/corosync.conf": first }, answers, (line, files, now) => {
    if (line.includes("--unit=tailmox-join-lock")) locked(files);
    if (line.startsWith("pvecm expected")) now["corosync-quorumtool -siH"] = status("Yes", 1);
    if (line === "pvecm delnode pve2") files.set("/etc/pve/corosync.conf", conf(1));
    if (line.startsWith("flock ")) {
      const keys = files.get("/etc/pve/priv/authorized_keys") ?? "";
      files.set("/etc/pve/priv/authorized_keys", keys.replace(/.* root@pve2\n/, ""));
    }
    const [, folder] = /^rm -r -- (\S+)/.exec(line) ?? [];
    for (const path of folder === undefined ? [] : [...files.keys()]) {
      if (path.startsWith(`${folder}/`)) files.delete(path);
    }
    return undefined;
  });
}
