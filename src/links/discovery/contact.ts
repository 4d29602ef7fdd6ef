import { ZodError } from "zod";
import { messageOf } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { offerPassword } from "../../host/askpass.ts";
import { clock } from "../../host/clock.ts";
import type { Host, HostKey } from "../../host/host.ts";
import { presentedHostKey, sshFromMember } from "../../host/ssh.ts";
import { readMembership } from "../../pve/membership.ts";
import { type Called, type ClusterStatus, isCalled, type PeerMembership } from "../../pve/types.ts";
import { wakePath } from "../../tailnet/cli/ping.ts";
import type { BeaconAnswer } from "./beacon-client.ts";
import type { BeaconFacts } from "./beacon-protocol.ts";
import { isConfirmed } from "./claims.ts";
import type { Passwords } from "./passwords.ts";

/** What a peer said about itself, and how it can be asked again. */
export interface Contact {
  readonly verdict: PeerMembership;
  /** It said so itself, at its own address in the tailnet. */
  readonly answered: boolean;
  /** The user named this very host: by --join, or by giving its password. */
  readonly named: boolean;
  /** What a tailmox that runs there answered. */
  readonly facts?: BeaconFacts;
  /** A tailmox answers there with this other version of the protocol. */
  readonly otherVersion?: number;
  /** Root's shell there. */
  readonly shell?: Host;
  /** The host key of its sshd; undefined where that does not answer. */
  readonly hostKey?: HostKey;
  /** Why there is no shell, in words. */
  readonly noShell?: string;
  /** The password that was given for it: refused, or not tried to the end. */
  readonly password?: "refused" | "may open";
  /** Asks again which cluster it is in; undefined when it does not answer. */
  readonly ask: () => Promise<ClusterStatus | undefined>;
}

export interface Asking {
  readonly host: Host;
  readonly passwords: Passwords;
  /** Name or address of the host to join through, as the user gave it. */
  readonly join?: string | undefined;
  /** Asks a tailmox that runs there. */
  readonly askFacts: (address: string) => Promise<BeaconAnswer>;
  /** Logs in there as root. */
  readonly logIn: typeof openShell;
}

/**
 * Asks one peer which cluster it is in: by the shell that was opened there `before`; else by a tailmox that runs there;
 * else as root over ssh, with this host's key or the password that was given for that peer. Never throws.
 */
export async function contactPeer(asking: Asking, peer: Called, before?: Contact): Promise<Contact> {
  const again = before && (await askAgain(before));
  if (again) return again;
  const given = asking.passwords.of(peer);
  // One that was refused is not tried again: too many failed logins can lock the account.
  const wasRefused = before?.password === "refused";
  const password = wasRefused ? undefined : given;
  const named = given !== undefined || (asking.join !== undefined && isCalled(peer, asking.join));
  const first = await asking.askFacts(peer.address);
  const ask = async () => clusterIn((await asking.askFacts(peer.address)).facts?.place);
  // Nobody joins through a host that is in no cluster: no login is needed there.
  if (first.facts?.place?.kind === "standalone") {
    return { verdict: first.facts.place, answered: true, ...said(first, named), ask };
  }
  const opened = await asking.logIn(asking.host, peer, { password, hostKey: before?.hostKey });
  if (opened.kind === "open") {
    const { shell, hostKey } = opened;
    const common = said(first, named);
    try {
      const verdict = await readMembership(shell, { isMember: first.facts?.place?.kind === "member" });
      return { verdict, answered: true, ...common, shell, hostKey, ask: () => askThrough(shell) };
    } catch (error) {
      return { ...unanswered(`ssh as root: ${words(error)}`), ...common };
    }
  }
  const { why, hostKey } = opened;
  // People start tailmox on two hosts at the same moment: it may run there since the login was tried.
  const ranNotYet = !first.answers && [...first.echoes.values()].includes("refused");
  const answer = ranNotYet ? await asking.askFacts(peer.address) : first;
  const { facts, otherVersion } = answer;
  const place = facts?.place;
  const common = said(answer, named);
  const tried = wasRefused ? "refused" : opened.password;
  const none = { ...common, noShell: why, ...(hostKey && { hostKey }), ...(tried && { password: tried }) };
  if (place) return { verdict: place, answered: true, ...none, ask };
  const silent =
    otherVersion !== undefined
      ? "it runs a different version of tailmox"
      : facts
        ? "it is creating or joining a cluster right now"
        : "tailmox is not running on it";
  return { ...unanswered(), verdict: unknown([silent, why], opened.lasting && !facts), ...none };
}

function said({ facts, otherVersion }: BeaconAnswer, named: boolean) {
  return { named, ...(facts && { facts }), ...(otherVersion !== undefined && { otherVersion }) };
}

/** The same for a peer that the control server calls offline, unless a ping comes back. */
export async function contactVisible(
  asking: Asking,
  peer: Called & { readonly online: boolean },
  before?: Contact,
): Promise<Contact> {
  // Wakes the path, too: first contact goes by a relay, and a login over it takes seconds.
  const pongs = before?.shell ? [] : await wakePath(asking.host, peer.address, peer.online ? 3 : 1);
  if (pongs.length > 0 || before?.shell || peer.online) return contactPeer(asking, peer, before);
  return { ...unanswered(), verdict: unknown(["offline"], true) };
}

type Opened =
  | { readonly kind: "open"; readonly shell: Host; readonly hostKey: HostKey }
  | {
      readonly kind: "none";
      readonly why: string;
      /** Trying again would bring no other answer. */
      readonly lasting: boolean;
      readonly hostKey?: HostKey;
      readonly password?: Contact["password"];
    };

/** Root's shell on a host, by key or by its password where there is one; or why there is none. */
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

/** sshd of Debian 13 refuses an address for so long after some failed logins (sshd_config(5), PerSourcePenalties). */
const PENALTY_MS = 16_000;

/**
 * Members can log in to each other, so one shell opens the way to the others of its cluster. Only a confirmed member
 * counts.
 */
export async function openFellowMembers<One extends Called & { readonly contact: Contact }>(
  known: readonly One[],
): Promise<One[]> {
  const claims = known.map(({ address, contact }) => ({ address, ...contact }));
  const open = claims.filter((claim) => claim.shell && isConfirmed(claim, claims));
  return Promise.all(
    known.map(async (one): Promise<One> => {
      const { contact, address } = one;
      if (contact.shell) return one;
      const [way] = open.flatMap(({ shell, verdict }) => {
        const cluster = clusterIn(verdict);
        const member = cluster?.members.find(({ link0 }) => link0 === address);
        return shell && cluster && member ? [{ shell, cluster, member }] : [];
      });
      if (!way) return one;
      const { name } = way.member;
      const shell = way.shell.beyond((outer) => sshFromMember(outer, { name, address }));
      const hello = await shell.run(["true"], { timeoutMs: 15_000 });
      if (hello.exitCode !== 0) {
        const why = `ssh from ${way.shell.name}: ${lastLine(hello.stderr)}`;
        return {
          ...one,
          contact: { ...contact, noShell: [contact.noShell, why].filter(Boolean).join("; ") },
        };
      }
      const verdict =
        contact.verdict.kind === "member"
          ? contact.verdict
          : ({ kind: "member", cluster: way.cluster } as const);
      return { ...one, contact: { ...contact, verdict, shell, ask: () => askThrough(shell) } };
    }),
  );
}

/**
 * Asks through the shell that is open there; undefined where there is none, or it gives no answer any more. Failed
 * logins lead to sshd's penalty (src/host/ssh.ts).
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

/** The answer of a peer that gave none, with what was tried. */
export function unanswered(...tried: readonly string[]): Contact {
  return { verdict: unknown(tried), answered: false, named: false, ask: async () => undefined };
}

function unknown(tried: readonly string[], lasting = false): PeerMembership {
  return { kind: "unknown", tried, ...(lasting && { lasting }) };
}

function clusterIn(verdict: PeerMembership | undefined): ClusterStatus | undefined {
  return verdict?.kind === "member" ? verdict.cluster : undefined;
}

/** What OpenSSH prints when it accepts no key and no password; a broken connection gives another message. */
function isRefusal(stderr: string): boolean {
  return stderr.includes("Permission denied");
}

function lastLine(text: string): string {
  return lastLines(text).replace(/\.$/, "") || "no response";
}

function words(error: unknown): string {
  if (error instanceof ZodError) return "tailmox could not parse the response";
  return messageOf(error);
}
