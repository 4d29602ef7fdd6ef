import { expect, test } from "bun:test";
import {
  changedEntries,
  HA_FILES,
  JOB_FILES,
  withoutNode,
} from "../../../../src/membership/remove/references.ts";
import type { Parting } from "../../../../src/membership/shared-steps.ts";

/** pve3 is gone: 300 lives on pve1 now, where its copies were, 301 went with it, 302 was always on pve2. */
const PARTING: Parting = {
  node: "pve3",
  gone: new Set(["301"]),
  homes: new Map([
    ["300", "pve1"],
    ["302", "pve2"],
  ]),
  outOfHa: new Set(["300", "301"]),
  remaining: ["pve1", "pve2"],
};

test("a storage loses the node from its list, and goes where only that node had it", () => {
  const text = `dir: local
	path /var/lib/vz
	content iso,backup

zfspool: tank
	pool tank
	nodes pve1,pve3
	content images

lvmthin: own3
	vgname pve
	nodes pve3

`;
  expect(edit("storage.cfg", text)).toEqual([
    text.replace("pve1,pve3", "pve1").replace(/lvmthin: own3[\s\S]*$/, ""),
    ["storage tank", "storage own3"],
  ]);
});

test("replication jobs go that lead to the node, came from a guest that went, or would be turned round", () => {
  const text = `local: 300-0
	target pve1
	source pve3

local: 300-1
	target pve2

local: 301-0
	target pve1

local: 302-0
	target pve3

local: 302-1
	target pve1

`;
  const [after, entries] = edit("replication.cfg", text);
  expect(after).toBe("local: 300-1\n\ttarget pve2\n\nlocal: 302-1\n\ttarget pve1\n\n");
  expect(entries).toEqual(["replication job 300-0", "replication job 301-0", "replication job 302-0"]);
});

test("a backup job of some guests follows them, one of all guests of the node goes", () => {
  const text = `vzdump: a
	all 1
	node pve3

vzdump: b
	vmid 300,301
	node pve3
	schedule 02:00

vzdump: c
	all 1

vzdump: d
	vmid 301

realm-sync: e
	realm ldap

`;
  expect(edit("jobs.cfg", text)[0]).toBe(
    "vzdump: b\n\tvmid 300\n\tschedule 02:00\n\nvzdump: c\n\tall 1\n\nrealm-sync: e\n\trealm ldap\n\n",
  );
});

test("HA forgets the node and its guests, and keeps rules that still say something", () => {
  const resources = "vm: 300\n\tstate started\n\nct: 301\n\nvm: 302\n\tgroup near\n\n";
  expect(edit("resources.cfg", resources)[1]).toEqual(["HA resource vm:300", "HA resource ct:301"]);
  const rules = `node-affinity: near
	nodes pve1:2,pve3:1
	resources vm:300,vm:302

node-affinity: only3
	nodes pve3
	resources vm:302

resource-affinity: apart
	affinity negative
	resources vm:300,vm:302

`;
  expect(edit("rules.cfg", rules)[0]).toBe("node-affinity: near\n\tnodes pve1:2\n\tresources vm:302\n\n");
  expect(edit("groups.cfg", "group: near\n\tnodes pve3:1,pve1\n\n")[0]).toBe("group: near\n\tnodes pve1\n\n");
});

test.each([
  ["pve1,pve3", "pve1"],
  ["pve3", undefined],
  ["pve1,pve2", undefined],
])("a rule that avoids %s stays only if it still chooses between nodes", (before, after) => {
  const rule = (nodes: string) =>
    `node-affinity: r\n\taffinity negative\n\tnodes ${nodes}\n\tresources vm:302\n\n`;
  expect(edit("rules.cfg", rule(before))[0]).toBe(after ? rule(after) : "");
});

test("a file that names neither the node nor its guests stays byte for byte", () => {
  const text = "# by hand\nzfspool: tank\n  pool   tank\n\tnodes pve1\r\n\n\nnfs: nas\n\tserver pve33";
  expect(edit("storage.cfg", text)).toEqual([text, []]);
});

function edit(name: string, text: string): [string, string[]] {
  const file = [...HA_FILES, ...JOB_FILES].find(({ path }) => path.endsWith(`/${name}`));
  if (!file) throw new Error(`no file ${name}`);
  const after = withoutNode(text, file, PARTING);
  return [after, changedEntries(file, text, after)];
}
