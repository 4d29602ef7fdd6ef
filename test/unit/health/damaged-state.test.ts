import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { readStateFindings } from "../../../src/health/checks/state.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { FILES } from "../../../src/state/registry/registry.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const STATES = FILES.flatMap(({ state }) => state ?? []);
const SECRET = "hunter2";

async function reported(sim: Simulator, node = "pve1"): Promise<string[]> {
  const { findings, lines, result } = await sim.run(node, (cluster) => diagnoseCluster(cluster, 8_000));
  expect(JSON.stringify([lines, result])).not.toContain(SECRET);
  return findings.filter(({ id }) => id.startsWith("state-")).map(({ what }) => what);
}

test.each(STATES.map((file) => [file.path.replace("VMID", "100"), file] as const))(
  "doctor reports an unusable %s once, also on another node",
  (path, file) =>
    simulate({ nodes: 2 }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      const texts = file.text
        ? ["# schemaVersion 2\n"]
        : [`{"token": "${SECRET}`, ...(file.mayBeEmpty ? [] : [""])];
      for (const text of texts) {
        for (const node of path.startsWith("/etc/pve/") ? ["pve2"] : ["pve1", "pve2"]) {
          sim.node(node).write(path, text);
          expect(await reported(sim)).toEqual([
            expect.stringMatching(new RegExp(`^${path} (on ${node} )?(is damaged|was written)`)),
          ]);
          sim.node(node).write(path, undefined);
        }
      }
    }),
);

test("doctor says so if it cannot read a node's state files", () =>
  simulate({ nodes: 2 }, async (sim) => {
    const findings = await sim.run("pve1", async (cluster) => {
      const inspection = await cluster.inspect({ withinMs: 8_000 });
      await sim.crash("pve2");
      return inspection && readStateFindings(inspection, true, 8_000);
    });
    expect(findings).toMatchObject([{ id: "state-unchecked", members: ["pve2"] }]);
  }));

test("every state file that the code defines is in the registry", () => {
  const sources = new Bun.Glob("**/*.ts").scanSync({
    cwd: `${import.meta.dir}/../../../src`,
    absolute: true,
  });
  // Each definition says what the file records. The text is compared up to its first placeholder.
  const defined = [...sources].flatMap(
    (path) => readFileSync(path, "utf8").match(/(?<=^ +records:\s+["`])[^"`$]+/gm) ?? [],
  );
  expect(defined.filter((text) => !STATES.some(({ records }) => records.startsWith(text)))).toEqual([]);
  expect(defined).toHaveLength(STATES.length);
});
