import { lockHolder } from "../../cluster/lock.ts";
import { timeSpan } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { clock } from "../../host/clock.ts";
import { stopAsked } from "../../host/interrupt.ts";
import { fingerprint } from "../../host/ssh.ts";
import type { Beacon } from "../../links/index.ts";
import { readRootKey } from "../steps/authorize.ts";
import { type Awaited, awaitedBy } from "./awaited.ts";
import { refreshPeers } from "./peers.ts";
import type { Decision } from "./rules.ts";
import type { KnownPeer, UpContext } from "./types.ts";

interface Decided {
  readonly decision: Decision;
  readonly known: readonly KnownPeer[];
}

/**
 * Decides what this host should do. While the founder has not created the cluster, another host is joining, or peers
 * are in the middle of a change, it waits and asks again, for at most --wait. A dry run does not wait.
 */
export async function decideWithOthers(
  context: UpContext,
  first: readonly KnownPeer[],
  decide: (known: readonly KnownPeer[]) => Decision,
): Promise<Decided> {
  const { waitMs, dryRun } = context.options;
  const deadline = clock.monotonic() + (dryRun ? 0 : waitMs);
  let known = first;
  for (;;) {
    const decision = decide(known);
    const awaited = withoutLock(awaitedBy(decision), known);
    if (!awaited) return { decision, known };
    const leftMs = () => deadline - clock.monotonic();
    if (leftMs() <= 0 || (awaited.kind === "join" && (await readLockHolder(awaited, known)) === undefined)) {
      return { decision, known };
    }
    const differs = (now: readonly KnownPeer[]) => key(decide(now)) !== key(decision);
    const others = awaited.kind === "admission" ? awaited.first : awaited;
    const settled = others && (await waitFor(context, known, others, leftMs(), differs));
    const changed =
      settled ?? (awaited.kind === "admission" ? await awaitAdmission(context, known, leftMs()) : undefined);
    if (!changed) return { decision, known };
    known = await refreshPeers(context, changed, { retry: true });
  }
}

/** A restart of pve-cluster with a new certificate takes 5 to 10 s. */
const UNSETTLED_MS = 20_000;
/** On a slow machine, with five hosts starting at once, a single check can take all of UNSETTLED_MS. */
const MIN_CHECKS = 3;
const ASK_EVERY_MS = 3_000;

type Awaitable = Exclude<Awaited, { kind: "admission" }>;

/** Returns the peers as soon as they lead to a different decision, or undefined when the time is up. */
async function waitFor(
  context: UpContext,
  known: readonly KnownPeer[],
  awaited: Awaitable,
  ms: number,
  differs: (known: readonly KnownPeer[]) => boolean,
): Promise<readonly KnownPeer[] | undefined> {
  const since = clock.monotonic();
  const [windowMs, minChecks] = timeFor(awaited, ms);
  const phase = context.ui.progress.phase("Waiting", textsOf(awaited, windowMs, known).waiting);
  let now = known;
  for (let checks = 1; ; checks++) {
    if (awaited.kind === "unsettled") now = await refreshPeers(context, now, { retry: true });
    // Every fifth check asks all peers, because another one may be faster than the awaited one.
    else now = await refreshPeers(context, now, checks % 5 === 0 ? {} : { only: awaited.addresses });
    const other = awaited.kind === "join" ? await readLockHolder(awaited, now) : undefined;
    // If the other join has ended and votes are still missing, the next decision reports that.
    if (differs(now) || (awaited.kind === "join" && other === undefined)) {
      phase.ok(textsOf(awaited, windowMs, now).done);
      return now;
    }
    if (other !== undefined) phase.update(`${other}, waiting for it`);
    const waitedMs = clock.monotonic() - since;
    if (waitedMs >= ms || (waitedMs >= windowMs && checks >= minChecks)) break;
    await clock.sleep(ASK_EVERY_MS);
  }
  const seconds = Math.round((clock.monotonic() - since) / 1000);
  phase.warn(`gave up after ${seconds} s: ${textsOf(awaited, windowMs, now).late}`);
  return undefined;
}

/** Returns how long to wait, and the minimum number of checks. */
function timeFor(awaited: Awaitable, ms: number): readonly [number, number] {
  if (awaited.kind !== "unsettled") return [ms, 1];
  return awaited.once ? [0, 1] : [Math.min(ms, UNSETTLED_MS), MIN_CHECKS];
}

/** What the phase says while it waits, once the peers have changed, and if they have not. */
function textsOf(awaited: Awaitable, ms: number, known: readonly KnownPeer[]) {
  const most = `for up to ${timeSpan(ms)}`;
  switch (awaited.kind) {
    case "founder": {
      const hasCreated = awaitedPeer(awaited, known)?.peer.verdict.kind === "member";
      return {
        waiting: `waiting for ${awaited.name} to create the cluster, ${most}; run ${advised("up")} there`,
        done: `${awaited.name} ${hasCreated ? "has created" : "no longer needs to create"} the cluster`,
        late: `${awaited.name} has not created the cluster`,
      };
    }
    case "join":
      return {
        waiting: `waiting for another host to join "${awaited.cluster}", ${most}`,
        done: `the other join to "${awaited.cluster}" has finished`,
        late: `another host is still joining "${awaited.cluster}"`,
      };
    case "unsettled":
      return {
        waiting: `asking ${awaited.names.join(", ")} again${awaited.once ? "" : `, ${most}`}`,
        done: `${awaited.names.join(", ")} responded`,
        late: `no new information from ${awaited.names.join(", ")}`,
      };
  }
}

/** If the lock cannot be read, the missing votes may still belong to a joining host, so the cluster is asked again. */
function withoutLock(awaited: Awaited | undefined, known: readonly KnownPeer[]): Awaited | undefined {
  if (awaited?.kind !== "join" || awaitedPeer(awaited, known)?.contact.shell) return awaited;
  const { addresses } = awaited;
  return { kind: "unsettled", names: [`"${awaited.cluster}"`], addresses };
}

/** Returns the holder of the cluster's lock, if any. */
async function readLockHolder(awaited: Awaited, known: readonly KnownPeer[]): Promise<string | undefined> {
  const shell = awaitedPeer(awaited, known)?.contact.shell;
  return shell && lockHolder(shell).catch(() => undefined);
}

function awaitedPeer(
  { addresses }: Pick<Awaited, "addresses">,
  known: readonly KnownPeer[],
): KnownPeer | undefined {
  return known.find(({ peer }) => addresses.includes(peer.address));
}

/** Two decisions count as equal if they wait for the same thing. */
function key(decision: Decision): string {
  return JSON.stringify([decision.kind, awaitedBy(decision)]);
}

/**
 * Waits for at most `ms` until an administrator authorizes this host with `tailmox admit`. Returns the updated peers,
 * or undefined if that did not happen. Without a terminal it waits only if tailmox has answered on a peer, because
 * otherwise nobody may be there to read the instructions.
 */
export async function awaitAdmission(
  context: UpContext,
  known: readonly KnownPeer[],
  ms: number,
): Promise<readonly KnownPeer[] | undefined> {
  const { host, tailnet, ui } = context;
  const { beacon, progress } = ui;
  const rootKey = beacon && (await readRootKey(host));
  if (!beacon || rootKey === undefined || !(ui.ask || known.some(hasAnswered))) return undefined;
  progress.note(
    `To authorize this host, run tailmox admit on ${whereToAdmit(known)}`,
    `Check that it shows this key fingerprint: ${fingerprint(rootKey)}`,
  );
  const phase = progress.phase("Admission", `waiting to be authorized, for up to ${timeSpan(ms)}`);
  beacon.announce({ rootKey });
  try {
    const deadline = clock.monotonic() + ms;
    while (clock.monotonic() < deadline && !stopAsked()) {
      const news = await pollBeacons(beacon, known, tailnet.address);
      if (news === "answered") {
        phase.ok("other hosts have responded");
        return refreshPeers(context, known, { retry: true });
      }
      if (news === "admitted") {
        phase.update("authorized; logging in");
        const now = await refreshPeers(context, known, { retry: true });
        if (now.some(({ contact }) => contact.shell)) {
          phase.ok("authorized");
          return now;
        }
        await clock.sleep(LOG_IN_EVERY_MS);
      }
      await clock.sleep(CHECK_EVERY_MS);
    }
    phase.warn("this host was not authorized in time");
    return undefined;
  } finally {
    beacon.announce({ rootKey: undefined });
  }
}

const CHECK_EVERY_MS = 1_000;
/** The pause between logins if the host is authorized but SSH still fails. */
const LOG_IN_EVERY_MS = 10_000;

/** Reports whether tailmox answered on the peer, at first contact or in the network test. It may have exited since. */
function hasAnswered({ contact, reach }: KnownPeer): boolean {
  return (contact.facts ?? reach.beacon.facts) !== undefined;
}

function whereToAdmit(known: readonly KnownPeer[]): string {
  const names = (kind: "member" | "unknown") =>
    known.filter(({ peer }) => peer.verdict.kind === kind).map(({ peer }) => peer.name);
  const members = names("member");
  if (members.length > 0) return `${members.join(" or ")}.`;
  return `a cluster node. If ${names("unknown").join(" or ")} is not in a cluster yet, run ${advised("up")} there instead.`;
}

/**
 * Returns "admitted" if a peer has accepted this host's key, and "answered" if a previously unknown peer has reported
 * its membership. The host logs in only after that, because sshd on Debian 13 blocks an address after a few failed
 * logins (sshd_config(5), PerSourcePenalties).
 */
async function pollBeacons(
  beacon: Beacon,
  known: readonly KnownPeer[],
  own: string,
): Promise<"admitted" | "answered" | undefined> {
  const answers = await Promise.all(known.map(({ peer }) => beacon.askFacts(peer.address)));
  if (answers.some(({ facts }) => facts?.admitted === own)) return "admitted";
  const isNew = known.some(
    ({ peer }, index) => peer.verdict.kind === "unknown" && answers[index]?.facts?.place !== undefined,
  );
  return isNew ? "answered" : undefined;
}
