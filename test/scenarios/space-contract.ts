import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { openGate } from "../../src/host/gate.ts";
import { openHost } from "../../src/host/host.ts";
import { noJournal } from "../../src/host/log.ts";
import {
  claimsFor,
  type Kind,
  MIB,
  type Observation,
  POOL_MIB,
  playSpace,
  THIN_POOL,
  ZFS_POOL,
} from "../sim/space-contract.ts";
import { simulateSpace } from "../sim/space-subject.ts";
import { type Fixture, fixtureOf } from "./fixture.ts";
import { transportOf } from "./transport.ts";

/** How many MiB a real figure may differ from the simulator's. The smallest step of the contract has four. */
const TOLERANCE = { thin: 0.1, zfs: 1.5 };

const SMALL_POOL = {
  // By default, a write to a full pool waits for a minute before it fails.
  thin: `lvcreate --type thin-pool -L ${POOL_MIB}M --chunksize 64K -n ${THIN_POOL.name} ${THIN_POOL.vg}
    lvchange --errorwhenfull y ${THIN_POOL.vg}/${THIN_POOL.name}`,
  zfs: `zfs create -o reservation=$(($(zfs list -Hpo available rpool) - ${POOL_MIB * MIB})) rpool/other`,
};

/** Declares the tests that compare test/sim/space-contract.ts on the simulator and on a host of the lab. */
export function testSpaceContract(kind: Kind): void {
  let lab: Fixture;
  let simulated: Observation[];
  let real: Observation[];

  beforeAll(async () => {
    simulated = await simulateSpace(kind);
    const name = `space-contract-${kind}`;
    const storage = kind === "thin" ? { lvm: true } : { zfs: true, realZvols: true };
    const hosts = [{ name: "pve1", site: "a", release: "pve9", ...storage }];
    const scenario = parseScenario(
      { name, summary: name, tailnet: "none", sites: [{ name: "a" }], hosts },
      name,
    );
    await takeDown(planLab(name, scenario));
    lab = fixtureOf(await labUp(name, scenario));
    real = await playOn(lab, kind);
  });
  afterAll(() => lab.close());

  for (const [index, { title }] of claimsFor(kind).entries())
    test(title, () => {
      const [seen, claimed] = [real[index], simulated[index]];
      const figures = Object.entries(seen?.figures ?? {}).map(([key, value]) => {
        const claim = claimed?.figures[key] ?? Number.NaN;
        return [key, Math.abs(value - claim) <= TOLERANCE[kind] ? claim : value];
      });
      expect<unknown>({ ...seen, figures: Object.fromEntries(figures) }).toEqual(claimed);
    });
}

async function playOn(lab: Fixture, kind: Kind): Promise<Observation[]> {
  const sh = async (script: string) => void (await lab.sh("pve1", `set -e; ${script}`));
  const device = (volume: string) => `/dev/${kind === "thin" ? THIN_POOL.vg : `zvol/${ZFS_POOL}`}/${volume}`;
  await sh(SMALL_POOL[kind]);
  return playSpace(kind, {
    host: openHost(await transportOf(lab, "pve1"), openGate(noJournal), noJournal),
    write: (volume, from, to, content) =>
      sh(`test -b ${device(volume)}
      openssl enc -aes-128-ctr -K $(printf %032d ${content}) -iv $(printf %032x ${(from * MIB) / 16}) </dev/zero |
        dd of=${device(volume)} bs=1M seek=${from} count=${to - from} iflag=fullblock oflag=direct,sync`),
    discard: (volume, from, to) => sh(`blkdiscard -f -o ${from}M -l ${to - from}M ${device(volume)}`),
    settle: () => sh(kind === "thin" ? "true" : "zpool sync; zpool wait -t free rpool; zpool sync"),
  });
}
