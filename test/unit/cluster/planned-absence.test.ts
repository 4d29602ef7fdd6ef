import { describe, expect, test } from "bun:test";
import { cannotDoWithout } from "../../../src/cluster/planned-absence.ts";
import { parseLatencyMatrix } from "../../../src/links/forecast/matrix.ts";
import { fullMesh, linkOf, withUnmeasured } from "../../../src/links/forecast/mesh.ts";
import { decide } from "../../../src/membership/up/rules.ts";
import type { ClusterNode, ClusterStatus } from "../../../src/pve/types.ts";
import { cluster, member, own, peer, SILENT, unknown } from "../pve/facts.ts";

/** pve1 and so on; those that are named by their ids are off. */
function farm(count: number, off: Readonly<Record<number, ClusterNode["away"]>>): ClusterStatus {
  const ids = Array.from({ length: count }, (_, index) => index + 1);
  const whole = cluster(
    "farm",
    ids.map((id) => [`pve${id}`, `100.64.0.${id}`]),
  );
  const members = whole.members.map((one) => {
    const away = off[one.id];
    return one.id in off ? { ...one, online: false, ...(away && { away }) } : one;
  });
  return { ...whole, members, presentVotes: count - Object.keys(off).length };
}

function joining(of: ClusterStatus) {
  const peers = of.members.map(({ name, link0, online }) =>
    online
      ? peer(name, link0, member(of))
      : peer(name, link0, unknown, { shell: false, obstacles: [SILENT] }),
  );
  return decide(own("pve9", "100.64.0.9"), peers, {});
}

const seen = { catchesUp: true };

describe("with a node that is off on purpose", () => {
  test("a host joins, and its plan counts that node, too", () => {
    const four = farm(4, { 4: seen });
    expect(joining(four)).toMatchObject({ kind: "join", cluster: four });
  });

  test("no host joins while another node is missed", () => {
    expect(joining(farm(7, { 6: undefined, 7: seen }))).toMatchObject({
      refusal: { why: "cluster not whole" },
    });
  });

  test.each([
    [farm(4, { 4: { catchesUp: false } }), "not confirmed that it fetches the latest corosync.conf"],
    [farm(4, { 1: seen }), "holds the lock"],
    [farm(3, { 3: seen }), "3 votes are needed as soon as the join begins, and only 2 are present"],
  ])("a join that cannot do without it says why: %#", (of, why) => {
    expect(joining(of)).toMatchObject({ refusal: { error: { likely: expect.stringContaining(why) } } });
  });

  test("tune needs no vote more than the quorum", () => {
    expect(cannotDoWithout(farm(3, { 3: seen }), "tune")).toBeUndefined();
    expect(cannotDoWithout(farm(3, { 3: { catchesUp: false } }), "tune")?.code).toBe("E_CLUSTER_NOT_WHOLE");
  });

  test("its lines count as the slowest that was measured", () => {
    const measured = parseLatencyMatrix("from,to,rtt_ms\na,b,10\na,c,90\nb,c,40\n", "test");
    const mesh = fullMesh(withUnmeasured(measured, [{ name: "d" }]));
    expect([0, 1, 2].map((place) => linkOf(mesh, 3, place).rttMs)).toEqual([90, 90, 90]);
    expect(linkOf(mesh, 0, 1).rttMs).toBe(10);
  });
});
