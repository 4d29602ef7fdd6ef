import { UserError } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { pingHost } from "../../host/ping.ts";
import { poll } from "../../host/run.ts";
import { presentedHostKey } from "../../host/ssh.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { Ui } from "../../host/ui.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { fencingDanger } from "../../pve/ha/fencing.ts";
import { parsePvecmStatus } from "../../pve/membership.ts";
import type { ClusterFacts, NodeFacts } from "../../pve/probes.ts";
import { copyState } from "../remove/plan.ts";
import { type Side, sideName, speaker } from "./facts.ts";

/** What is known of a member that corosync does not hear. */
interface Absence {
  readonly name: string;
  /** What speaks for it being on. */
  readonly signs: readonly string[];
  /** What speaks for it being off. */
  readonly silence: string;
}

/** Looks for the members that are missing in every way that there is. */
export function probeMissingNodes(here: Reader, facts: ClusterFacts, side: Side): Promise<Absence[]> {
  const { facts: own } = speaker(side);
  const missing = facts.members.filter(({ name }) => !side.names.includes(name));
  return Promise.all(missing.map((member) => lookFor(here, member, own)));
}

async function lookFor(here: Reader, { name, address }: NodeFacts, own: NodeFacts): Promise<Absence> {
  const links = parseCorosyncConf(own.conf ?? "")?.nodes.find((node) => node.name === name)?.links;
  const known = [address, ...(links?.values() ?? []), own.published?.get(name) ?? ""];
  const addresses = [...new Set(known)].filter((one) => one !== "");
  const answers = addresses.map(async (one) => {
    const [echoes, key] = await Promise.all([pingHost(here, one, 3), presentedHostKey(here, one)]);
    if (key) return [`its SSH server responds at ${one}`];
    return echoes.rttMs.length > 0 ? [`it responds to ping at ${one}`] : [];
  });
  const peer = own.tailnet?.peers.find((one) => one.address !== undefined && addresses.includes(one.address));
  const online = peer?.online ? ["the tailnet still lists it as online"] : [];
  const ago = peer?.lastSeen === undefined ? undefined : clock.now() - Date.parse(peer.lastSeen);
  const seen =
    ago === undefined || Number.isNaN(ago) ? "" : `; last seen in the tailnet ${agoWords(ago)} ago`;
  return {
    name,
    signs: [...(await Promise.all(answers)).flat(), ...online],
    silence: `${name} does not respond at ${addresses.join(", ")}${seen}`,
  };
}

function agoWords(ms: number): string {
  return ms < 7_200_000 ? timeSpan(Math.max(0, ms)) : `${Math.round(ms / 3_600_000)} h`;
}

export function formatAbsence({ name, silence, signs }: Absence): string {
  return signs.length === 0 ? silence : `${name} appears to be running: ${signs.join(", ")}`;
}

/** Throws E_NODE_ALIVE. */
export function assertSilent(missing: readonly Absence[], acceptRisks: readonly string[]): void {
  const alive = missing.filter(({ signs }) => signs.length > 0);
  if (alive.length > 0 && !acceptRisks.includes("alive")) {
    throw new UserError("E_NODE_ALIVE", alive.map(formatAbsence).join("; "), {
      likely:
        "the node is running but has lost contact with the cluster, or it went down only a few minutes ago",
      fix: `test the network from this node with tailmox check ${alive[0]?.name}. Or power ${alive[0]?.name} off, wait 5 min and try again. If you are sure that it can do no harm, add --accept-risk alive`,
    });
  }
}

/** Throws E_NODE_ALIVE or E_RISK where somebody has to know more than can be seen from here. */
export async function assertOff(
  side: Side,
  missing: readonly Absence[],
  { acceptRisks, yes }: { readonly acceptRisks: readonly string[]; readonly yes: boolean },
  { ask }: Pick<Ui, "ask">,
  command = "recover",
): Promise<void> {
  assertSilent(missing, acceptRisks);
  const names = missing.map(({ name }) => name).join(" and ");
  if (acceptRisks.includes("alone")) return;
  const are = missing.length === 1 ? "is" : "are";
  const question = `Has someone confirmed that ${names} ${are} powered off? Type yes`;
  if (ask && !yes && (await ask.typedYes(question))) return;
  throw new UserError("E_RISK", `cannot confirm from ${sideName(side)} that ${names} ${are} powered off`, {
    likely:
      `${missing.map(({ silence }) => silence).join("; ")}. An unreachable node may still be running. In that case guests can run twice, and ` +
      "one side's changes are lost later (split brain)",
    fix: `have someone check that ${names} ${are} powered off, then run on this node: tailmox ${command} --accept-risk node-is-off`,
  });
}

/** Gives this side its quorum. corosync takes that back by itself when a missing member returns. */
export function planAlone(side: Side, missing: readonly Absence[], copies: string): Plan {
  const names = missing.map(({ name }) => name).join(" and ");
  const usesHa = speaker(side).facts.usesHa;
  const danger = fencingDanger(side.names.map((name) => ({ name, votes: 1, online: true })));
  return {
    command: "recover",
    title: `Plan: restore quorum on ${sideName(side)} without ${names}`,
    steps: [copyState(copies), forceQuorum(side)],
    losses: [
      `${names} must be powered off, not just unreachable. Otherwise guests could run twice.`,
      "This only restores quorum. To start a failed node's guests from their replicas, use tailmox failover NODE. " +
        "Use tailmox remove NODE only if the node will never return, because removal is permanent.",
      ...lanFallbackWarnings(missing),
      ...(usesHa
        ? [`After about 3 min, HA restarts the HA-managed guests of ${names} on the remaining nodes.`]
        : []),
      ...(usesHa && danger ? [`!! HA is in use, and without ${names}, ${danger}.`] : []),
    ],
  };
}

/** Of the members that are missing on a side without quorum: they may have the majority (src/membership/steps/lan-fallback.ts). */
export function lanFallbackWarnings(missing: readonly { readonly name: string }[]): string[] {
  if (missing.length < 2) return [];
  const names = missing.map(({ name }) => name).join(" and ");
  return [
    `!! If ${names} share a LAN, keep them powered off until their internet connection is back. Without it, they form their own quorum and start their guests.`,
  ];
}

/** Lets a side decide with the votes that it has. */
export function forceQuorum(side: Side): Step {
  const { shell, facts } = speaker(side);
  // Source: docs/facts/corosync.md#votes.
  const needsQDevice = side.votes === 1 && parseCorosyncConf(facts.conf ?? "")?.qdevice === true;
  return {
    name: "quorum",
    title: `lower the expected votes to ${side.votes} on ${sideName(side)}, until the other nodes return`,
    usually: "usually 5 s",
    check: () => canWrite(shell),
    do: async (_, doing) => {
      const argv = ["pvecm", "expected", String(side.votes)] as const;
      const change = { what: argv.join(" "), undo: "systemctl restart corosync" };
      await shell.change(change, async (writer) => {
        const { exitCode, stderr } = await writer.run(argv, { timeoutMs: PROXMOX_MS });
        if (exitCode !== 0) throw noQuorum(shell.name, stderr);
        doing("waiting for /etc/pve to become writable");
        const isWritable = await poll(60_000, 500, async () => ((await canWrite(shell)) ? true : undefined));
        if (!isWritable && needsQDevice) throw qdeviceStillExpected(shell.name);
        if (!isWritable) throw noQuorum(shell.name, "/etc/pve is still read-only after 60 s");
      });
      return "/etc/pve is writable";
    },
  };
}

/** By what corosync says, and by the mode of a folder, which follows some seconds later. */
async function canWrite(reader: Reader): Promise<boolean> {
  const [{ stdout }, mode] = await Promise.all([
    reader.run(["corosync-quorumtool", "-siH"], { timeoutMs: 10_000 }),
    reader.run(["stat", "--dereference", "--format=%a", "/etc/pve/nodes"], { timeoutMs: 10_000 }),
  ]);
  return parsePvecmStatus(stdout)?.quorate === true && mode.stdout.trim() === "755";
}

function qdeviceStillExpected(name: string): UserError {
  return new UserError("E_RECOVER", `could not restore quorum on ${name}`, {
    likely: "the QDevice gives this node no vote, and corosync keeps expecting that vote",
    fix: "bring the QDevice host back. If you cannot, follow the steps for a QDevice that is down in tailmox help failover",
  });
}

function noQuorum(name: string, likely: string): UserError {
  return new UserError("E_RECOVER", `could not restore quorum on ${name}`, {
    likely: likely.trim() || "pvecm printed no error message",
    fix: `on ${name}, check pvecm status and journalctl -u corosync -u pve-cluster -n 30, then run the same command again`,
  });
}
