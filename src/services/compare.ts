/** tailmox-compare.service. src/failover/unreplicated/holds.ts describes its place in the protection of unreplicated data. */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf, UserError } from "../errors.ts";
import { reinstate } from "../failover/after-split/reinstate.ts";
import { comparePass, ensureServiceRuns } from "../failover/unreplicated/holds.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { replaceState } from "../state/records/access.ts";
import { FAILOVERS_FILE } from "../state/records/failover-format.ts";
import { type HeldGuest, HOLDS_STATE } from "../state/records/holds.ts";
import { PUT_BACK_FILE } from "../state/records/put-back.ts";
import { ROUTERS_STATE } from "../state/records/routers.ts";

/** Returns when no hold is left. It may be killed at any moment. */
export async function compareHolds(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS)) {
    const before = await untilChanged(here, undefined, 0);
    const notPutBack = await reinstate(cluster, () => ensureServiceRuns(here)).catch(withFix);
    if (notPutBack) console.error(notPutBack);
    const held = await comparePass(cluster);
    await report(here, held ?? [], notPutBack);
    if (held === undefined && !notPutBack) return;
    await clock.sleep(SHORTEST_PAUSE_MS);
    if ((await untilChanged(here, before, pauseMs - SHORTEST_PAUSE_MS)) !== before)
      pauseMs = FIRST_PAUSE_MS / 2;
  }
}

/** Only the owner can decide what becomes of a damaged file, so its advice has to reach `doctor`. */
function withFix(error: unknown): string {
  const isDamaged = error instanceof UserError && ["E_STATE_FILE", "E_TAKEOVER"].includes(error.code);
  return isDamaged ? `${error.message} (${error.fix})` : reasonOf(error);
}

const SHORTEST_PAUSE_MS = 1_500;
const FIRST_PAUSE_MS = 4_000;
const LONGEST_PAUSE_MS = 60_000;

/** Waits until something happens that a hold may be waiting for. The version is empty while /etc/pve hangs. */
function untilChanged(here: Host, version: string | undefined, ms: number): Promise<string> {
  const paths = ["/etc/pve/.members", "/etc/pve/.vmlist", FAILOVERS_FILE, PUT_BACK_FILE, ROUTERS_STATE.path];
  return here.watch({ paths, version, ms, everyMs: 1_200 }).catch(() => "");
}

async function report(here: Host, guests: readonly HeldGuest[], notPutBack?: string): Promise<void> {
  await replaceState(here, HOLDS_STATE, { schemaVersion: 1, guests: [...guests], notPutBack });
}
