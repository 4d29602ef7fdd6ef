import { randomUUID } from "node:crypto";
import { messageOf, UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Phase, Progress } from "../../host/ui.ts";
import { countRunning, readMembership } from "../../pve/membership.ts";
import { missingVotes, withoutAway } from "../../pve/planned-absence.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";
import { finishImport } from "../import/import.ts";
import { type KnownPeer, selfIn, type UpContext } from "./context.ts";
import { releaseGuard } from "./resume.ts";

interface Verified {
  readonly self: { readonly name: string; readonly address: string };
  /** The peers, as they were seen. */
  readonly known: readonly KnownPeer[];
  /** Something was changed: that takes some time to be seen everywhere, and is proven by a file in /etc/pve. */
  readonly changed: boolean;
}

/** Phase 8: this host is a healthy member with its guests, and needs no guard any more. `before` is where it stood. */
export async function verify(
  context: UpContext,
  { before, ...found }: Omit<Verified, "self"> & { readonly before: Membership },
): Promise<ClusterStatus> {
  const { host, options, ui } = context;
  const cluster = await verifyMember(host, { ...found, self: selfIn(context) }, ui.progress);
  if (!options.dryRun) await finishGuests(host, before, ui.progress);
  await releaseGuard(host, options, ui.progress);
  return cluster;
}

/** This host's guests are in the cluster, as they were left. */
async function finishGuests(host: Host, before: Membership, progress: Progress): Promise<void> {
  const brought = await finishImport(host);
  if (brought === undefined) return;
  const phase = progress.phase("Guests", "checking the import");
  const ran = before.kind === "standalone" ? (before.running ?? 0) : 0;
  const run = await countRunning(host);
  if (run < ran)
    phase.warn(`imported ${brought}, but fewer guests are running: ${run} now, ${ran} before the join`);
  else phase.ok(`imported ${brought}${ran > 0 ? `; ${run} running, as before` : ""}`);
}

/** Reads whether this host is a healthy member. Waits up to 40 s for it; throws E_VERIFY_FAILED. */
export async function verifyMember(
  host: Host,
  { self: { name: node, address }, known, changed }: Verified,
  progress: Progress,
): Promise<ClusterStatus> {
  const waitMs = changed ? 40_000 : 5_000;
  const phase = progress.phase("Verify", "checking the cluster (usually 1-5 s)");
  let cluster: ClusterStatus | undefined;
  const isHealthy = await poll(waitMs, 500, async () => {
    const place = await readMembership(host).catch(() => undefined);
    cluster = place?.kind === "member" ? place.cluster : undefined;
    return cluster && problemsOf(cluster, node, address).length === 0 ? true : undefined;
  });
  if (!isHealthy || !cluster) {
    const problems = cluster ? problemsOf(cluster, node, address) : ["this host is not in a cluster"];
    const likely = "a node is offline, or a firewall blocks UDP 5405 between two nodes";
    throw failed(`after ${waitMs / 1000} s: ${problems.join("; ")}`, likely);
  }
  const read = changed ? await readElsewhere(host, cluster, node, known, phase) : [];
  phase.ok([`${cluster.presentVotes} of ${cluster.expectedVotes} votes`, ...read].join("; "));
  progress.note(...otherAddresses(withoutAway(cluster), node));
  return cluster;
}

/** A file written here has to be readable on every member that root's shell reaches. */
async function readElsewhere(
  host: Host,
  { members }: ClusterStatus,
  node: string,
  known: readonly KnownPeer[],
  phase: Phase,
): Promise<string[]> {
  const isMember = (address: string) => members.some(({ link0 }) => link0 === address);
  const readers = known.flatMap(({ peer, contact }) =>
    contact.shell && isMember(peer.address) ? [contact.shell] : [],
  );
  if (readers.length === 0) return [];
  phase.update("writing a test file to /etc/pve and reading it on the other nodes");
  const { readOn, missingOn, unknown } = await writtenEverywhere(host, node, readers).catch(
    (error: unknown) => {
      const likely = messageOf(error);
      const fix = "run tailmox doctor on this node, in a second session if this command hangs";
      throw failed("/etc/pve is not writable on this node", likely, fix);
    },
  );
  if (missingOn.length > 0) {
    const likely = "pve-cluster is not synchronizing; journalctl -u pve-cluster on both nodes shows why";
    throw failed(`a test file in /etc/pve did not reach ${missingOn.join(", ")} within 20 s`, likely);
  }
  return [
    ...(readOn.length > 0 ? [`/etc/pve is in sync with ${readOn.join(", ")}`] : []),
    ...(unknown.length > 0 ? [`could not check ${unknown.join(", ")}`] : []),
  ];
}

function failed(what: string, likely: string, fix = "run tailmox doctor on this node"): UserError {
  return new UserError("E_VERIFY_FAILED", `the cluster is not healthy: ${what}`, { likely, fix });
}

function problemsOf(cluster: ClusterStatus, node: string, address: string): string[] {
  const own = cluster.members.find(({ name }) => name === node);
  return [
    ...(cluster.quorate ? [] : ["not quorate"]),
    // A third vote that is missing is no fault of this host, and told by `tailmox status`.
    ...(missingVotes(cluster) > (cluster.qdevice ? 1 : 0)
      ? [`${cluster.presentVotes} of ${cluster.expectedVotes} votes`]
      : []),
    ...(own ? [] : [`${node} is not in the node list`]),
    ...(own && own.link0 !== address ? [`link 0 of ${node} is ${own.link0}`] : []),
    ...(own && own.published !== address
      ? [`${node} advertises ${own.published ?? "no address"}, not ${address}`]
      : []),
    ...withoutAway(cluster)
      .members.filter((member) => member.name !== node && member.published === undefined)
      .map((member) => `${member.name} advertises no address`),
  ];
}

/** Members that publish another address than their link 0: the web page of the others uses it. */
function otherAddresses({ members }: ClusterStatus, node: string): string[] {
  return members
    .filter((member) => member.name !== node && member.published !== member.link0)
    .map(
      ({ name, published, link0 }) =>
        `!! The other nodes reach ${name} at ${published}, not at its tailnet address ${link0}. ` +
        `Fix: run tailmox up on ${name}`,
    );
}

/** The result of writing a file to /etc/pve here and reading it on other members. */
interface WrittenEverywhere {
  readonly readOn: readonly string[];
  /** They answer, and do not have it after 20 s. */
  readonly missingOn: readonly string[];
  /** They could not be asked. */
  readonly unknown: readonly string[];
}

/** Writes a file to /etc/pve, reads it on other members, and takes it away again. Throws when it cannot be written. */
export async function writtenEverywhere(
  host: Host,
  node: string,
  readers: readonly Reader[],
  waitMs = 20_000,
): Promise<WrittenEverywhere> {
  // A new name each time: one that another host has looked for and not found may stay hidden there for a second
  // (docs/facts/proxmox.md#delays-and-stale-names).
  const text = randomUUID();
  const path = `/etc/pve/tailmox-verify-${node}-${text.slice(0, 8)}`;
  const change = { what: "write a test file to /etc/pve", undo: `rm ${path}` };
  await host.change(change, (writer) => writer.write(path, `${text}\n`, 0o640));
  const seen = await Promise.all(
    readers.map(async (reader) => [reader.name, await isRead(reader, path, `${text}\n`, waitMs)] as const),
  );
  await host.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
  const named = (wanted: boolean | undefined) =>
    seen.filter(([, read]) => read === wanted).map(([name]) => name);
  return { readOn: named(true), missingOn: named(false), unknown: named(undefined) };
}

/** undefined: that host did not answer. */
async function isRead(
  reader: Reader,
  path: string,
  text: string,
  waitMs: number,
): Promise<boolean | undefined> {
  let answers = true;
  const read = await poll(waitMs, 100, async () => {
    // Creating and filling are two messages: until the second has come it is empty.
    const found = await reader.text(path).then(
      (now) => ({ now }),
      () => undefined,
    );
    answers = found !== undefined;
    return found?.now === text ? true : undefined;
  });
  return read ?? (answers ? false : undefined);
}
