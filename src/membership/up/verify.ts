import { missingVotes, withoutAway } from "../../cluster/planned-absence.ts";
import { messageOf, UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host, Reader } from "../../host/host.ts";
import { concurrently, pollUntil } from "../../host/run.ts";
import type { Phase, Progress } from "../../host/ui.ts";
import { linkPort } from "../../pve/corosync/conf.ts";
import { withTestFile } from "../../pve/files/probes.ts";
import { countRunning } from "../../pve/membership.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";
import { finishImport } from "../import/import.ts";
import { tryReadCluster } from "../own-cluster.ts";
import { memberShells } from "./peers.ts";
import { releaseGuard } from "./resume.ts";
import { type KnownPeer, selfIn, type UpContext } from "./types.ts";

interface Verified {
  readonly self: { readonly name: string; readonly address: string };
  readonly known: readonly KnownPeer[];
  /** After a change, the check waits longer for all nodes to see it, and also tests /etc/pve with a file. */
  readonly changed: boolean;
}

/**
 * Phase 8: checks that this host is a healthy node and has its guests, and only then disarms the rollback. `before` is
 * its membership at the start of the run.
 */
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

/** Completes the import, and warns if fewer guests are running than before the join. */
async function finishGuests(host: Host, before: Membership, progress: Progress): Promise<void> {
  const brought = await finishImport(host, (line) => progress.note(line));
  if (brought === undefined) return;
  const phase = progress.phase("Guests", "checking the import");
  const ran = before.kind === "standalone" ? (before.running ?? 0) : 0;
  const run = await countRunning(host);
  if (run < ran)
    phase.warn(`imported ${brought}, but fewer guests are running: ${run} now, ${ran} before the join`);
  else phase.ok(`imported ${brought}${ran > 0 ? `; ${run} running, as before` : ""}`);
}

/** Waits up to 40 s for this host to be a healthy node. Throws E_VERIFY_FAILED. */
export async function verifyMember(
  host: Host,
  { self: { name: node, address }, known, changed }: Verified,
  progress: Progress,
): Promise<ClusterStatus> {
  const waitMs = changed ? 40_000 : 5_000;
  const phase = progress.phase("Verify", "checking the cluster (usually 1-5 s)");
  const problemsIn = (cluster: ClusterStatus | undefined) =>
    cluster ? problemsOf(cluster, node, address) : ["this host is not in a cluster"];
  const cluster = await pollUntil(
    waitMs,
    500,
    () => tryReadCluster(host),
    (now) => problemsIn(now).length === 0,
  );
  const problems = problemsIn(cluster);
  if (!cluster || problems.length > 0) {
    const likely = `a node is offline, or a firewall blocks UDP ${linkPort(cluster?.firstLink)} between two nodes`;
    throw failed(`after ${waitMs / 1000} s: ${problems.join("; ")}`, likely);
  }
  const read = changed ? await readElsewhere(host, cluster, node, known, phase) : [];
  phase.ok([`${cluster.presentVotes} of ${cluster.expectedVotes} votes`, ...read].join("; "));
  progress.note(...otherAddresses(withoutAway(cluster), node));
  return cluster;
}

/** Checks that a file written to /etc/pve here appears on every node that this host is connected to. */
async function readElsewhere(
  host: Host,
  cluster: ClusterStatus,
  node: string,
  known: readonly KnownPeer[],
  phase: Phase,
): Promise<string[]> {
  const readers = memberShells(cluster, known);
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
    // A missing QDevice vote is not this host's fault, and `tailmox status` reports it.
    ...((
      cluster.qdevice
        ? withoutAway(cluster).members.some(({ online }) => !online)
        : missingVotes(cluster) > 0
    )
      ? [`${cluster.presentVotes} of ${cluster.expectedVotes} votes`]
      : []),
    ...(own ? [] : [`${node} is not in the node list`]),
    ...(own && own.link0 !== address ? [`link ${cluster.firstLink ?? 0} of ${node} is ${own.link0}`] : []),
    ...(own && own.published !== address
      ? [`${node} advertises ${own.published ?? "no address"}, not ${address}`]
      : []),
    ...withoutAway(cluster)
      .members.filter((member) => member.name !== node && member.published === undefined)
      .map((member) => `${member.name} advertises no address`),
  ];
}

/** Warns about nodes that advertise an address other than their link 0, because the web interface uses that address. */
function otherAddresses({ members }: ClusterStatus, node: string): string[] {
  return members
    .filter((member) => member.name !== node && member.published !== member.link0)
    .map(
      ({ name, published, link0 }) =>
        `!! The other nodes reach ${name} at ${published}, not at its tailnet address ${link0}. ` +
        `Fix: run ${advised("up")} on ${name}`,
    );
}

/** The nodes, grouped by whether they saw the test file. */
interface WrittenEverywhere {
  readonly readOn: readonly string[];
  /** These nodes respond, but do not have the file after 20 s. */
  readonly missingOn: readonly string[];
  /** These nodes could not be asked. */
  readonly unknown: readonly string[];
}

/** Writes a file to /etc/pve, reads it on other nodes, and removes it. Throws if it cannot be written. */
export async function writtenEverywhere(
  host: Host,
  node: string,
  readers: readonly Reader[],
  waitMs = 20_000,
): Promise<WrittenEverywhere> {
  const seen = await withTestFile(host, node, (path, text) =>
    concurrently(readers, async (reader) => [reader.name, await isRead(reader, path, text, waitMs)] as const),
  );
  const named = (wanted: boolean | undefined) =>
    seen.filter(([, read]) => read === wanted).map(([name]) => name);
  return { readOn: named(true), missingOn: named(false), unknown: named(undefined) };
}

/** Returns undefined if the node did not respond. */
function isRead(reader: Reader, path: string, text: string, waitMs: number): Promise<boolean | undefined> {
  const read = () =>
    reader.text(path).then(
      (now) => now === text,
      () => undefined,
    );
  // pmxcfs creates and fills a file with two messages, so the file is empty at first.
  return pollUntil(waitMs, 100, read, Boolean);
}
