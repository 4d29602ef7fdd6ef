/** Starts a guest that its new node has refused, without the settings that its test failover has lacked as well. */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf, UserError } from "../errors.ts";
import { listed } from "../format.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { hostSettings } from "../pve/guests/host-settings.ts";
import type { PveNode } from "../pve/nodes.ts";
import {
  type AdjustmentRecord,
  changeSettings,
  editAdjustments,
  isRecordOf,
  readAdjustments,
} from "../state/records/adjustments.ts";
import { MISSING_DATA } from "./plan/place.ts";

/** Starts the guest once, and returns why it does not run. */
type Attempt = () => Promise<unknown>;

/**
 * Returns a warning if the guest runs without some settings, which the failback restores. It first does without the code
 * that runs on the node, and only then without devices. Throws the first failure, with the guest unchanged, if neither helps.
 */
export async function startOrDoWithout(
  cluster: Cluster,
  node: PveNode,
  id: string,
  attempt: Attempt,
  acceptRisks: readonly string[],
): Promise<string | undefined> {
  const failure = await attempt();
  if (failure === undefined) return undefined;
  // The attempt has applied the pending changes.
  const guest = await readSetup(await cluster.config(), id);
  const all = hostSettings(guest);
  // Saved memory loads only into the hardware that has saved it.
  if (all.length === 0 || guest.settings.has("vmstate")) throw failure;
  const record = (await readAdjustments(node)).findLast((one) => isRecordOf(one, guest));
  if (!record || record.node === node.name) throw failure;
  const allowed = all.filter(({ isVital }) => !isVital || acceptRisks.includes(MISSING_DATA));
  const code = allowed.filter(({ isCode }) => isCode);
  // A temporary cause, such as a lock, must not cost the guest a setting, so it is first started unchanged once more.
  if (allowed.length > 0) {
    const secondFailure = await attempt();
    if (secondFailure === undefined) return undefined;
  }
  for (const some of code.length === allowed.length ? [code] : [code, allowed]) {
    const keys = some.map(({ key }) => key);
    if (keys.length === 0) continue;
    const hasStarted = await tryWithout(node, guest, record, keys, attempt);
    if (hasStarted)
      return `${guest.title} runs without ${listed(keys)} until the failback, because ${reasonOf(failure)}`;
  }
  const vital = all.filter((one) => !allowed.includes(one)).map(({ key }) => key);
  if (vital.length === 0 || !(failure instanceof UserError)) throw failure;
  throw new UserError("E_GUEST_FAILED", failure.message, {
    likely: `${failure.likely} (to start it without its ${listed(vital)}, add --accept-risk ${MISSING_DATA})`,
    fix: failure.fix,
  });
}

/** Returns whether the guest has started. A setting is on record for as long as it is left out, wherever this is interrupted. */
async function tryWithout(
  node: PveNode,
  guest: GuestSetup,
  record: AdjustmentRecord,
  keys: readonly string[],
  attempt: Attempt,
): Promise<boolean> {
  const what = `${listed(keys)} of guest ${guest.id}`;
  const recordAs = (adjustments: AdjustmentRecord["adjustments"]) =>
    editAdjustments(node, `record whether ${what} is left out`, (all) =>
      all.map((one) =>
        one.guest === record.guest && one.atMs === record.atMs ? { ...one, adjustments } : one,
      ),
    );
  const earlier = record.adjustments.filter(
    ({ key, section }) => section === undefined && keys.includes(key),
  );
  const leftOut = keys.map((key) => ({
    key,
    was: earlier.find((one) => one.key === key)?.was ?? guest.settings.get(key),
    why: `it did not start on ${node.name} with ${key}`,
  }));
  await recordAs([...record.adjustments.filter((one) => !earlier.includes(one)), ...leftOut]);
  await changeSettings(node, guest, `leave out ${what}`, () => keys.map((key) => ({ key })));
  const failure = await attempt();
  if (failure === undefined) return true;
  await changeSettings(node, guest, `put back ${what}`, () =>
    keys.map((key) => ({ key, value: guest.settings.get(key) })),
  );
  await recordAs(record.adjustments);
  return false;
}
