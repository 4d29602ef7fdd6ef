import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import type { Inspection } from "../../pve/inspect.ts";
import { type PvecmStatus, parsePvecmStatus } from "../../pve/membership.ts";
import type { NodeFacts } from "../../pve/probes.ts";
import { sameName } from "../../pve/types.ts";
import { guestOf, readSideFiles, type SideFiles } from "./compare-sides.ts";

/** Members that hear each other, and what they have in /etc/pve. */
export interface Side {
  /** Those that root reaches: the first one speaks for all. */
  readonly members: readonly SideMember[];
  /** All that are on it, by name. */
  readonly names: readonly string[];
  readonly votes: number;
  readonly quorate: boolean;
  readonly files: SideFiles;
}

export interface SideMember {
  readonly facts: NodeFacts;
  readonly shell: Host;
  /** undefined where its corosync does not run. */
  readonly quorum: PvecmStatus | undefined;
  /** The numbers of the guests that run there. */
  readonly running: readonly string[];
  /** The side that it gives way to, where an earlier run has stopped its corosync. */
  readonly yieldsTo: string | undefined;
}

/** On a member whose corosync tailmox keeps off until it has the files of the side that lives: that side's member. */
export const YIELDS_TO = "/var/lib/tailmox/yields-to";

/** The sides of a cluster, this host's first. Throws E_COMMAND_FAILED where a database cannot be read. */
export async function readSides({ facts, shells }: Inspection): Promise<Side[]> {
  const reached = facts.members.flatMap((member) => {
    const shell = shells.get(member.name);
    return shell ? [{ member, shell }] : [];
  });
  const members = await Promise.all(
    reached.map(async ({ member, shell }): Promise<SideMember> => {
      const [quorum, vms, containers, yieldsTo] = await Promise.all([
        readQuorum(shell),
        shell.list("/run/qemu-server"),
        shell.list("/sys/fs/cgroup/lxc"),
        shell.text(YIELDS_TO),
      ]);
      const running = [...vms, ...containers].flatMap((name) => /^(\d+)(?:\.pid)?$/.exec(name)?.[1] ?? []);
      return { facts: member, shell, quorum, running, yieldsTo: yieldsTo?.trim() };
    }),
  );
  const groups = new Map<string, SideMember[]>();
  for (const member of members.sort((a, b) => Number(b.facts.here) - Number(a.facts.here))) {
    const ring = idsOf(member).join(" ");
    groups.set(ring, [...(groups.get(ring) ?? []), member]);
  }
  return Promise.all([...groups.values()].map((group) => readSide(group, facts.members)));
}

async function readSide(members: readonly SideMember[], all: readonly NodeFacts[]): Promise<Side> {
  const [first] = members;
  if (!first) throw new Error("a side without members");
  const ids = idsOf(first);
  const files = await readSideFiles(first.shell, ids);
  return {
    members,
    names: all.filter(({ id }) => ids.includes(id)).map(({ name }) => name),
    votes: first.quorum?.totalVotes ?? 0,
    quorate: first.quorum?.quorate ?? false,
    files,
  };
}

/**
 * Asked anew, with time: of a busy host the other facts may have none, and one that did not answer is on no side of its
 * own. A corosync that is busy refuses whoever asks in the words of one that does not run, so systemd is asked, too.
 */
async function readQuorum(shell: Host): Promise<PvecmStatus | undefined> {
  let said = "";
  const seen = await poll(30_000, 1_000, async () => {
    const [{ exitCode, stdout, stderr }, unit] = await Promise.all([
      shell.run(["corosync-quorumtool", "-siH"], { timeoutMs: 15_000 }),
      shell.run(["systemctl", "is-active", "corosync"], { timeoutMs: 15_000 }),
    ]);
    said = stderr.trim() || `corosync-quorumtool exited with status ${exitCode}`;
    const status = parsePvecmStatus(stdout);
    return status || /^(?:inactive|failed)$/.test(unit.stdout.trim()) ? { status } : undefined;
  });
  if (seen) return seen.status;
  throw new UserError("E_COMMAND_FAILED", `corosync on ${shell.name} did not report its membership`, {
    likely: `${said}: corosync is still starting, or the node is overloaded`,
    fix: "try again in a minute",
  });
}

/** Itself alone where its corosync does not run. */
function idsOf({ facts, quorum }: SideMember): number[] {
  return quorum && quorum.presentIds.length > 0 ? [...quorum.presentIds].sort((a, b) => a - b) : [facts.id];
}

export function speaker({ members: [first] }: Side): SideMember {
  if (!first) throw new Error("a side without members");
  return first;
}

/** Such as "pve1 and pve2". */
export function sideName({ names }: Side): string {
  return names.join(" and ");
}

/** Guests that run on both sides, with the hosts. */
export function runningTwice(one: Side, other: Side): { id: string; on: readonly [string, string] }[] {
  const run = (side: Side) =>
    side.members.flatMap(({ facts, running }) => running.map((id) => ({ id, name: facts.name })));
  return run(one).flatMap(({ id, name }) =>
    run(other)
      .filter((guest) => guest.id === id)
      .map((guest) => ({ id, on: [name, guest.name] as const })),
  );
}

/** Guests in the folders of a side's own members. */
export function ownGuests({ files, names }: Side): number {
  return [...files.entries.keys()].filter((path) => names.includes(guestOf(path)?.node ?? "")).length;
}

/** Whether a side has taken a host of the other out of its node list. */
export async function hasRemoved(side: Side, name: string): Promise<boolean> {
  const conf = parseCorosyncConf((await speaker(side).shell.text("/etc/corosync/corosync.conf")) ?? "");
  return conf !== undefined && !conf.nodes.some((node) => sameName(node.name, name));
}
