/** The module relies on functions that are no stable interface, so it is checked after every change of the packages. */

import { createHash } from "node:crypto";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { CHECK_NO_QUORUM } from "../host/programs.ts";
import { allowGuests, MODULE_DIR, readAllowed, whyModuleUnfit } from "../quorum/no-quorum/module.ts";
import { hasStartUnit } from "../quorum/no-quorum/unit.ts";

/** It holds the fingerprint for which the check last passed. */
export const CHECKED_FILE = `${MODULE_DIR}/checked`;

/** It changes with every run of dpkg, and with the module. Returns undefined if that cannot be told. */
export async function readFingerprint(here: Reader): Promise<string | undefined> {
  const argv = ["stat", "--dereference", "--format=%i %Y", "/var/lib/dpkg/status"] as const;
  const { exitCode, stdout } = await here.run(argv, { timeoutMs: 10_000 });
  return exitCode === 0
    ? createHash("sha256").update(stdout).update(CHECK_NO_QUORUM[2]).digest("hex")
    : undefined;
}

export function unfitError(node: string, reason: string): UserError {
  return new UserError("E_GUEST_REFUSED", `guests cannot start without quorum on ${node}`, {
    likely: `this tailmox does not fit the installed Proxmox: ${reason}`,
    fix: `update tailmox on ${node}. Until then its guests wait for quorum, so do not reboot it if it needs one of them to reach the other nodes`,
  });
}

/** dpkg runs this after an update of Proxmox, because the owner may reboot before the timer's next run. */
export async function checkAfterUpdate({ here }: Cluster): Promise<void> {
  const reason = (await hasStartUnit(here)) ? await whyModuleUnfit(here) : undefined;
  if (reason === undefined) return;
  if ((await readAllowed(here)).length > 0) await allowGuests(here, [], { keepsOthers: false });
  throw unfitError(here.name, reason);
}
