import { randomUUID } from "node:crypto";
import { missingVotes, withoutAway } from "../cluster/away.ts";
import type { Cluster, Place } from "../cluster/types.ts";
import { messageOf, UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { poll } from "../host/run.ts";
import { countRunning, readPlace } from "../proxmox/place.ts";
import { finishBringing } from "../steps/bring-along.ts";
import type { Phase, Progress } from "../ui.ts";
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
  { before, ...found }: Omit<Verified, "self"> & { readonly before: Place },
): Promise<Cluster> {
  const { host, options, ui } = context;
  const cluster = await verifyMember(host, { ...found, self: selfIn(context) }, ui.progress);
  if (!options.dryRun) await finishGuests(host, before, ui.progress);
  await releaseGuard(host, options, ui.progress);
  return cluster;
}

/** This host's guests are in the cluster, as they were left. */
async function finishGuests(host: Host, before: Place, progress: Progress): Promise<void> {
  const brought = await finishBringing(host);
  if (brought === undefined) return;
  const phase = progress.phase("Guests", "looking for what came along");
  const ran = before.kind === "standalone" ? (before.running ?? 0) : 0;
  const run = await countRunning(host);
  if (run < ran) phase.warn(`${brought} came along, but ${ran} were running before, and ${run} are now`);
  else phase.ok(`${brought} came along${ran > 0 ? `; ${run} running, as before` : ""}`);
}

/** Reads whether this host is a healthy member. Waits up to 40 s for it; throws E_VERIFY_FAILED. */
export async function verifyMember(
  host: Host,
  { self: { name: node, address }, known, changed }: Verified,
  progress: Progress,
): Promise<Cluster> {
  const waitMs = changed ? 40_000 : 5_000;
  const phase = progress.phase("Verify", "checking the cluster (usually 1-5 s)");
  let cluster: Cluster | undefined;
  const isHealthy = await poll(waitMs, 500, async () => {
    const place = await readPlace(host).catch(() => undefined);
    cluster = place?.kind === "member" ? place.cluster : undefined;
    return cluster && problemsOf(cluster, node, address).length === 0 ? true : undefined;
  });
  if (!isHealthy || !cluster) {
    const problems = cluster ? problemsOf(cluster, node, address) : ["this host is in no cluster"];
    const likely = "a member is offline, or a firewall drops UDP 5405 between two members";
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
  { members }: Cluster,
  node: string,
  known: readonly KnownPeer[],
  phase: Phase,
): Promise<string[]> {
  const isMember = (address: string) => members.some(({ link0 }) => link0 === address);
  const readers = known.flatMap(({ peer, contact }) =>
    contact.shell && isMember(peer.address) ? [contact.shell] : [],
  );
  if (readers.length === 0) return [];
  phase.doing("writing a file to /etc/pve and reading it on the others");
  const { readOn, missingOn, unknown } = await writtenEverywhere(host, node, readers).catch(
    (error: unknown) => {
      const likely = messageOf(error);
      const fix = "tailmox doctor, in a second login if this command does not end";
      throw failed("/etc/pve cannot be written on this host", likely, fix);
    },
  );
  if (missingOn.length > 0) {
    const likely = "pve-cluster does not copy changes there; its log on both hosts says why";
    throw failed(`a file written here did not arrive on ${missingOn.join(", ")} within 20 s`, likely);
  }
  return [
    ...(readOn.length > 0 ? [`a file written here was read on ${readOn.join(", ")}`] : []),
    ...(unknown.length > 0 ? [`could not ask ${unknown.join(", ")}`] : []),
  ];
}

function failed(what: string, likely: string, fix = "tailmox doctor"): UserError {
  return new UserError("E_VERIFY_FAILED", `the cluster is not healthy: ${what}`, { likely, fix });
}

function problemsOf(cluster: Cluster, node: string, address: string): string[] {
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
      ? [`${node} publishes ${own.published ?? "no address"}, not ${address}`]
      : []),
    ...withoutAway(cluster)
      .members.filter((member) => member.name !== node && member.published === undefined)
      .map((member) => `${member.name} publishes no address`),
  ];
}

/** Members that publish another address than their link 0: the web page of the others uses it. */
function otherAddresses({ members }: Cluster, node: string): string[] {
  return members
    .filter((member) => member.name !== node && member.published !== member.link0)
    .map(
      ({ name, published, link0 }) =>
        `!! The other hosts reach ${name} at ${published}, not at its tailnet address ${link0}. ` +
        `Fix: tailmox up on ${name}`,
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
  const change = { what: "a file in /etc/pve, to see who reads it", undo: `rm ${path}` };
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
