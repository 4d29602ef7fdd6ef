/** `doctor --space` lists the archives, and its commands free them. */

import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { footprintLines, readFootprint } from "../../../src/health/footprint.ts";
import { ARCHIVES_PATH, COPIES_PATH, INCOMING_PATH } from "../../../src/state/records/backup-copies.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import {
  container,
  copiesOn,
  GIB,
  LOCAL,
  loadPair,
  PAIR,
  type Pair,
  switchCopies,
  ZFS_AWAY,
} from "../backups/pair.ts";
import { replicate, untilSynced } from "../replication/simulated.ts";
import { passNight } from "../setup/home-story.ts";

const list = (sim: Simulator, node: string) =>
  sim.run(node, (cluster) => readFootprint(cluster, node, 10_000));
const shown = async (sim: Simulator, node: string) =>
  footprintLines(node, await list(sim, node))
    .join(" ")
    .replace(/\s+/g, " ");

async function afterNight(sim: Simulator, pair: Pair = {}): Promise<void> {
  await loadPair(sim, pair);
  await switchCopies(sim, "on");
  await passNight(sim);
}

test("each node lists its archives with their size and their purpose", () =>
  simulate(PAIR, async (sim) => {
    await afterNight(sim);
    expect(await shown(sim, "pve1")).toContain(`which has been copied to pve2 (4.3 GB in ${COPIES_PATH})`);
    expect(await shown(sim, "pve2")).toMatch(
      /The backup of guest 100 from \d{4}-\d\d-\d\d, which a failover needs/,
    );
    await switchCopies(sim, "off");
    expect(await list(sim, "pve2")).toMatchObject([
      { kind: "archive", effect: "delete it permanently", freedBytes: expect.closeTo(4 * GIB, -7) },
    ]);
  }));

test("the commands delete an archive, a protected one and an unfinished copy", () =>
  simulate(PAIR, async (sim) => {
    await afterNight(sim, { guests: { 100: container("100", 10), 101: container("101", 4) } });
    const pve2 = sim.node("pve2");
    pve2.write(`${ARCHIVES_PATH}/${copiesOn(sim, "pve2", "101")[0]}.protected`, "");
    pve2.write(`${INCOMING_PATH}/100/lock`, "");
    const items = await list(sim, "pve2");
    expect(items.map(({ kind }) => kind)).toEqual(["unfinished", "archive", "archive"]);
    for (const command of items.flatMap((one) => one.command.split("; "))) {
      const [program = "", ...words] = command.split(" ");
      await sim.exec(pve2, pve2.system, [program, ...words]);
    }
    expect([
      await list(sim, "pve2"),
      pve2.find(COPIES_PATH).filter((path) => !path.endsWith(".tailmox")),
    ]).toEqual([[], []]);
  }));

test("a volume that is not mounted does not count as empty", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    for (const name of ["dump", "not-mounted"]) sim.node("pve2").write(`${COPIES_PATH}/${name}`, "");
    expect(await shown(sim, "pve2")).toContain("thin volume that is not mounted");
  }));

test("the finding about a filling pool names the archives in it", () =>
  simulate(PAIR, async (sim) => {
    await afterNight(sim, {
      storages: LOCAL + ZFS_AWAY.replace("pve2", "pve1,pve2"),
      guests: {
        100: container("100", 10),
        101: "hostname: web\nrootfs: local-zfs:subvol-101-disk-0,size=1G\n",
      },
      away: { "local-zfs": [450] },
    });
    await sim.run("pve1", replicate({ guests: ["101"] }));
    await untilSynced(sim);
    Object.assign(sim.node("pve2").zfsPools.get("rpool") ?? {}, { otherBytes: 415 * GIB });
    const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(findings.map(({ fix }) => fix).join()).toContain(
      "pvesm free tailmox-backups:backup/vzdump-lxc-100-",
    );
  }));
