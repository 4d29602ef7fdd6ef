import { expect, test } from "bun:test";
import { editHosts, namesOfAll } from "../../../../src/cluster/hosts-file.ts";
import { closedGate, openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { findNodesLackingNames, updateNodeNames } from "../../../../src/membership/steps/node-names.ts";
import { fakeHost } from "../../fake-host.ts";

const block = (...lines: string[]) =>
  [
    "# BEGIN tailmox: addresses in the tailnet. tailmox rewrites these lines.",
    ...lines,
    "# END tailmox",
    "",
  ].join("\n");
const node = (id: number) =>
  `  node {\n    name: pve${id}\n    nodeid: ${id}\n    ring0_addr: 100.64.0.${id}\n  }\n`;
const CONF = `nodelist {\n${[1, 2, 3, 4].map(node).join("")}}\ntotem {\n  cluster_name: tailmox\n}\n`;
const own = {
  "/etc/pve/.members": '{"nodename": "pve4", "version": 1}',
  "/etc/pve/corosync.conf": CONF,
  "/etc/hosts": block("100.64.0.4 pve4.ts.net pve4", "100.64.0.1 pve1"),
};

test("after a join, every reachable node has all names, and the lock is released", async () => {
  const here = fakeHost(own, { "corosync-quorumtool -siH": "" });
  const founder = fakeHost({ "/etc/hosts": block("100.64.0.1 pve1.ts.net pve1") }, {});
  const byHand = fakeHost({ "/etc/hosts": "192.168.1.3 pve3\n" }, {});
  const open = ({ transport }: typeof here) => openHost(transport, openGate(noJournal), noJournal);
  let released = 0;
  const step = updateNodeNames({
    ...{ node: "pve4", dnsName: "pve4.ts.net", address: "100.64.0.4" },
    reach: async ({ name }) => {
      if (name === "pve2") return "ssh as root: no answer";
      return open(name === "pve1" ? founder : byHand);
    },
    lock: {
      release: async () => {
        released += 1;
      },
    },
  });
  const result = await step.do(open(here), () => undefined);
  expect(result).toEqual({
    warning: "updated on 2 of 3 other nodes; run tailmox up later on pve2 (ssh as root: no answer)",
  });
  expect(released).toBe(1);
  expect(await here.transport.text("/etc/hosts")).toBe(
    block("100.64.0.4 pve4.ts.net pve4", "100.64.0.1 pve1", "100.64.0.2 pve2", "100.64.0.3 pve3"),
  );
  expect(await founder.transport.text("/etc/hosts")).toBe(
    block("100.64.0.1 pve1.ts.net pve1", "100.64.0.2 pve2", "100.64.0.3 pve3", "100.64.0.4 pve4"),
  );
  // What it publishes of itself is not changed from here.
  expect(await byHand.transport.text("/etc/hosts")).toBe(
    `192.168.1.3 pve3\n${block("100.64.0.1 pve1", "100.64.0.2 pve2", "100.64.0.4 pve4")}`,
  );
  const changes = [...here.changes, ...founder.changes, ...byHand.changes].join("\n");
  // Else a power cut soon after would take the new host's ssh key from them.
  for (const member of [founder, byHand])
    expect(member.changes.at(-1)).toMatch(/^run sync --file-system .*pve-cluster/);
  expect(changes.match(/write \/var\/lib\/tailmox\/backups\/hosts-/g)).toHaveLength(3);
  expect(changes).not.toMatch(/systemctl .*pve-cluster/);
});

test("a node lacks names only if it is online, can be read, and has an incomplete /etc/hosts", async () => {
  const member = (id: number) => ({ name: `pve${id}`, id, link0: `100.64.0.${id}`, online: id !== 5 });
  const members = [1, 2, 3, 4, 5].map((id) => ({ ...member(id), votes: 1, published: undefined }));
  const all = namesOfAll({ name: "pve1", address: "100.64.0.1", dnsName: "pve1.ts.net" }, members);
  const hosts = new Map([
    ["pve1", editHosts("", all)],
    ["pve2", block("100.64.0.2 pve2")],
    ["pve5", ""],
  ]);
  const asked: string[] = [];
  const lacking = await findNodesLackingNames("pve4", members, async ({ name }) => {
    asked.push(name);
    const text = hosts.get(name);
    if (text === undefined) return "ssh as root: no answer";
    return openHost(fakeHost({ "/etc/hosts": text }, {}).transport, closedGate, noJournal);
  });
  expect(lacking).toEqual(["pve2"]);
  expect(asked).toEqual(["pve1", "pve2", "pve3"]);
});
