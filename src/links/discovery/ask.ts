import { type Called, calledOf, type Peer } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import type { Ask, Phase, Ui } from "../../host/ui.ts";
import type { Beacon } from "./beacon.ts";
import { askBeacon } from "./beacon-client.ts";
import { completeMemberships, formatMembership } from "./claims.ts";
import {
  type Asking,
  type Contact,
  contactPeer,
  contactVisible,
  openFellowMembers,
  openShell,
} from "./contact.ts";
import type { VisiblePeer } from "./find.ts";

/** A peer that was asked which cluster it is in. */
export interface AskedPeer extends Called {
  readonly contact: Contact;
}

/**
 * Sets up the queries to peers. They use this host's SSH key, and each password only for the host that the user named.
 */
export function askingFrom(
  host: Host,
  address: string,
  { passwords, join }: Pick<Asking, "passwords" | "join">,
  { beacon }: { readonly beacon?: Pick<Beacon, "askFacts"> },
): Asking {
  const facts = beacon?.askFacts ?? ((peer: string) => askBeacon(address, peer, { factsOnly: true }));
  return { host, passwords, join, askFacts: facts, logIn: openShell };
}

/**
 * Asks all peers concurrently which cluster they are in, and then prompts for a node's password if one is needed. One
 * login is enough for a whole cluster. `before` holds the results of an earlier round. Throws E_PASSWORD if a password
 * was refused and there is no other way to log in.
 */
export async function askPeers(
  asking: Asking,
  peers: readonly VisiblePeer[],
  before: readonly AskedPeer[],
  { version }: { readonly version: string },
  { progress, ask }: Pick<Ui, "progress" | "ask">,
): Promise<AskedPeer[]> {
  // This throws for an ambiguous name or line, so it must run before any password is sent.
  const unused = asking.passwords.unusedLines(peers);
  const phase = progress.phase("Cluster", "asking each host which cluster it is in");
  const asked = await Promise.all(
    peers.map(async (peer): Promise<AskedPeer> => {
      const known = before.find(({ address }) => address === peer.address)?.contact;
      return { ...calledOf(peer), contact: await contactVisible(asking, peer, known) };
    }),
  );
  let known = await openFellowMembers(asked);
  // No password is needed if somebody is about to authorize this host.
  if (ask && !known.some(({ contact }) => contact.facts?.admits)) {
    known = await promptForPasswords(asking, known, ask, phase);
  }
  const claims = completeMemberships(known.map(claimOf));
  const unknown = claims.filter(({ verdict }) => verdict.kind === "unknown");
  const byMembership = Map.groupBy(claims, ({ verdict }) => formatMembership(verdict));
  const message = [...byMembership]
    .map(([is, of]) => `${of.map(({ name }) => name).join(", ")} ${is}`)
    .join("; ");
  if (unknown.length > 0) phase.warn(message);
  else phase.ok(message);
  // A shared password file also names this host and future ones, so an unknown name is reported only if a login failed.
  const isShut = known.some((one) => lacksLogin(one, known));
  progress.note(
    ...(isShut ? unused : []).map(
      (line) =>
        `!! Line ${line} of the password file is not used, because it names no visible host. Write it as HOST=PASSWORD.`,
    ),
  );
  progress.note(...unknown.flatMap(formatAttempts), ...known.flatMap((one) => versionLines(one, version)));
  const isNews = ({ address }: AskedPeer) =>
    before.find((one) => one.address === address)?.contact.password !== "refused";
  const refused = known.filter((one) => one.contact.password === "refused" && lacksLogin(one, known));
  if (!ask && refused.some(isNews)) throw passwordRefused(refused);
  return known;
}

/** Converts a peer to the form that the rules in claims.ts take. */
export function claimOf({ contact, ...peer }: AskedPeer) {
  const { verdict, answered, named } = contact;
  return { ...calledOf(peer), verdict, answered, named };
}

/** Prompts only for passwords that still matter. A login to one node gives access to its whole cluster. */
async function promptForPasswords(
  asking: Asking,
  first: readonly AskedPeer[],
  ask: Ask,
  phase: Phase,
): Promise<AskedPeer[]> {
  let known = [...first];
  for (const { address } of first) {
    const one = known.find((other) => other.address === address);
    if (!one || !lacksLogin(one, known)) continue;
    phase.pause();
    const contact = await askForPassword(asking, one, ask);
    known = await openFellowMembers(known.map((other) => (other === one ? { ...one, contact } : other)));
  }
  return known;
}

/** Returns true if the peer's sshd responds, and its cluster cannot be identified or joined without a login. */
function lacksLogin(one: AskedPeer, known: readonly AskedPeer[]): boolean {
  const claims = known.map(claimOf);
  const { verdict } =
    completeMemberships(claims).find(({ address }) => address === one.address) ?? claimOf(one);
  if (one.contact.shell || !one.contact.hostKey || verdict.kind === "standalone") return false;
  if (verdict.kind === "unknown") return true;
  const { members } = verdict.cluster;
  return !known.some(
    ({ address, contact }) => contact.shell && members.some(({ link0 }) => link0 === address),
  );
}

/** Allows three attempts, like a login prompt. An empty answer skips the peer. */
async function askForPassword(asking: Asking, { contact, ...peer }: AskedPeer, ask: Ask): Promise<Contact> {
  let now = contact;
  for (let left = 3; left > 0 && !now.shell; left--) {
    const refused = now.password === "refused" ? "Not accepted. " : "";
    const password = await ask.password(
      `${refused}Root password for ${peer.name} (${peer.address}), empty to skip`,
    );
    if (password === undefined) break;
    asking.passwords.add(peer, password);
    const { password: _, ...before } = now;
    now = await contactPeer(asking, peer, before);
  }
  return now;
}

function passwordRefused(refused: readonly AskedPeer[]): UserError {
  const [{ name, address } = { name: "", address: "" }] = refused;
  return new UserError(
    "E_PASSWORD",
    `${refused.map((one) => one.name).join(", ")} did not accept the root password`,
    {
      likely: "the password is wrong, or the SSH server only allows root to log in with a key",
      fix: `test the login from this host with ssh root@${address}. If ${name} is in a cluster, you can run tailmox admit on it instead`,
    },
  );
}

function formatAttempts({ name, verdict }: Pick<Peer, "name" | "verdict">): string[] {
  if (verdict.kind !== "unknown") return [];
  return [`Could not query ${name}:`, ...verdict.tried.map((message) => `  ${message}`)];
}

function versionLines({ name, contact: { facts, otherVersion } }: AskedPeer, own: string): string[] {
  if (otherVersion === undefined && (facts === undefined || facts.tailmox === own)) return [];
  const theirs = facts ? `tailmox ${facts.tailmox}` : "another version of tailmox";
  return [`!! ${name} runs ${theirs}, but this host runs ${own}. Use the same version on all hosts.`];
}
