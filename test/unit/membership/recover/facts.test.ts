import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { ASK_DATABASE } from "../../../../src/host/pve-database.ts";
import { readSides } from "../../../../src/membership/recover/facts.ts";
import { lanFallbackWarnings } from "../../../../src/quorum/splits/force-quorum.ts";
import { fakeHost } from "../../fake-host.ts";
import { clusterOf } from "../../health/cluster-of.ts";

const ROOT = '[{"path":"","version":7,"writer":1,"mtime":1,"type":4,"digest":""}]';
const ALONE =
  "Quorate:          No\nExpected votes:   3\nTotal votes:      1\n0x00000001          1 pve1 (local)\n";
const REFUSED = { exitCode: 1, stderr: "Cannot initialize QUORUM service" };

test("a corosync that refuses to answer while it runs is asked again, and is not mistaken for a stopped one", async () => {
  expect(await votesOf([REFUSED, ALONE], "active\n")).toEqual([1]);
});

test("a corosync that systemd reports as failed has no votes", async () => {
  expect(await votesOf([REFUSED], "failed\n")).toEqual([0]);
});

test("several missing nodes, but not a single one, cause a warning about a quorum on their LAN", () => {
  expect(lanFallbackWarnings([{ name: "pve2" }, { name: "pve3" }]).join()).toContain(
    "If pve2 and pve3 share a LAN",
  );
  expect(lanFallbackWarnings([{ name: "pve2" }])).toEqual([]);
});

/** Returns the votes of each side, given the successive answers of corosync-quorumtool on pve1. */
async function votesOf(said: (string | typeof REFUSED)[], unit: string): Promise<number[]> {
  const answers = { [ASK_DATABASE.join(" ")]: ROOT, "systemctl is-active": unit, "corosync-quorumtool": "" };
  const { transport } = fakeHost({}, answers);
  const run: typeof transport.run = async (argv, options) => {
    const result = await transport.run(argv, options);
    if (argv[0] !== "corosync-quorumtool") return result;
    const next = said.shift() ?? "";
    return typeof next === "string" ? { ...result, stdout: next } : { ...result, ...next };
  };
  const shell = openHost({ ...transport, run }, openGate(noJournal), noJournal);
  const sides = await readSides({ facts: clusterOf(), shells: new Map([["pve1", shell]]) });
  return sides.map(({ votes }) => votes);
}
