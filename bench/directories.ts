/** Times the listing that is all of a pass over an unchanged directory, beside plain rsync. It needs root, but no lab. */

import { mkdirSync, mkdtempSync, realpathSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ensureRsync } from "../lab/setup/linters.ts";
import { runOk } from "../scripts/run-ok.ts";
import { openGate } from "../src/host/gate.ts";
import { openHost } from "../src/host/host.ts";
import { localTransport } from "../src/host/local.ts";
import { noJournal } from "../src/host/log.ts";
import { listTree } from "../src/storage-tools/rsync/directories.ts";

const FILES_IN_FOLDER = 200;
const SLOW = { timeoutMs: 3_600_000 };

export async function benchDirectories(): Promise<void> {
  const host = openHost(localTransport("here"), openGate(noJournal), noJournal);
  const withRsync = await ensureRsync();
  const root = realpathSync(mkdtempSync(join(tmpdir(), "tailmox-bench-")));
  const path = join(root, "photos");
  const rsync = () =>
    runOk(
      [...withRsync, "rsync", "-aHAXS", "--numeric-ids", "--delete", `${path}/`, join(root, "copy")],
      SLOW,
    );
  let made = 0;
  try {
    for (const count of [100_000, 1_000_000]) {
      for (; made < count; made++) {
        const folder = join(path, String(Math.floor(made / FILES_IN_FOLDER)));
        if (made % FILES_IN_FOLDER === 0) mkdirSync(folder, { recursive: true });
        writeFileSync(join(folder, `IMG_20270108_${made}.jpg`), "");
      }
      await rsync();
      const [plain, own] = [await bestOfThree(rsync), await bestOfThree(() => listTree({ host, path }))];
      const peak = Math.round(process.resourceUsage().maxRSS / 1024);
      console.log(
        `${count} files: tailmox ${own.toFixed(2)} s and ${peak} MiB, rsync ${plain.toFixed(2)} s, ratio ${(own / plain).toFixed(2)}`,
      );
    }
  } finally {
    await runOk(["rm", "-rf", root], SLOW);
  }
}

async function bestOfThree(work: () => Promise<unknown>): Promise<number> {
  const seconds: number[] = [];
  while (seconds.length < 3) {
    Bun.gc(true);
    const since = performance.now();
    await work();
    seconds.push((performance.now() - since) / 1000);
  }
  return Math.min(...seconds);
}
