import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { type Failure, waitFor } from "../../host/run.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { ignoreQdevice, qdeviceResponds, singleVoteIn } from "../../pve/corosync/ignore-qdevice.ts";
import { isQuorate, readQuorum } from "../../pve/corosync/runtime.ts";
import { untilWritable } from "../../pve/files/probes.ts";
import { expectVotes } from "../../pve/pvecm.ts";

/** After a membership change, corosync waits up to 30 s for the QDevice's vote (docs/dev/facts/corosync.md#votes). */
const VOTE_MS = 35_000;

/**
 * Restores the quorum that a failed QDevice has cost, but only if no other partition can exist: all nodes are online,
 * except the one named `stopped`, whose corosync the caller knows to be stopped. Throws E_VOTE.
 */
export async function doWithoutQdevice(host: Host, stopped?: string): Promise<void> {
  const text = (await host.text(MASTER_CONF)) ?? "";
  const conf = parseCorosyncConf(text);
  if (!conf?.qdevice || (await isQuorate(host))) return;
  const ids = conf.nodes.flatMap(({ name, id }) => (name === stopped ? [] : id));
  const single = ids.length === 1 ? singleVoteIn(text) : undefined;
  // A QDevice that responds cannot be ignored, and is probably about to vote.
  if (single && (await qdeviceResponds(host, single))) {
    await waitFor(VOTE_MS, 1_000, () => isQuorate(host));
    return;
  }
  const quorum = await readQuorum(host);
  if (!quorum || quorum.quorate || quorum.presentIds.toSorted().join() !== ids.toSorted().join()) return;
  const failure: Failure = (command, likely) =>
    new UserError("E_VOTE", `${host.name} has no quorum without the QDevice, and ${command} failed`, {
      likely,
      fix: `bring the QDevice back (tailmox doctor on ${host.name} shows how), then run the same command again`,
    });
  const change = { what: `pvecm expected ${quorum.totalVotes}`, undo: "systemctl restart corosync" };
  await host.change(change, async (writer) => {
    if (single) await ignoreQdevice(writer, single, failure);
    await expectVotes(writer, quorum.totalVotes, failure);
    await untilWritable(writer);
  });
}
