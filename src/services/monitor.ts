import { readFile } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { messageOf } from "../errors.ts";
import { parseDuration } from "../host/duration.ts";
import { undefinedIfMissing } from "../host/local.ts";
import { startMonitor } from "../monitor/monitor.ts";
import { mailToRoot, webhook } from "../monitor/notify.ts";
import { ROUND_S, watchReader } from "../monitor/reader.ts";

/** The seconds between two rounds while the cluster is changing. */
const CHANGING_S = 3;

/**
 * In each round, tailmox-monitor.service reads this node's facts from the reader, fetches
 * those of the other nodes from their monitors, runs doctor's checks, saves the history, sends alerts and the
 * heartbeat, and prepares the responses of the dashboard.
 */
export async function runMonitor(environment = process.env): Promise<never> {
  const folder = environment.CREDENTIALS_DIRECTORY;
  const secret = async (name: string) =>
    (folder && (await readFile(join(folder, name), "utf8").catch(undefinedIfMissing))) ?? "";
  const factsDir = "/run/tailmox-monitor";
  const node = hostname().split(".")[0] ?? "";
  const monitor = startMonitor({
    node,
    factsDir,
    database: join(environment.STATE_DIRECTORY ?? "/var/lib/tailmox-monitor", "history.sqlite"),
    afterS: alertAfterS(environment),
    channels: [
      mailToRoot(node),
      ...(await secret("webhooks"))
        .split("\n")
        .filter((line) => line.trim() !== "")
        .map(webhook),
    ],
    heartbeat: (await secret("heartbeat")).trim(),
    onLoopback: environment.TAILMOX_MONITOR_HTTPS === "1",
  });
  process.on("SIGTERM", () => {
    monitor.close();
    process.exit(0);
  });
  const untilWritten = watchReader(factsDir);
  for (let round = 0; ; round++) {
    // In an almost idle process Bun lets the heap grow for hours, to three times the size in use.
    if (round % 10 === 0) Bun.gc(true);
    await monitor
      .round()
      .catch((error: unknown) => console.error(`a monitoring cycle failed: ${messageOf(error)}`));
    // The next round starts when the reader has written. After a change it starts sooner, to fetch the other nodes'
    // view.
    await untilWritten(1_000 * (monitor.isChanging ? CHANGING_S : ROUND_S + 5));
  }
}

/** An invalid value is only reported, because a monitor that does not start sends no alerts at all. */
export function alertAfterS({ TAILMOX_ALERT_AFTER: text = "2m" }: NodeJS.ProcessEnv): number {
  const ms = parseDuration(text, "s");
  if (ms === undefined)
    console.error("TAILMOX_ALERT_AFTER is not a duration such as 90s or 10m, so 2m is used.");
  return (ms ?? 120_000) / 1000;
}
