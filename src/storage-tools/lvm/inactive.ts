/** Why a thin pool is not active, and the cure for a boot that has given up on it (docs/dev/facts/lvm-thin.md#activation-at-boot). */

import { obstacleOf, UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { trim } from "../../host/unix-text.ts";
import { deviceName } from "./health.ts";
import { findLv, type LvName, listThin, lvPath } from "./list.ts";
import { activatePool } from "./lvm.ts";
import { askAllDevices } from "./status.ts";

/**
 * - "checking": thin_check runs, or something has the pool's data or metadata open.
 * - "abandoned": an activation has ended halfway, and has left these parts active, which blocks the next one.
 * - "other": nothing of that kind. LVM deactivates the parts of a pool that has failed its check.
 */
export type Inactivity = "checking" | "abandoned" | "other" | "unknown";

export async function whyInactive(host: Reader, pool: LvName): Promise<Inactivity> {
  const [devices, checks] = await Promise.all([
    askAllDevices(host, ["dmsetup", "info", "-c", "--noheadings", "--separator", ":", "-o", "name,open"]),
    host.run(["pgrep", "--exact", "thin_check"], { timeoutMs: 20_000 }),
  ]);
  if (checks.exitCode === 0) return "checking";
  if (devices.exitCode !== 0 || checks.exitCode !== 1) return "unknown";
  const parts = devices.stdout
    .split("\n")
    .map((line) => trim(line).split(":"))
    .filter(([name]) => name === `${deviceName(pool)}_tmeta` || name === `${deviceName(pool)}_tdata`);
  if (parts.length === 0) return "other";
  return parts.every(([, open]) => open === "0") ? "abandoned" : "checking";
}

/** What the owner does about a pool that LVM does not activate. */
export function activationAdvice(pool: LvName): string {
  const path = lvPath(pool);
  return (
    `lvchange -ay ${path}. Only if that says "Check of pool ${path} failed", the metadata is damaged: ` +
    `see the section on metadata repair in man lvmthin, and then run: lvconvert --repair ${path}`
  );
}

/** LVM checks the metadata again, and refuses a damaged pool. Nothing here repairs one, or skips that check. */
export async function finishActivation(host: Host, pool: LvName): Promise<void> {
  const isActive = async () => findLv((await listThin(host)).pools, pool)?.isActive === true;
  const failure = (likely: string, fix: string) =>
    new UserError("E_COPY_FAILED", `the thin pool ${lvPath(pool)} on ${host.name} was not activated`, {
      likely,
      fix,
    });
  // The owner may have taken long to agree to the plan.
  if (await isActive()) return;
  if ((await whyInactive(host, pool)) !== "abandoned")
    throw failure("its state has changed since the diagnosis", "tailmox doctor");
  const refusal = await obstacleOf(() => activatePool(host, pool));
  // The last command also fails because of another pool in the volume group.
  if (await isActive()) return;
  throw failure(refusal?.likely ?? "LVM gave no reason", `on ${host.name}, run: ${activationAdvice(pool)}`);
}
