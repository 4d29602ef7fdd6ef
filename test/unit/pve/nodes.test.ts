import { describe, expect, test } from "bun:test";
import { openCluster } from "../../../src/cluster/cluster.ts";
import type { LockOptions } from "../../../src/cluster/lock.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost, type SshLogin, type Writer } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { LOCAL_CONF } from "../../../src/pve/corosync/files.ts";
import { knownHostsFile } from "../../../src/pve/ssh.ts";
import { fakeHost } from "../fake-host.ts";

/** The file does not list the nodes in the order of their IDs. */
const IDS = [3, 1, 2];
const CONF = `nodelist {
${IDS.map((id) => `node {\nname: pve${id}\nnodeid: ${id}\nring0_addr: 100.64.0.${id}\n}`).join("\n")}
}
totem {
cluster_name: tailmox
}
`;

interface Situation {
  readonly online?: readonly number[];
  /** What ssh prints for the nodes that cannot be logged in to. */
  readonly sshErrors?: Readonly<Record<string, string>>;
}

/** A cluster of three nodes, opened on pve3 under the name "this host". */
function open({ online = IDS, sshErrors = {} }: Situation = {}) {
  const quorum = [
    `Quorate: ${online.length > 1 ? "Yes" : "No"}\nExpected votes: 3\nTotal votes: ${online.length}`,
    ...online.map((id) => `0x0000000${id} 1 100.64.0.${id}`),
  ].join("\n");
  const keys = IDS.map((id) => [knownHostsFile(`pve${id}`), `pve${id} ssh-rsa KEY${id}\n`]);
  const answers = { "uname -n": "pve3.example\n", "corosync-quorumtool": quorum, "systemctl show": "" };
  const here = fakeHost({ [LOCAL_CONF]: CONF, ...Object.fromEntries(keys) }, answers);
  const other = fakeHost({}, { ...answers, true: "" });
  const logins: string[] = [];
  const ssh = ({ name, address, key }: SshLogin): Writer => {
    logins.push(`${address} ${key.key}`);
    const stderr = sshErrors[name];
    const { transport } = stderr === undefined ? other : fakeHost({}, { true: { exitCode: 255, stderr } });
    return { ...transport, name };
  };
  const host = openHost({ ...here.transport, name: "this host" }, openGate(noJournal), noJournal, {
    ssh,
    tryTcp: async () => ({ kind: "refused" }),
  });
  return { cluster: openCluster(host), logins, remoteChanges: other.changes };
}

const TIMED_OUT = "ssh: connect to host 100.64.0.1 port 22: Connection timed out";
const DENIED = "root@100.64.0.2: Permission denied (publickey).";

describe("logging in to a node", () => {
  test("uses its address on link 0 and its recorded host key, unless others are given", async () => {
    const { cluster, logins } = open();
    await cluster.node("pve1");
    await cluster.node({ name: "pve1", address: "192.168.1.11" });
    await cluster.node({ name: "pve1", address: "100.64.0.1", key: { type: "ssh-rsa", key: "NOTED" } });
    expect(logins).toEqual(["100.64.0.1 KEY1", "192.168.1.11 KEY1", "100.64.0.1 NOTED"]);
  });

  test("needs no SSH for this node, even if messages call it by another name", async () => {
    const { cluster, logins } = open();
    expect(await cluster.node("pve3")).toBe(cluster.here);
    expect(logins).toEqual([]);
  });

  test("refuses a name that is not in the cluster", async () => {
    await expect(open().cluster.tryNode("pve9")).rejects.toMatchObject({ code: "E_NO_SUCH_NODE" });
  });

  test("advises by the cause of a failure, and names every node that failed", async () => {
    const { cluster } = open({ sshErrors: { pve1: TIMED_OUT, pve2: DENIED } });
    const code = "E_MEMBER_UNREACHED";
    await expect(cluster.node("pve1")).rejects.toMatchObject({ code, message: "pve1 is unreachable" });
    await expect(cluster.node("pve2")).rejects.toMatchObject({
      code,
      fix: expect.stringContaining("pvecm updatecerts"),
    });
    await expect(cluster.nodes(["pve1", "pve2", "pve3"])).rejects.toThrow(
      `cannot log in to pve1 (ssh as root: ${TIMED_OUT}), pve2 (ssh as root: ${DENIED})`,
    );
    expect(await cluster.tryNode("pve2")).toMatchObject({ kind: "not reached", stderr: DENIED });
  });

  test("advises no new keys if a site with several nodes has lost its power", async () => {
    const { cluster } = open({ sshErrors: { pve1: TIMED_OUT, pve2: TIMED_OUT } });
    await expect(cluster.nodes(["pve1", "pve2"])).rejects.toMatchObject({ fix: "tailmox status" });
  });
});

describe("the cluster-wide lock", () => {
  test.each<[string, Situation, LockOptions, string]>([
    ["the node with the lowest ID", {}, {}, "pve1"],
    ["the next node while that one is offline", { online: [2, 3] }, {}, "pve2"],
    ["the next node if that one is leaving", {}, { without: "pve1" }, "pve2"],
    ["the node with the lowest ID if this node has no quorum", { online: [3] }, {}, "pve1"],
  ])("is on %s", async (_title, situation, options, expected) => {
    const { cluster } = open(situation);
    expect(await cluster.withLock("is testing", async ({ name }) => name, options)).toBe(expected);
  });

  test("is never moved to another node because of an SSH failure", async () => {
    const { cluster, remoteChanges } = open({ sshErrors: { pve1: TIMED_OUT } });
    const work = cluster.withLock("is testing", async () => "done");
    await expect(work).rejects.toMatchObject({ code: "E_MEMBER_UNREACHED" });
    expect(remoteChanges).toEqual([]);
  });

  test("is held around the work, under this node's name and address", async () => {
    const { cluster, remoteChanges } = open();
    await cluster.withLock("is testing", async () => remoteChanges.push("work"));
    expect(remoteChanges).toEqual([
      expect.stringContaining("--description=pve3 (100.64.0.3) is testing -- sleep 20"),
      "work",
      "run systemctl stop tailmox-join-lock.service",
    ]);
  });

  test("reuses a connection that the caller has opened at another address", async () => {
    const { cluster, logins } = open();
    const reached = [await cluster.node({ name: "pve1", address: "192.168.1.11" })];
    await cluster.withLock("is testing", async () => undefined, { reached });
    expect(logins).toEqual(["192.168.1.11 KEY1"]);
  });
});
