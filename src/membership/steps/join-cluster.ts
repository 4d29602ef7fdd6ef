import { UserError } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import type { Argv, Host, HostKey, Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { runInUnit, type UnitResult } from "../../host/unit.ts";
import { votesOf } from "../../links/discovery/claims.ts";
import { idAtTheEnd } from "../../links/forecast/ring.ts";
import { readMembership } from "../../pve/membership.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import { type JoinOutput, readJoinOutput } from "../../pve/pvecm.ts";
import { AFTER_BOOT_S, AFTER_TIMEOUT_S, readArmed } from "../../pve/state/join-guard.ts";
import type { ClusterNode, ClusterStatus, RingPosition } from "../../pve/types.ts";
import { importIntoCluster, revertImport } from "../import/import.ts";
import { armGuard, freezeServices, type GuardSpec, THAW, thawServices } from "../rollback/arm.ts";
import { AFTER_QUORUM_MS, finishJoin, isQuorateNode, keepIfTakenIn } from "../rollback/join-guard.ts";
import { isListed, type UndoSpec, undoJoin } from "../rollback/undo-join.ts";
import { isSameCluster } from "../up/decide.ts";
import { acceptKey, keyForgetter, readRootKey, withdrawKey } from "./authorize.ts";

export interface JoinSpec {
  readonly cluster: ClusterStatus;
  readonly through: { readonly name: string; readonly address: string };
  readonly node: string;
  readonly address: string;
  /** Root's shell on that member, and the key that its sshd presents. */
  readonly member: Host;
  readonly hostKey: HostKey;
  /** Shells of other hosts, of which one may be in a cluster that an earlier join did not get into. */
  readonly others?: readonly Host[];
  readonly timeoutMs: number;
  /** Asks the member where it stands: what the cluster says when the join has failed. */
  readonly askMember: () => Promise<ClusterStatus | undefined>;
  /** Takes this host out of the cluster's node list again, by way of the member. */
  readonly takeOut: () => Promise<void>;
  /** It is this host's turn to join; let go when the join has failed. */
  readonly turn: Pick<JoinLock, "release" | "members">;
  /** The node id that makes the ring shortest; absent: Proxmox chooses. */
  readonly ringPlace?: RingPosition;
  /** Such as "guests 100, 101": what comes along, in the plan's own line. */
  readonly brings?: string | undefined;
}

/** The systemd unit that pvecm runs in: one for each run of tailmox. */
export const JOIN_UNIT = `tailmox-join-${process.pid}`;

/** This host becomes a member: `pvecm add`, watched, with a deadline. Source: docs/facts/proxmox.md#join. */
export function joinCluster(spec: JoinSpec): Step {
  const { cluster, through, ringPlace, brings } = spec;
  const place = ringPlace ? ` (node ID ${ringPlace.nodeid})` : "";
  return {
    name: `join through ${through.name}`,
    title: `join "${cluster.name}" through ${through.name}${place}${brings === undefined ? "" : `, importing ${brings}`}`,
    ...(ringPlace?.why !== undefined && { why: ringPlace.why }),
    usually: "usually 10-20 s",
    check: async (host) => {
      const place = await readMembership(host);
      // Its own cluster of one, which it leaves first, may bear the same name.
      return place.kind === "member" && isSameCluster(place.cluster, cluster) && place.cluster.quorate;
    },
    do: async (host, doing) => {
      // One change from pvecm's start to the undo's end: a Ctrl-C must not leave half of it.
      const change = { what: `join "${cluster.name}"`, undo: "systemctl start tailmox-guard" };
      return await host
        .change(change, () => join(host, spec, doing))
        .catch(async (error: unknown) => {
          // A lock that cannot be given back ends by itself. After a join that succeeded the names follow under it.
          await spec.turn.release().catch(() => undefined);
          throw error;
        });
    },
  };
}

async function join(host: Host, spec: JoinSpec, doing: (words: string) => void): Promise<string> {
  const { through, hostKey, address, node, member, timeoutMs } = spec;
  await untilProxmoxAnswers(host);
  const key = await host.change({ what: "ensure root has an SSH key", undo: "nothing" }, ownKey);
  const forgetKey = await keyForgetter(host, member, node);
  const letIn = { what: `accept the root key of ${node}`, undo: "a timer removes it automatically" };
  const forMs = timeoutMs + 600_000;
  const grant = await member.change(letIn, (there) => acceptKey(there, { address, key, forMs }));
  let joined: { readonly node: string } | false = false;
  try {
    const guests = await importIntoCluster(host, member, spec, doing);
    const result = await host.change(
      { what: `pvecm add ${through.address}`, undo: "systemctl start tailmox-guard" },
      async (writer) => {
        await trustHostKey(writer, through.address, hostKey);
        await freezeServices(writer);
        const result = await add(writer, { ...spec, force: guests.length > 0 }, doing).finally(() =>
          thawServices(writer),
        );
        await syncDisk(writer);
        return result;
      },
    );
    const output = readJoinOutput(result.stdout, result.stderr);
    // pvecm exits 0 on failure too; its last line is what counts (docs/facts/proxmox.md#join).
    // A quorate member that lacks only its certificate gets it, and is not thrown out again.
    if (!output.added && !(await isQuorateNode(host))) {
      throw await explain(host, { ...spec, forgetKey }, result, output, doing);
    }
    joined = { node };
    return `joined${await carryKeys(host)}`;
  } finally {
    // After the undo, since a cluster that still counts this host cannot write its files. Where it cannot be done now,
    // the timer does it.
    const takeAway = { what: `take the root key of ${node} away`, undo: "nothing" };
    await member.change(takeAway, (there) => withdrawKey(there, grant, { joined })).catch(() => undefined);
  }
}

/** The key that pvecm logs in with. Proxmox makes it at every boot; else as it would (docs/facts/proxmox.md#create). */
async function ownKey(writer: Writer): Promise<string> {
  const before = await readRootKey(writer);
  if (before !== undefined) return before;
  const made = await writer.run(["ssh-keygen", "-q", "-t", "rsa", "-b", "4096", "-N", "", "-f", ROOT_KEY]);
  const key = await readRootKey(writer);
  if (key !== undefined) return key;
  throw new UserError("E_JOIN_FAILED", "root has no SSH key on this host, and none could be generated", {
    likely: made.stderr.trim() || `${ROOT_KEY} exists, but ${ROOT_KEY}.pub is missing`,
    fix: `ssh-keygen -y -f ${ROOT_KEY} > ${ROOT_KEY}.pub; then run tailmox up again`,
  });
}

const ROOT_KEY = "/root/.ssh/id_rsa";

/** `force`: Proxmox refuses a host with guests, whose numbers are kept free by now. */
async function add(
  writer: Writer,
  spec: JoinSpec & { readonly force: boolean },
  doing: (words: string) => void,
): Promise<UnitResult> {
  const { through, address, force } = spec;
  const nodeid = spec.ringPlace && idNow(spec.ringPlace.nodeid, spec.turn.members());
  const argv: Argv = [
    "pvecm",
    "add",
    through.address,
    "--link0",
    `address=${address}`,
    ...(nodeid === undefined ? [] : ["--nodeid", `${nodeid}`]),
    ...(force ? ["--force", "1"] : []),
    ...["--use_ssh", "1"],
  ];
  return runInUnit(writer, argv, {
    unit: JOIN_UNIT,
    timeoutMs: spec.timeoutMs,
    moreMs: (stdout) => (readJoinOutput(stdout).quorate ? AFTER_QUORUM_MS : 0),
    afterwards: (output) => [...THAW, ...keepIfTakenIn(output)],
    onOutput: (stdout) => doing(readJoinOutput(stdout).stage),
  });
}

/**
 * The id as planned, unless somebody took it since: Proxmox does not refuse one that is taken, and two nodes of one id
 * can bring the whole cluster down (docs/facts/proxmox.md#never-do-this). The members are those seen under the join
 * lock.
 */
function idNow(planned: number, members: readonly ClusterNode[]): number | undefined {
  return members.some(({ id }) => id === planned) ? idAtTheEnd(members) : planned;
}

/** pvecm runs ssh with root's own settings, which refuse an unknown host key when nobody can be asked. */
async function trustHostKey(writer: Writer, address: string, { type, key }: HostKey): Promise<void> {
  const text = (await writer.text(KNOWN_HOSTS)) ?? "";
  const line = `${address} ${type} ${key}`;
  if (text.split("\n").includes(line)) return;
  // An older key for this address would win, and ssh would refuse.
  const others = text.split("\n").filter((other) => other !== "" && !other.startsWith(`${address} `));
  await writer.write(KNOWN_HOSTS, `${[...others, line].join("\n")}\n`, 0o600);
}

const KNOWN_HOSTS = "/root/.ssh/known_hosts";

/** Root's authorized keys of before the join, from the guard's copy of them. */
async function carryKeys(host: Host): Promise<string> {
  const armed = await readArmed(host);
  if (!armed) return "";
  const change = { what: "carry root's authorized keys over", undo: "edit /etc/pve/priv/authorized_keys" };
  const added = await host.change(change, (writer) => finishJoin(writer, armed));
  return added === 0 ? "" : `; imported ${added} of root's authorized keys`;
}

/** Takes the join back, and gives the error that says at which step it failed and what stands now. */
async function explain(
  host: Host,
  spec: JoinSpec & Pick<UndoSpec, "forgetKey">,
  result: UnitResult,
  output: JoinOutput,
  doing: (words: string) => void,
): Promise<UserError> {
  doing(`stopped at "${output.stage}"; rolling back`);
  const undone = await undoJoin(host, { ...spec, unit: JOIN_UNIT });
  // A host that may still be a member needs its guests there.
  const inCluster = undone.left === undefined ? await revertImport(host, [spec.member]) : undefined;
  const there = inCluster === undefined ? "" : `\n${inCluster}`;
  const now = `${undone.left === undefined ? "Rolled back: " : ""}${undone.words}${there}`;
  const fix = undone.left ?? "fix the cause, then run tailmox up again";
  const said = output.complaints.slice(-6).join("\n");
  if (!result.timedOut) {
    return new UserError("E_JOIN_FAILED", `the join through ${spec.through.name} failed\n${now}`, {
      likely: said || `pvecm stopped at "${output.stage}" without giving a reason`,
      fix,
    });
  }
  const after = `${(result.durationMs / 1000).toFixed(0)} s`;
  const dropped = "the tailnet policy or a firewall blocks UDP 5405 between this host and a cluster node";
  return new UserError(
    "E_JOIN_TIMEOUT",
    `the join did not get past "${output.stage}" within ${after} and was aborted\n${now}`,
    {
      likely:
        output.stage === "waiting for quorum" ? dropped : said || `${spec.through.name} did not respond`,
      fix,
    },
  );
}

/** Keeps other hosts from joining the same cluster meanwhile. */
export interface JoinLock {
  /** Waits until it is this host's turn, and the cluster is whole then; throws when either does not come. */
  take(doing: (words: string) => void): Promise<void>;
  /** The members as they were under the lock; none before it is this host's turn. */
  members(): readonly ClusterNode[];
  /** Lets the next one in. Does nothing when it is not this host's turn. */
  release(): Promise<void>;
}

/** Before a join: this host will put itself back if it is not a quorate member in time. */
export function armGuardStep(spec: GuardSpec, turn: JoinLock): Step {
  const firesAfterMs = spec.joinTimeoutMs + AFTER_TIMEOUT_S * 1000;
  return {
    name: "automatic rollback",
    title: "back up the configuration, and arm the automatic rollback",
    why: `if the join hangs, ${spec.node} is restored after ${timeSpan(firesAfterMs)}, or ${AFTER_BOOT_S} s after a reboot`,
    usually: "usually 2 s",
    // Copies that are older than the join would bring back an older host.
    check: async () => false,
    do: async (host, doing) => {
      // Before the guard's clock runs: another host's join may take minutes.
      await turn.take(doing);
      doing("backing up the configuration");
      const change = { what: "arm the automatic rollback", undo: "systemctl start tailmox-guard" };
      const armed = await host
        .change(change, (writer) => armGuard(writer, spec))
        .catch(async (error: unknown) => {
          await turn.release();
          throw error;
        });
      return `armed, due at ${new Date(armed.firesAt).toTimeString().slice(0, 8)}`;
    },
  };
}

interface OwnEntrySpec {
  readonly node: string;
  /** Of this host, on link 0. */
  readonly address: string;
  readonly cluster: ClusterStatus;
  readonly through: { readonly name: string };
  readonly askMember: () => Promise<ClusterStatus | undefined>;
  readonly takeOut: () => Promise<void>;
  /** Ends what the key may do that the earlier join has left there. */
  readonly forgetKey: () => Promise<void>;
}

/**
 * The cluster forgets this host, which an earlier join left in its node list. Source:
 * docs/facts/proxmox.md#a-failed-join, docs/facts/proxmox.md#removing-a-node.
 */
export function removeOwnEntry(spec: OwnEntrySpec): Step {
  const { node, cluster, through, askMember, takeOut, forgetKey } = spec;
  return {
    name: "stale node entry",
    title: `remove ${node} from the node list of "${cluster.name}", through ${through.name}`,
    why: "an earlier join was rolled back on this host, but the cluster still counts its vote",
    usually: "usually 2 s",
    check: async () => {
      const now = await askMember();
      return now !== undefined && !isListed(now, spec);
    },
    do: async (_, doing) => {
      await takeOut();
      doing("waiting for the cluster");
      let now: ClusterStatus | undefined;
      const done = await poll(20_000, 500, async () => {
        now = await askMember().catch(() => undefined);
        return now?.quorate && !isListed(now, spec) ? true : undefined;
      });
      if (done && now) {
        await forgetKey();
        return `removed; "${cluster.name}" is ${votesOf(now)}`;
      }
      throw new UserError("E_DELNODE", `${through.name} still lists ${node}, or is not quorate`, {
        likely: now ? votesOf(now) : "it no longer responds",
        fix: `on ${through.name}, check pvecm status, then run: pvecm delnode ${node}`,
      });
    },
  };
}
