/** Transfers that run at the same time share LVM's lock, and each pool's one snapshot of its metadata. */

import assert from "node:assert/strict";
import type { Pair } from "./pair.ts";

/** Kills one of the programs that read or write blocks, as soon as there is one, or gives up after 20 s. */
const KILL = `for try in $(seq 100); do
  pid=$(grep -lazE '^(send|receive)$' /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3 | shuf -n1)
  if [ -n "$pid" ] && kill -KILL $pid; then echo killed; break; fi; sleep 0.2
done`;

/** Interrupts three syncs at moments that are spread over their whole time, and lets them resume together. */
export async function together(first: Pair, fault: "power" | "kill", count = 8): Promise<void> {
  const { machine } = await first.format({ mib: 16 });
  const pairs = [first, await first.beside(201), await first.beside(202)];
  const all = (work: (pair: Pair) => Promise<unknown>) => Promise.all(pairs.map(work));
  await all((pair) => pair.write(100));
  const started = performance.now();
  await all((pair) => pair.sync());
  const ms = performance.now() - started;
  let interrupted = 0;
  for (let cut = 0; cut < count; cut++) {
    await all((pair) => pair.write(100));
    const syncs = Promise.allSettled(pairs.map((pair) => pair.sync()));
    await Bun.sleep((ms * (cut + Math.random())) / count);
    if (fault === "power") await machine.cutPower();
    else await machine.sh(KILL);
    const failed = (await syncs).filter(({ status }) => status === "rejected").length;
    if (fault === "power") {
      await first.reboot();
      await machine.sh('lvchange -ay "$@"', ...pairs.map(({ disk }) => `pve/${disk.name}`));
    } else assert(failed <= 1, "one killed program has ended another guest's sync");
    console.log(`${failed} of ${pairs.length} syncs were interrupted.`, ...(await first.repair()));
    interrupted += failed;
    await all((pair) => pair.resume());
  }
  assert(interrupted > 0, "no sync was interrupted");
  await first.assertHealthy();
}
