/**
 * Giving quorum to a minority, which `failover` and `recover` share. If the missing nodes are in fact running, this
 * causes a split brain. The caller therefore probes them (absence.ts), and passes `assertOff` before it
 * applies `forceQuorum`.
 */

import type { Partition } from "../../cluster/inspection/partitions.ts";
import { UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { type Failure, waitFor } from "../../host/run.ts";
import { joinResults, type Step } from "../../host/step.ts";
import type { Ui } from "../../host/ui.ts";
import { parseCorosyncConf, qdeviceAddress } from "../../pve/corosync/conf.ts";
import {
  countQdevice,
  ignoreQdevice,
  qdeviceResponds,
  singleVoteIn,
} from "../../pve/corosync/ignore-qdevice.ts";
import { readQuorum } from "../../pve/corosync/runtime.ts";
import { hasTag } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { expectVotes } from "../../pve/pvecm.ts";
import { primaryOf } from "../../pve/quorum.ts";
import { WAIT_TAG } from "../../state/records/no-quorum.ts";
import { type Absence, assertSilent, isOnlyListed } from "./absence.ts";
import { tryNoteRecovery } from "./receipts.ts";

/** For example "pve1 and pve2". */
export function formatNames({ names }: Pick<Partition, "names">): string {
  return names.join(" and ");
}

/**
 * Silence does not prove that a node is powered off, so the user has to confirm it, by typing "yes" or by accepting the
 * risk. `--yes` never counts as that confirmation. Only a typed "yes" or the risk "alive" outweighs the tailnet's listing,
 * because a script's node that is itself cut off sees the same. Throws E_NODE_ALIVE or E_RISK.
 */
export async function assertOff(
  partition: Partition,
  missing: readonly Absence[],
  { acceptRisks, yes }: { readonly acceptRisks: readonly string[]; readonly yes: boolean },
  { ask }: Pick<Ui, "ask">,
  command = "recover",
): Promise<void> {
  const names = missing.map(({ name }) => name).join(" and ");
  const are = missing.length === 1 ? "is" : "are";
  const question = `Has someone confirmed that ${names} ${are} powered off? Type yes`;
  const confirms = async () => !yes && (await ask?.typedYes(question)) === true;
  if (isOnlyListed(missing, acceptRisks) && (await confirms())) return;
  assertSilent(missing, acceptRisks);
  // If only the QDevice is missing, there is no other side.
  if (missing.length === 0 || acceptRisks.includes("alone") || (await confirms())) return;
  throw new UserError(
    "E_RISK",
    `cannot confirm from ${formatNames(partition)} that ${names} ${are} powered off`,
    {
      likely:
        `${missing.map(({ silence }) => silence).join("; ")}. An unreachable node may still be running. In that case guests can run twice, and ` +
        "one side's changes are lost later (split brain)",
      fix: `have someone check that ${names} ${are} powered off, then run on this node: tailmox ${command} --accept-risk node-is-off`,
    },
  );
}

/** Several missing nodes may form a majority over their LAN (src/cluster/access/lan-fallback.ts). */
export function lanFallbackWarnings(missing: readonly { readonly name: string }[]): string[] {
  if (missing.length < 2) return [];
  const names = missing.map(({ name }) => name).join(" and ");
  return [
    `!! If ${names} share a LAN and boot before their internet connection is back, they form their own quorum and start their guests.`,
  ];
}

/** The node of the primary site, unless it is in this partition. */
export function missingPrimary({ names, members: [{ facts }] }: Partition): string | undefined {
  const conf = parseCorosyncConf(facts.conf ?? "");
  const primary = conf && primaryOf(conf.nodes, conf.qdevice)?.name;
  return primary === undefined || names.includes(primary) ? undefined : primary;
}

/** The warning for the node that takes over from a primary site. */
export function primaryWarnings(partition: Partition): string[] {
  const primary = missingPrimary(partition);
  if (primary === undefined) return [];
  return [
    `!! ${primary} is at the primary site. If it boots and cannot reach ${formatNames(partition)}, it has quorum alone and starts its guests, also those on shared storage.`,
  ];
}

/**
 * A primary that is off now has quorum as soon as it boots, and cannot learn of the failover by itself. Its /etc/pve may
 * be newer than this node's, so a guest counts even without "Start at boot".
 */
export function primaryRisks(
  partition: Partition,
  guests: readonly GuestSetup[],
  acceptRisks: readonly string[],
): UserError[] {
  const primary = missingPrimary(partition);
  if (primary === undefined || acceptRisks.includes("second-start")) return [];
  const endangered = guests.filter(
    (guest) => guest.disks.some(({ isShared }) => isShared) || hasTag(guest, WAIT_TAG),
  );
  if (endangered.length === 0) return [];
  const named = formatGuests([...new Set(endangered.map(({ id }) => id))]);
  // With quorum, HA starts its guests whichever ones are named.
  const others = endangered.some(({ ha }) => ha !== undefined)
    ? ""
    : `. Or name only the other guests: tailmox failover ${primary} VMID`;
  return [
    new UserError(
      "E_RISK",
      `Someone has to keep ${primary} unplugged until it can reach this node, because ${named} must never run twice`,
      {
        likely: `the primary site starts its guests when it boots alone. That destroys a disk on shared storage, and the tag ${WAIT_TAG} does not prevent it`,
        fix: `once ${primary} cannot boot by itself, add --accept-risk second-start${others}`,
      },
    ),
  ];
}

/** The warning for a single node that is about to get quorum without its QDevice. */
export function silentQdeviceWarnings(partition: Partition): string[] {
  const address = qdeviceAddress(partition.members[0].facts.conf ?? "");
  if (partition.quorate || partition.votes > 1 || address === undefined) return [];
  if (parseCorosyncConf(partition.members[0].facts.conf ?? "")?.nodes.length === 1)
    return [`A single node does not need the QDevice at ${address}. Afterwards, run tailmox qdevice remove.`];
  return [
    `!! The QDevice at ${address} gives ${formatNames(partition)} no vote either. If only this site has lost its ` +
      "internet connection, the other side still has quorum, and continuing causes a split brain.",
  ];
}

/** Makes a partition quorate with the votes that it has. corosync reverts this when a missing node returns. */
export function forceQuorum(partition: Partition): Step {
  const [{ shell, facts }] = partition.members;
  const conf = facts.conf ?? "";
  const isBoundByQdevice = partition.votes === 1 && qdeviceAddress(conf) !== undefined;
  const qdevice = isBoundByQdevice ? singleVoteIn(conf) : undefined;
  const until = qdevice
    ? "and stop counting the QDevice's vote, until it or another node returns"
    : "until the other nodes return";
  const failure: Failure = (_command, _likely, { stderr }) => noQuorum(shell.name, stderr);
  return {
    name: "quorum",
    title: `lower the expected votes to ${partition.votes} on ${formatNames(partition)}, ${until}`,
    usually: "usually 5 s",
    check: () => canWrite(shell),
    do: async (_, onProgress) => {
      const change = { what: `pvecm expected ${partition.votes}`, undo: "systemctl restart corosync" };
      await shell.change(change, async (writer) => {
        // A QDevice that responds decides by itself, because it knows whether the other side is running.
        const responds = qdevice !== undefined && (await qdeviceResponds(writer, qdevice));
        if (responds) await countQdevice(writer, failure);
        else if (qdevice) await ignoreQdevice(writer, qdevice, failure);
        const isLowered = !responds || (parseCorosyncConf(conf)?.nodes.length ?? 0) > 2;
        if (isLowered) await expectVotes(writer, responds ? 2 : partition.votes, failure);
        onProgress("waiting for /etc/pve to become writable");
        if (await waitFor(60_000, 500, () => canWrite(shell))) return;
        if (responds) throw qdeviceWithholds(shell.name, qdevice.address);
        if (isBoundByQdevice && !qdevice) throw qdeviceStillExpected(shell.name);
        throw noQuorum(shell.name, "/etc/pve is still read-only after 60 s");
      });
      return joinResults("/etc/pve is writable", ...(await tryNoteRecovery(shell)));
    },
  };
}

/** pmxcfs follows corosync's quorum a few seconds later, which shows in the mode of its directories. */
async function canWrite(reader: Reader): Promise<boolean> {
  const [quorum, mode] = await Promise.all([
    readQuorum(reader),
    reader.run(["stat", "--dereference", "--format=%a", "/etc/pve/nodes"], { timeoutMs: 10_000 }),
  ]);
  return quorum?.quorate === true && mode.stdout.trim() === "755";
}

function qdeviceWithholds(name: string, address: string): UserError {
  return new UserError("E_RECOVER", `the QDevice at ${address} responds, but gives ${name} no vote`, {
    likely: "it votes for the other side, which is then still running; or it rejects this node's certificate",
    fix: `on the QDevice host, check corosync-qnetd-tool -l. Only if it lists no other node of this cluster, run systemctl stop corosync-qnetd there, and the same command here again`,
  });
}

/** Only a QDevice with one vote can be ignored; see src/pve/corosync/ignore-qdevice.ts. */
function qdeviceStillExpected(name: string): UserError {
  return new UserError("E_RECOVER", `could not restore quorum on ${name}`, {
    likely: "the QDevice gives this node no vote, and corosync keeps expecting its votes",
    fix: "bring the QDevice host or another node back, then run the same command again",
  });
}

function noQuorum(name: string, likely: string): UserError {
  return new UserError("E_RECOVER", `could not restore quorum on ${name}`, {
    likely: likely.trim() || "pvecm printed no error message",
    fix: `on ${name}, check pvecm status and journalctl -u corosync -u pve-cluster -n 30, then run the same command again`,
  });
}
