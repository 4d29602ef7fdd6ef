/**
 * While a QDevice is configured, corosync expects at least its vote and the node's own, so a single node cannot be given
 * quorum (docs/dev/facts/corosync.md#votes). The QDevice's vote is therefore set to 0 in the running corosync.
 *
 * That must not outlast the outage: a QDevice that this node does not talk to would give its vote to the other node, and
 * both would be quorate. A service restores the vote. Like the change itself, it does not survive a reboot.
 */

import type { Reader, Writer } from "../../host/host.ts";
import { TRY_CONNECT } from "../../host/programs.ts";
import { type Failure, runOrThrow } from "../../host/run.ts";
import { runTransient } from "../../host/transient.ts";
import { stopUnit } from "../../host/unit.ts";
import { unix } from "../../host/unix-text.ts";
import { qdeviceAddress } from "./conf.ts";
import { QNETD_PORT, qdeviceSection } from "./qdevice.ts";
import restoreVote from "./restore-qdevice-vote.sh" with { type: "text" };

const UNIT = "tailmox-qdevice-vote.service";
const DAEMON = "corosync-qdevice";

/** The address of a QDevice, and the command that tests whether its host responds. */
interface SingleVote {
  readonly address: string;
  readonly probe: readonly [string, ...string[]];
}

/** Returns the QDevice of a corosync.conf if it has exactly one vote, as it has unless it was configured by hand. */
export function singleVoteIn(conf: string): SingleVote | undefined {
  const address = qdeviceAddress(conf);
  const section = address === undefined ? "" : qdeviceSection(conf);
  if (address === undefined || !unix(/^\s*votes:\s*1\s*(?:#.*)?$/m).test(section)) return undefined;
  const port = unix(/^\s*port:\s*(\d+)/m).exec(section)?.[1] ?? `${QNETD_PORT}`;
  return { address, probe: [...TRY_CONNECT, address, port] };
}

export async function qdeviceResponds(node: Reader, { probe }: SingleVote): Promise<boolean> {
  return (await node.run(probe, { timeoutMs: 40_000 })).exitCode === 0;
}

/** Requests the vote again. The daemon may have given up, or an interrupted run may have begun to ignore it. */
export async function countQdevice(writer: Writer, failure: Failure): Promise<void> {
  await setQdeviceVotes(writer, 1, failure);
  await writer.run(["systemctl", "reset-failed", DAEMON], { timeoutMs: 20_000 });
  await writer.run(["systemctl", "restart", DAEMON], { timeoutMs: 60_000 });
}

/** Stops counting the vote until the QDevice or another node is back. It can be repeated. */
export async function ignoreQdevice(writer: Writer, { probe }: SingleVote, failure: Failure): Promise<void> {
  await stopUnit(writer, UNIT);
  // The daemon exits with an error if the vote is not 1.
  await writer.run(["systemctl", "stop", DAEMON], { timeoutMs: 60_000 });
  await setQdeviceVotes(writer, 0, failure);
  await runTransient(writer, ["sh", "-c", restoreVote, "tailmox", ...probe], {
    unit: UNIT,
    description: "tailmox: counts the QDevice's vote again once it or another node is back",
    failure,
  });
}

async function setQdeviceVotes(writer: Writer, votes: 0 | 1, failure: Failure): Promise<void> {
  await runOrThrow(writer, ["corosync-cmapctl", "-s", "quorum.device.votes", "u32", `${votes}`], failure);
}
