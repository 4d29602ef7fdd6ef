import { ZodError } from "zod";
import { readMembership } from "../../cluster/membership.ts";
import { type Called, isCalled, type PeerMembership } from "../../cluster/peers.ts";
import { messageOf } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { offerPassword } from "../../host/askpass.ts";
import { clock } from "../../host/clock.ts";
import type { Host, HostKey } from "../../host/host.ts";
import { presentedHostKey, sshFromMember } from "../../host/ssh.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { wakePath } from "../../tailnet/cli/ping.ts";
import type { BeaconAnswer } from "./beacon-client.ts";
import type { BeaconFacts } from "./beacon-protocol.ts";
import { isConfirmed } from "./claims.ts";
import type { Passwords } from "./passwords.ts";

/** What a peer said about itself, and how to query it again. */
export interface Contact {
  readonly verdict: PeerMembership;
  /** The peer itself answered, at its own tailnet address. */
  readonly answered: boolean;
  /** The user named this host, with --join or by giving its password. */
  readonly named: boolean;
  /** The facts from tailmox on the peer. */
  readonly facts?: BeaconFacts;
  /** The peer's protocol version, if it differs from this one. */
  readonly otherVersion?: number;
  /** An SSH login as root on the peer. */
  readonly shell?: Host;
  /** The host key of the peer's sshd, or undefined if that does not respond. */
  readonly hostKey?: HostKey;
  /** The reason why there is no `shell`. */
  readonly noShell?: string;
  /** The given password was either refused, or could not be tried to the end ("may open"). */
  readonly password?: "refused" | "may open";
  /** Asks the peer again for its cluster. Returns undefined if it does not answer. */
  readonly ask: () => Promise<ClusterStatus | undefined>;
}

export interface Asking {
  readonly host: Host;
  readonly passwords: Passwords;
  /** The name or address of the host to join through, as the user gave it. */
  readonly join?: string | undefined;
  /** Queries tailmox on a peer. */
  readonly askFacts: (address: string) => Promise<BeaconAnswer>;
  /** Logs in to a peer as root. */
  readonly logIn: typeof openShell;
}

/**
 * Asks one peer which cluster it is in. It tries the SSH login from `before`, then tailmox on the peer, then a new SSH
 * login with this host's key or the peer's password. It never throws.
 */
export async function contactPeer(asking: Asking, peer: Called, before?: Contact): Promise<Contact> {
  const again = before && (await askAgain(before));
  if (again) return again;
  const given = asking.passwords.of(peer);
  // A refused password is not tried again, because too many failed logins can lock the account.
  const wasRefused = before?.password === "refused";
  const password = wasRefused ? undefined : given;
  const named = given !== undefined || (asking.join !== undefined && isCalled(peer, asking.join));
  const first = await asking.askFacts(peer.address);
  const ask = async () => clusterIn((await asking.askFacts(peer.address)).facts?.place);
  // A standalone host cannot be joined through, so no login is needed there.
  if (first.facts?.place?.kind === "standalone") {
    return { verdict: first.facts.place, answered: true, ...fromBeacon(first, named), ask };
  }
  const opened = await asking.logIn(asking.host, peer, { password, hostKey: before?.hostKey });
  if (opened.kind === "open") {
    const { shell, hostKey } = opened;
    const common = fromBeacon(first, named);
    try {
      const verdict = await readMembership(shell, { isMember: first.facts?.place?.kind === "member" });
      return { verdict, answered: true, ...common, shell, hostKey, ask: () => askThrough(shell) };
    } catch (error) {
      return { ...unanswered(`ssh as root: ${describeError(error)}`), ...common };
    }
  }
  const { why, hostKey } = opened;
  // People start tailmox on two hosts at the same moment, so it may have started there during the login attempt.
  const ranNotYet = !first.answers && [...first.echoes.values()].includes("refused");
  const answer = ranNotYet ? await asking.askFacts(peer.address) : first;
  const { facts, otherVersion } = answer;
  const membership = facts?.place;
  const common = fromBeacon(answer, named);
  const tried = wasRefused ? "refused" : opened.password;
  const none = { ...common, noShell: why, ...(hostKey && { hostKey }), ...(tried && { password: tried }) };
  if (membership) return { verdict: membership, answered: true, ...none, ask };
  const silent =
    otherVersion !== undefined
      ? "it runs a different version of tailmox"
      : facts
        ? "it is creating or joining a cluster right now"
        : "tailmox is not running on it";
  return { ...unanswered(), verdict: unknown([silent, why], opened.lasting && !facts), ...none };
}

function fromBeacon({ facts, otherVersion }: BeaconAnswer, named: boolean) {
  return { named, ...(facts && { facts }), ...(otherVersion !== undefined && { otherVersion }) };
}

/** Calls `contactPeer`, unless the control server lists the peer as offline and it does not answer a ping. */
export async function contactVisible(
  asking: Asking,
  peer: Called & { readonly online: boolean },
  before?: Contact,
): Promise<Contact> {
  // The ping also wakes the path. First contact uses a relay, over which a login takes seconds.
  const pongs = before?.shell ? [] : await wakePath(asking.host, peer.address, peer.online ? 3 : 1);
  if (pongs.length > 0 || before?.shell || peer.online) return contactPeer(asking, peer, before);
  return { ...unanswered(), verdict: unknown(["offline"], true) };
}

type Opened =
  | { readonly kind: "open"; readonly shell: Host; readonly hostKey: HostKey }
  | {
      readonly kind: "none";
      readonly why: string;
      /** Another attempt would give the same result. */
      readonly lasting: boolean;
      readonly hostKey?: HostKey;
      readonly password?: Contact["password"];
    };

/** Logs in to a host as root, with a key or the given password, or returns the reason why that failed. */
export async function openShell(
  host: Host,
  { name, address }: Called,
  {
    password,
    hostKey: known,
  }: { readonly password?: string | undefined; readonly hostKey?: HostKey | undefined } = {},
): Promise<Opened> {
  const hostKey = known ?? (await presentedHostKey(host, address));
  if (!hostKey) {
    const given = password === undefined ? {} : ({ password: "may open" } as const);
    return { kind: "none", why: "ssh: no response on TCP 22", lasting: false, ...given };
  }
  const askpass = password === undefined ? undefined : await offerPassword(password);
  if (password !== undefined && !askpass) {
    return {
      kind: "none",
      why: "ssh: tailmox cannot send a password when it is run from source",
      lasting: true,
      hostKey,
    };
  }
  const shell = host.ssh({ name, address, key: hostKey, askpass });
  const logIn = () => shell.run(["true"], { timeoutMs: 20_000 });
  let hello = await logIn();
  if (askpass && hello.exitCode !== 0 && !isRefusal(hello.stderr)) {
    await clock.sleep(PENALTY_MS);
    hello = await logIn();
  }
  if (hello.exitCode === 0) return { kind: "open", shell, hostKey };
  const lasting = isRefusal(hello.stderr);
  const tried = askpass ? ({ password: lasting ? "refused" : "may open" } as const) : {};
  return { kind: "none", why: `ssh as root: ${lastLine(hello.stderr)}`, lasting, hostKey, ...tried };
}

/**
 * After a few failed logins, Debian 13's sshd refuses an address for this long (sshd_config(5), PerSourcePenalties).
 */
const PENALTY_MS = 16_000;

/** The nodes of a cluster can log in to each other, so a login to one confirmed node gives access to the others. */
export async function openFellowMembers<One extends Called & { readonly contact: Contact }>(
  known: readonly One[],
): Promise<One[]> {
  const claims = known.map(({ address, contact }) => ({ address, ...contact }));
  const open = claims.filter((claim) => claim.shell && isConfirmed(claim, claims));
  return Promise.all(
    known.map(async (one): Promise<One> => {
      const { contact, address } = one;
      if (contact.shell) return one;
      const [route] = open.flatMap(({ shell, verdict }) => {
        const cluster = clusterIn(verdict);
        const member = cluster?.members.find(({ link0 }) => link0 === address);
        return shell && cluster && member ? [{ shell, cluster, member }] : [];
      });
      if (!route) return one;
      const { name } = route.member;
      const shell = route.shell.beyond((outer) => sshFromMember(outer, { name, address }));
      const hello = await shell.run(["true"], { timeoutMs: 15_000 });
      if (hello.exitCode !== 0) {
        const why = `ssh from ${route.shell.name}: ${lastLine(hello.stderr)}`;
        return {
          ...one,
          contact: { ...contact, noShell: [contact.noShell, why].filter(Boolean).join("; ") },
        };
      }
      const verdict =
        contact.verdict.kind === "member"
          ? contact.verdict
          : ({ kind: "member", cluster: route.cluster } as const);
      return { ...one, contact: { ...contact, verdict, shell, ask: () => askThrough(shell) } };
    }),
  );
}

/**
 * Asks over the existing SSH login, because new logins that fail lead to sshd's penalty (src/host/ssh.ts). Returns
 * undefined if there is no login, or if it no longer works.
 */
async function askAgain(before: Contact): Promise<Contact | undefined> {
  const { shell, verdict } = before;
  if (!shell) return undefined;
  try {
    return { ...before, verdict: await readMembership(shell, { isMember: verdict.kind === "member" }) };
  } catch {
    return undefined;
  }
}

async function askThrough(shell: Host): Promise<ClusterStatus | undefined> {
  return clusterIn(await readMembership(shell));
}

/** Returns the contact for a peer that did not answer, with the attempts that were made. */
export function unanswered(...tried: readonly string[]): Contact {
  return { verdict: unknown(tried), answered: false, named: false, ask: async () => undefined };
}

function unknown(tried: readonly string[], lasting = false): PeerMembership {
  return { kind: "unknown", tried, ...(lasting && { lasting }) };
}

function clusterIn(verdict: PeerMembership | undefined): ClusterStatus | undefined {
  return verdict?.kind === "member" ? verdict.cluster : undefined;
}

/** OpenSSH prints this when it accepts neither a key nor a password. A broken connection gives a different message. */
function isRefusal(stderr: string): boolean {
  return stderr.includes("Permission denied");
}

function lastLine(text: string): string {
  return lastLines(text).replace(/\.$/, "") || "no response";
}

function describeError(error: unknown): string {
  if (error instanceof ZodError) return "tailmox could not parse the response";
  return messageOf(error);
}
