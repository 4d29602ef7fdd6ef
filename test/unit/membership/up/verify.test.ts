import { describe, expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { type Host, openHost, type Reader } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import type { Progress } from "../../../../src/host/ui.ts";
import { verifyMember, writtenEverywhere } from "../../../../src/membership/up/verify.ts";
import { type FakeHost, fakeHost } from "../../fake-host.ts";
import { known } from "./known-peer.ts";
import { silentProgress } from "./options.ts";

const IDS = [1, 2, 3];
const node = (id: number) =>
  `  node {\n    name: pve${id}\n    nodeid: ${id}\n    ring0_addr: 100.64.0.${id}\n    quorum_votes: 1\n  }\n`;
const FILES = {
  "/etc/pve/.members": JSON.stringify({
    nodename: "pve3",
    version: 3,
    cluster: { name: "tailmox", version: 3, nodes: 3, quorate: 1 },
    nodelist: Object.fromEntries(IDS.map((id) => [`pve${id}`, { id, online: 1, ip: `100.64.0.${id}` }])),
  }),
  "/etc/pve/corosync.conf": `nodelist {\n${IDS.map(node).join("")}}\ntotem {\n  cluster_name: tailmox\n}\n`,
};
const STATUS = `Quorate:          Yes
Expected votes:   3
Total votes:      3
Membership information
----------------------
    Nodeid      Votes Name
0x00000001          1 100.64.0.1
0x00000002          1 100.64.0.2
0x00000003          1 100.64.0.3 (local)
`;

const open = ({ transport }: FakeHost) => openHost(transport, openGate(noJournal), noJournal);

/** Another member, which sees in /etc/pve what stands there here. */
function sees(here: FakeHost, name: string): Host {
  const transport = { ...fakeHost({}, {}).transport, name, text: here.transport.text };
  return openHost(transport, openGate(noJournal), noJournal);
}

/** Collects what verify shows. */
function recorded(): { lines: string[]; progress: Progress } {
  const lines: string[] = [];
  const progress = {
    ...silentProgress,
    phase: () => ({ ...silentProgress.phase("", ""), ok: (words: string) => lines.push(words) }),
    note: (...words: readonly string[]) => lines.push(...words),
  };
  return { lines, progress };
}

describe("verify", () => {
  test("writes a file, reads it on the connected nodes, and removes it", async () => {
    const here = fakeHost(FILES, { "corosync-quorumtool -siH": STATUS });
    const met = [
      known("pve1", "100.64.0.1"),
      known("pve2", "100.64.0.2", { contact: { ...known("", "").contact, shell: sees(here, "pve2") } }),
    ];
    const { lines, progress } = recorded();
    const spec = { self: { name: "pve3", address: "100.64.0.3" }, known: met, changed: true };
    expect(await verifyMember(open(here), spec, progress)).toMatchObject({ quorate: true });
    expect(lines).toEqual(["3 of 3 votes; /etc/pve is in sync with pve2"]);
    expect(here.changes.map((change) => change.split("-verify-")[0])).toEqual([
      "write /etc/pve/tailmox",
      "remove /etc/pve/tailmox",
    ]);
  });

  test("warns that the command may hang if /etc/pve cannot be written", async () => {
    const here = fakeHost(FILES, { "corosync-quorumtool -siH": STATUS });
    const write = () => Promise.reject(new Error("no answer after 30 s"));
    const stuck = openHost({ ...here.transport, write }, openGate(noJournal), noJournal);
    const met = [
      known("pve1", "100.64.0.1", { contact: { ...known("", "").contact, shell: sees(here, "pve1") } }),
    ];
    const spec = { self: { name: "pve3", address: "100.64.0.3" }, known: met, changed: true };
    await expect(verifyMember(stuck, spec, silentProgress)).rejects.toMatchObject({
      code: "E_VERIFY_FAILED",
      likely: expect.stringContaining("no answer after 30 s"),
      fix: "run tailmox doctor on this node, in a second session if this command hangs",
    });
  });

  test("writes nothing where nothing was changed", async () => {
    const here = fakeHost(FILES, { "corosync-quorumtool -siH": STATUS });
    const shell = sees(here, "pve1");
    const met = [known("pve1", "100.64.0.1", { contact: { ...known("", "").contact, shell } })];
    const spec = { self: { name: "pve3", address: "100.64.0.3" }, known: met, changed: false };
    await verifyMember(open(here), spec, silentProgress);
    expect(here.changes).toEqual([]);
  });
});

test("a node that does not see the file is distinguished from one that cannot be asked", async () => {
  const here = fakeHost({}, {});
  const blind: Reader = { ...sees(here, "pve1"), text: async () => "" };
  const silent: Reader = {
    ...sees(here, "pve2"),
    text: () => Promise.reject(new Error("ssh ended with 255")),
  };
  const found = await writtenEverywhere(open(here), "pve3", [blind, silent, sees(here, "pve4")], 250);
  expect(found).toMatchObject({ readOn: ["pve4"], missingOn: ["pve1"], unknown: ["pve2"] });
  expect(here.changes.at(-1)).toStartWith("remove /etc/pve/tailmox-verify-pve3-");
});
