import { expect, test } from "bun:test";
import type { InspectedCluster, InspectedNode } from "../../../src/cluster/inspection/inspected.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { doctorLines } from "../../../src/health/report.ts";
import { parseQuorum } from "../../../src/pve/quorum.ts";
import { clusterOf, confOf, OFF } from "./cluster-of.ts";

const find = (...args: Parameters<typeof clusterOf>) => diagnose(clusterOf(...args));

test("a third vote that does not arrive is a danger, on all members or on one", () => {
  const conf = confOf(5).concat("quorum {\n  device {\n    net {\n      host: 100.64.0.9\n    }\n  }\n}\n");
  const member = (id: number, device: string): Partial<InspectedNode> => {
    const quorum = clusterOf().members[id - 1]?.quorum;
    return { conf, masterConf: conf, quorum: quorum && { ...quorum, devices: new Map([[id, device]]) } };
  };
  const cluster = (...flags: readonly [string, string, string]) =>
    find(Object.fromEntries(flags.map((device, index) => [`pve${index + 1}`, member(index + 1, device)])));
  expect(cluster("A,NV,NMW", "A,NV,NMW", "A,NV,NMW")).toMatchObject([{ id: "vote-silent", members: [] }]);
  expect(cluster("A,V,NMW", "A,V,NMW", "NR")).toMatchObject([{ id: "vote-silent", members: ["pve3"] }]);
  expect(cluster("A,V,NMW", "A,V,NMW", "A,V,NMW")).toMatchObject([{ id: "vote-odd", level: "advice" }]);
});

test("votes decide, and not how many nodes are there: three of four with the third vote are enough", () => {
  const quorum = parseQuorum(`Ring ID:          1.8d4
Quorate:          Yes
Expected votes:   4
Total votes:      3
Quorum:           3
0x00000001          1    A,V,NMW 100.64.0.1
0x00000002          1    A,V,NMW 100.64.0.2 (local)
0x00000000          1            Qdevice
`);
  const facts = clusterOf({ pve1: { quorum, group: [1, 2] }, pve2: { quorum, group: [1, 2] }, pve3: OFF });
  expect(doctorLines(facts, [])[0]).toBe("tailmox  nothing to fix  3 of 4 votes, none may fail");
  expect(diagnose(facts)).toMatchObject([
    { id: "member-away", why: "The remaining nodes have quorum. No further node may fail." },
  ]);
});

test("a third vote that has given up one of two members is a danger while both are up", () => {
  const conf = confOf(5)
    .replace(/ {2}node \{\n {4}name: pve3[^}]*\}\n/, "")
    .concat("quorum {\n  device {\n    net {\n      host: 100.64.0.9\n    }\n  }\n}\n");
  // As corosync-quorumtool -siH shows it: the vote counts on pve1 alone.
  const seenBy = (local: 1 | 2) =>
    parseQuorum(`Ring ID:          1.3a
Quorate:          Yes
Expected votes:   3
Total votes:      ${local === 1 ? 3 : 2}
Quorum:           2
0x00000001          1    A,V,NMW 100.64.0.1${local === 1 ? " (local)" : ""}
0x00000002          1         NR 100.64.0.2${local === 2 ? " (local)" : ""}
0x00000000          ${local === 1 ? "1            Qdevice" : "0            Qdevice (votes 1)"}
`);
  const own = { conf, masterConf: conf };
  const pair = (second: Partial<InspectedNode>): InspectedCluster => {
    const { name, members } = clusterOf({ pve1: { ...own, quorum: seenBy(1) }, pve2: second });
    return { name, members: members.slice(0, 2) };
  };
  const answering = pair({ ...own, quorum: seenBy(2) });
  expect(diagnose(answering)).toMatchObject([
    {
      id: "vote-silent",
      level: "danger",
      members: ["pve2"],
      why: expect.stringContaining("pve2 may lose quorum"),
    },
  ]);
  // Whoever switches pve1 off stops the cluster.
  expect(doctorLines(answering, [])[0]).toContain("2 of 3 votes, none may fail");
  // The other member knows it, too.
  expect(diagnose(pair({ ...OFF, silent: "no monitor" }))).toMatchObject([
    { id: "vote-silent", members: ["pve2"] },
  ]);
});

test("nodes with one id are named, and a file with them is given to nobody", () => {
  const conf = confOf(6).replace(/nodeid: \d/g, "nodeid: 1");
  const own = { conf, masterConf: conf };
  // On pve3 the file is still the one from before.
  const running = find({ pve1: own, pve2: own, pve3: { masterConf: conf } });
  const what = "in corosync.conf, pve1 and pve2 and pve3 have the same nodeid 1";
  expect(running).toMatchObject([{ id: "same-nodeid", level: "danger", what }]);
  const down = { ...own, quorum: undefined, group: undefined, units: new Map([["corosync", "failed"]]) };
  expect(find({ pve1: down, pve2: down, pve3: down })).toMatchObject([
    { id: "same-nodeid", level: "broken" },
  ]);
});

test("two_node lets both sides write, and is a danger before it happens; in the wrong section it does nothing", () => {
  const having = (text: string) => ({ conf: text, masterConf: text });
  const all = (text: string) => find({ pve1: having(text), pve2: having(text), pve3: having(text) });
  expect(all(`${confOf(5)}quorum {\n  two_node: 1\n  wait_for_all: 0\n}\n`)).toMatchObject([
    { id: "two-node", level: "danger", fix: expect.stringContaining("tailmox qdevice add") },
  ]);
  const expecting = (votes: number) => all(`${confOf(5)}quorum {\n  expected_votes: ${votes}\n}\n`);
  expect(expecting(1)).toMatchObject([
    { id: "two-node", what: expect.stringContaining("expected_votes: 1") },
  ]);
  expect(expecting(3)).toEqual([]);
  const misplaced = confOf(5).replace("totem {\n", "totem {\n  two_node: 1\n  wait_for_all: 0\n");
  expect(all(misplaced)).toMatchObject([
    {
      ...{ id: "stray-key", level: "advice", why: expect.stringContaining("needs both votes") },
      what: "corosync ignores two_node and wait_for_all in the totem section of corosync.conf",
    },
  ]);
  const others = confOf(5).concat("quorum {\n  token: 10000\n  provider: corosync_votequorum\n}\n");
  expect(all(others)).toMatchObject([{ id: "stray-key", fix: expect.stringContaining("the totem section") }]);
});
