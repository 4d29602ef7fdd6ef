import { newJob, succeeds } from "../test/scenarios/failovers.ts";
import type { Fixture } from "../test/scenarios/fixture.ts";
import { DATA, makeVm, sentBytes, twoSites } from "../test/scenarios/replicas.ts";
import { fillVolume } from "../test/scenarios/volumes.ts";

/** The size of each VM's full disk, and how much of it changes after the restore point, in MiB. */
const CASES = [
  [32, 4],
  [320, 4],
  [320, 40],
] as const;

/** Going back and forward again, for disks and changes that differ by a factor of ten. It takes about 5 min. */
export async function benchRestore(): Promise<void> {
  const lab = await twoSites("bench-restore", "pve9");
  try {
    for (const [index, [diskMib, changedMib]] of CASES.entries()) {
      const id = 300 + index;
      await makeVm(lab, id, diskMib);
      await lab.sh("pve1", `qm snapshot ${id} before && ${newJob(`${id}-0`, "pve2")}`);
      const withoutChanges = await usedBytes(lab, id);
      await fillVolume(lab, "pve1", `vm-${id}-disk-0`, changedMib);
      await lab.sh("pve1", `pvesr run --id ${id}-0`);
      const back = await measure(lab, `restore ${id} before`);
      const space = (await usedBytes(lab, id)) - withoutChanges;
      const forward = await measure(lab, `restore ${id} ${/saved-[\d-]+/.exec(back.text)?.[0]}`);
      console.log(
        `disk ${diskMib} MiB, ${changedMib} MiB changed: back ${back.figures}; forward ${forward.figures}; ` +
          `the saved state takes ${mib(space)}`,
      );
    }
  } finally {
    await lab.close();
  }
}

async function measure(lab: Fixture, words: string) {
  const [bytes, fromMs] = [await sentBytes(lab), performance.now()];
  const text = await succeeds(lab, "pve1", words);
  const seconds = (performance.now() - fromMs) / 1000;
  return { text, figures: `${seconds.toFixed(1)} s and ${mib((await sentBytes(lab)) - bytes)} sent` };
}

/** The space of a VM's volume and its saved data. */
async function usedBytes(lab: Fixture, id: number): Promise<number> {
  const sum = `awk '$1 ~ /-${id}-disk/ { sum += $2 } END { print sum }'`;
  return Number(await lab.sh("pve1", `zpool sync; zfs list -Hp -o name,used -r ${DATA} | ${sum}`));
}

function mib(bytes: number): string {
  return `${(bytes / 2 ** 20).toFixed(1)} MiB`;
}
