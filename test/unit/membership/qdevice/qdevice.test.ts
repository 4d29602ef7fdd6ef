import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { addQdevice } from "../../../../src/membership/qdevice/qdevice.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";
import { silentProgress } from "../up/options.ts";

const OPTIONS = { yes: true, dryRun: false, address: undefined, acceptRisks: [] };

/** Of `members` members those with the numbers `present` are there; pve1 is asked. */
function cluster(members: number, present: readonly number[], quorum = "") {
  const ids = Array.from({ length: members }, (_, index) => index + 1);
  const node = (id: number) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n }\n`;
  const rows = present.map((id) => `0x0000000${id}          1 100.64.0.${id}${id === 1 ? " (local)" : ""}\n`);
  return fakeHost(
    {
      "/etc/os-release": 'VERSION_ID="13"\nVERSION_CODENAME=trixie\n',
      "/etc/pve/.members":
        '{"nodename": "pve1", "version": 3, "cluster": {"name": "tailmox", "version": 1, "nodes": 2, "quorate": 1}}',
      "/etc/pve/corosync.conf": `totem {\n cluster_name: tailmox\n config_version: 3\n}\nnodelist {\n${ids.map(node).join("")}}\nquorum {\n${quorum} provider: corosync_votequorum\n}\n`,
      "/etc/pve/nodes/pve1/pve-ssl.pem": "",
      "/etc/pve/nodes/pve1/qemu-server/200.conf": "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n",
      "/etc/pve/nodes/pve2/ssh_known_hosts": "pve2 ssh-rsa AAAA\n",
    },
    {
      pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
      "uname -n": "pve1\n",
      "pvecm status": `Quorate:          Yes\nExpected votes:   ${members}\nTotal votes:      ${present.length}\n${rows.join("")}`,
    },
  );
}

/** A Debian machine in the tailnet, unless something is said of it. */
function witness(answers: Answers = {}, link = "", tags: readonly string[] = ["tag:vote"]) {
  const Self = { TailscaleIPs: ["100.64.0.9"], Tags: tags };
  const status = JSON.stringify({ Version: "1.90.1-t1", BackendState: "Running", TUN: true, Self });
  return fakeHost(
    {},
    {
      "ip -json address show": `[{"ifname":"eth0","address":"${link}"}]`,
      "tailscale status --json": status,
      "tailscale debug prefs": "{}",
      "dpkg-query -W apt": "apt 3.0\n",
      ...answers,
    },
  );
}

async function add(here: ReturnType<typeof fakeHost>, there = witness()) {
  const gate = openGate(noJournal);
  const ui = { progress: silentProgress, journal: noJournal, ask: undefined, gate };
  const open = ({ transport }: typeof here) => openHost(transport, gate, noJournal);
  const refused = await addQdevice(openCluster(open(here)), open(there), OPTIONS, ui).then(
    () => "it was not refused",
    (error: { code: string; message: string }) => `${error.code}: ${error.message}`,
  );
  expect([here.changes, there.changes]).toEqual([[], []]);
  return refused;
}

test("a vote is refused to an odd number of members, and to a cluster that is not complete", async () => {
  expect(await add(cluster(3, [1, 2, 3]))).toBe(
    'E_VOTE_ODD: "tailmox" has 3 nodes and does not need a QDevice: 1 may fail',
  );
  expect(await add(cluster(4, [1, 2, 3]))).toBe(
    'E_CLUSTER_NOT_WHOLE: all nodes of "tailmox" must be online: pve4 is offline',
  );
  expect(await add(cluster(2, [1, 2], " two_node: 1\n"))).toContain("the quorum section sets two_node");
});

test("a vote host is refused that is a member, a guest, tagged as a member, no Debian, or out of reach", async () => {
  const refusal = (...answers: Parameters<typeof witness>) => add(cluster(2, [1, 2]), witness(...answers));
  expect(await refusal({}, "100.64.0.2")).toContain('E_VOTE_HOST: pve1 is a node of "tailmox"');
  expect(await refusal({}, "bc:24:11:00:00:01")).toBe("E_RISK: pve1 is guest 200 of this cluster");
  expect(await refusal({}, "", ["tag:tailmox"])).toContain("has the tag tag:tailmox");
  expect(await refusal({ "dpkg-query -W apt": { exitCode: 127, stderr: "" } })).toContain(
    "does not have apt",
  );
  const apart = { "tailscale status --json": { exitCode: 127, stderr: "not found" } };
  expect(await refusal(apart)).toContain("has no tailnet address");
});

test("a second vote host is refused while there is one", async () => {
  const device = " device {\n  model: net\n  net {\n   host: 192.0.2.1\n  }\n }\n";
  expect(await add(cluster(2, [1, 2], device))).toContain("E_VOTE_THERE: the cluster already has a QDevice");
});
