/** What the owner is told about the size of LVM's list of volumes. */

import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import { changeSettings } from "../../../../src/settings/change.ts";
import { disksWithAllPoints } from "../../../../src/space/decide.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { livedInPair } from "../../../sim/churn.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";

const said = (sim: Simulator) => sim.output.filter((line) => line.includes("list of volumes"));
const LIMIT = "On LVM-thin, a node's list of volumes holds";

test.each([
  [
    "thin",
    [
      `${LIMIT} 11 points each for about 32 disks, including replicas. With more, the oldest points give way.`,
    ],
  ],
  ["zfs", []],
] as const)("on %s, setup names the limit if there is one", (storage, lines) =>
  livedInPair({ storage, guests: [1e9] }, async (sim) => {
    expect([...new Set(said(sim))]).toEqual([...lines]);
  }),
);

test.each([
  ["keep-hourly=100,keep-daily=20", "121 versions", `${LIMIT} 120 points each for about 3 disks`],
  ["keep-hourly=120,keep-daily=30", "151 versions", `!! ${LIMIT} 150 points each for about 2 disks`],
  ["keep-hourly=500", "501 versions", `!! ${LIMIT} 500 points each for no disk`],
])("for three disks and %s, the plan counts %s of each", (counts, _, line) =>
  simulate({ nodes: 2, storage: "thin" }, async (sim) => {
    await sim.addGuest("100", { disks: ["local-lvm", "local-lvm", "local-lvm"] });
    const consent = { command: "config set", yes: false, dryRun: true };
    await sim.run("pve1", (cluster, ui) =>
      changeSettings(cluster, RESTORE_POINTS, [[RESTORE_POINTS, counts]], consent, ui),
    );
    expect(said(sim)).toEqual([expect.stringMatching(new RegExp(`^${line}`))]);
  }),
);

test.each(["guide/restore.md", "howto/space.md", "howto/lvm-thin.md"])("%s has the same figure", (page) => {
  expect(readFileSync(join(projectDir, "docs", page), "utf8")).toContain(
    `about ${disksWithAllPoints(11)} disks`,
  );
});
