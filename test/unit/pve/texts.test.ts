import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { parseCorosyncConf } from "../../../src/pve/corosync/conf.ts";
import { parseMembers } from "../../../src/pve/membership.ts";
import {
  isNodeName,
  parsePublishedAddress,
  parsePveVersion,
  readLeftovers,
  readNodeVersion,
  readPublishedAddress,
} from "../../../src/pve/node.ts";
import { readJoinOutput } from "../../../src/pve/pvecm.ts";
import { parseQuorum } from "../../../src/pve/quorum.ts";
import { RELEASES, recorded, recordedHost } from "../../recordings/recorded.ts";

const VERSIONS = { pve8: "8.4.21", pve9: "9.2.11" } as const;

describe.each(RELEASES)("%s says", (release) => {
  test("which version it is, here and on another node", async () => {
    const text = recorded(`${release}/standalone`, "pveversion").stdout;
    expect(parsePveVersion(text)).toEqual({ version: VERSIONS[release], major: Number(release.at(-1)) });
    // Without /etc/pve, too.
    expect(parsePveVersion(recorded(`${release}/not-mounted`, "pveversion").stdout)).toBeDefined();
    const member = recordedHost(`${release}/three-members`);
    expect(await readNodeVersion(member, "pve1")).toBe(VERSIONS[release]);
    expect(await readNodeVersion(recordedHost(`${release}/not-mounted`), "pve2")).toBeUndefined();
  });

  test("which address it publishes: the last one counts", async () => {
    const address = (state: string) => readPublishedAddress(recordedHost(`${release}/${state}`), "pve1");
    expect(await address("standalone")).toBe("192.168.1.11");
    expect(await address("three-members")).toBe("100.64.0.1");
    const before = "resolved node name 'pve1' to '192.168.1.11' for default node IP address";
    const failed =
      "Unable to resolve node name 'pve1' to a non-loopback IP address - missing entry in '/etc/hosts'";
    expect(parsePublishedAddress(`${before}\n${failed}`, "pve1")).toBeUndefined();
    expect(parsePublishedAddress("", "pve1")).toBeUndefined();
  });

  test("what an earlier cluster has left", async () => {
    expect(await readLeftovers(recordedHost(`${release}/standalone`), "pve1")).toEqual([]);
    const left = await readLeftovers(recordedHost(`${release}/removed`), "pve1");
    expect(left).toEqual([
      "/etc/corosync/authkey",
      "/etc/corosync/corosync.conf",
      "/etc/pve/nodes/pve2",
      "/etc/pve/nodes/pve3",
    ]);
  });

  test("that it was taken in, or why not", () => {
    const said = (number: number, more = "") => {
      const words = `pvecm add 100.64.0.1 --link0 address=100.64.0.${number} --nodeid ${number * 10}${more} --use_ssh 1`;
      const { stdout, stderr } = recorded(`${release}/joining`, words);
      return { stdout, output: readJoinOutput(stdout, stderr) };
    };
    const { stdout, output } = said(2);
    const done = { added: true, quorate: true, stage: "creating certificates" };
    expect(output).toEqual({ ...done, complaints: [] });
    const refused = said(3).output;
    expect(refused).toMatchObject({ added: false, quorate: false, stage: "starting" });
    expect(refused.complaints).toContain("this host already contains virtual guests");
    expect(said(3, " --force 1").output).toMatchObject(done);
    // Only the last line means success; a join that hangs shows where.
    expect(readJoinOutput(stdout.slice(0, stdout.indexOf("successfully"))).added).toBe(false);
    expect(readJoinOutput(stdout.slice(0, stdout.indexOf("OK\n(re)")))).toMatchObject({
      ...done,
      added: false,
      quorate: false,
      stage: "waiting for quorum",
    });
  });
});

test("other texts are no version, and no reason of pvecm gets lost", () => {
  expect(parsePveVersion("bash: pveversion: command not found")).toBeUndefined();
  const refused = "An error occurred on the cluster node: cluster not ready - no quorum?\n";
  expect(readJoinOutput(refused).complaints).toEqual(["cluster not ready - no quorum?"]);
});

test("a node name has letters of both cases, digits and inner hyphens", () => {
  expect(["pve1", "PVE-1", "a"].every(isNodeName)).toBe(true);
  expect(["-pve", "pve-", "pve_1", "pve.1", ""].some(isNodeName)).toBe(false);
});

test("no text of a Proxmox tool makes a parser throw", async () => {
  const host = recordedHost("pve9/three-members");
  const conf = (await host.text("/etc/pve/corosync.conf")) ?? "";
  const members = (await host.text("/etc/pve/.members")) ?? "";
  const status = recorded("pve9/three-members", "pvecm status").stdout;
  await fc.assert(
    fc.property(
      fc.oneof(fc.string({ unit: "binary" }), fc.json(), torn(status), torn(conf), torn(members)),
      (text) => {
        parsePveVersion(text);
        parseQuorum(text);
        parseCorosyncConf(text);
        parseMembers(text);
        readJoinOutput(text, text);
        parsePublishedAddress(text, "pve1");
      },
    ),
    { numRuns: 300 },
  );
});

/** The text with a piece cut out or doubled somewhere. */
function torn(text: string) {
  const at = fc.nat(text.length);
  return fc.tuple(at, at).map(([from, to]) => text.slice(0, from) + text.slice(to));
}
