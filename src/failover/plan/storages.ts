/**
 * What a failover does about storages. It goes by what answers. If a storage does not, and its server is among the
 * guests that start, the guests that need it wait for a second round, which is planned once the storage is back.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { backingOf, servingGuests } from "../../cluster/storages/locate.ts";
import { afterChanges } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import type { Ui } from "../../host/ui.ts";
import type { Left, Placed } from "../../placement/assess.ts";
import { findBackupGaps } from "../../placement/backup-gaps.ts";
import type { NodeFacts } from "../../placement/node-facts.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { readBackupJobs } from "../../pve/guests/backup-jobs.ts";
import type { NodeBackups } from "../../pve/guests/backups.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { isAvailableOn, listVolumes } from "../../pve/guests/storage.ts";
import { onlineNodes } from "../../quorum/splits/online.ts";

interface Starts<P> {
  readonly placed: P[];
  readonly left: Left[];
}

/** Holds back the guests whose storage returns with another guest, and names the server of one that does not. */
export function holdForServers<P extends Placed>(
  { facts, nodes }: { readonly facts: ClusterFacts; readonly nodes: readonly NodeFacts[] },
  backups: ReadonlyMap<string, NodeBackups>,
  { placed, left }: Starts<P>,
): Starts<P> {
  const serversOf = (storage: Section) => servingGuests(backingOf(facts, storage));
  const silentFor = (guest: GuestSetup, { node, source }: Pick<Placed, "node" | "source">) =>
    facts.storages
      .filter(({ id }) =>
        guest.sharedStorages.some((one) => one.id === id)
          ? typeof nodes.find(({ name }) => name === node)?.volumes.get(id) === "string"
          : source.kind === "none" && backups.get(node)?.unreadable.has(id),
      )
      .flatMap((storage) => serversOf(storage).flatMap((id) => (id === guest.id ? [] : { storage, id })));
  const isStarted = ({ id }: { readonly id: string }) => placed.some(({ guest }) => guest.id === id);
  const hold = (guest: GuestSetup, assessment: Left["assessment"]): Left | undefined => {
    const server = assessment && silentFor(guest, assessment).find(isStarted);
    if (!server) return undefined;
    const why = `it has to wait for the storage ${server.storage.id}, which guest ${server.id} serves (this command continues with it once that storage answers)`;
    return { guest, assessment, why, waitsFor: server.storage.id };
  };
  const explain = (one: Left): Left => {
    const [server] = one.assessment ? silentFor(one.guest, one.assessment) : [];
    return server
      ? { ...one, why: `${one.why} (guest ${server.id} serves ${server.storage.id}, and has to run first)` }
      : one;
  };
  const warn = (one: P): P => {
    const served =
      one.source.kind === "shared"
        ? []
        : facts.storages.filter((storage) => serversOf(storage).includes(one.guest.id));
    const warnings = served.map(
      ({ id }) =>
        `the storage ${id}, which it serves, goes back in time with it. First stop any running guest that has a disk there`,
    );
    return { ...one, remarks: [...one.remarks, ...warnings] };
  };
  return {
    placed: placed.filter((one) => !hold(one.guest, one)).map(warn),
    left: [
      ...placed.flatMap((one) => hold(one.guest, one) ?? []),
      ...left.map((one) => hold(one.guest, one.assessment) ?? explain(one)),
    ],
  };
}

/** A NAS takes a few minutes to boot. */
const BOOT_MINUTES = 5;

interface Round {
  readonly outcome: string;
  readonly guests: readonly unknown[];
  readonly unrouted: readonly string[];
  readonly left: readonly { readonly guest: string; readonly why: string; readonly waitsFor?: string }[];
}

/** Waits for the storages that `first` has brought back, and has `next` fail over the guests that need them. */
export async function continueWithStorages<R extends Round>(
  cluster: Cluster,
  first: R,
  next: (guests: readonly string[]) => Promise<R>,
  { progress }: Ui,
): Promise<R> {
  const wanted = new Set(first.left.flatMap(({ waitsFor }) => waitsFor ?? []));
  if (wanted.size === 0 || first.outcome === "dry run" || first.guests.length === 0) return first;
  const [{ storages }, nodes] = await Promise.all([cluster.config(), onlineNodes(cluster)]);
  const ready: string[] = [];
  for (const storage of storages.filter(({ id }) => wanted.has(id))) {
    const ids = first.left.flatMap(({ guest, waitsFor }) => (waitsFor === storage.id ? guest : []));
    const phase = progress.phase("Storage", `waiting up to ${BOOT_MINUTES} min for ${storage.id}`);
    const users = nodes.filter(({ name }) => isAvailableOn(storage, name));
    const isBack = await waitFor(BOOT_MINUTES * 60_000, 10_000, async () => {
      const lists = await Promise.all(users.map((node) => listVolumes(node, node.name, storage.id)));
      return lists.some((volumes) => typeof volumes !== "string");
    });
    if (isBack) ready.push(...ids);
    if (isBack) phase.ok(`${storage.id} answers; continuing with ${formatGuests(ids)}`);
    else phase.warn(`${storage.id} does not answer`);
  }
  const left = first.left
    .filter(({ guest }) => !ready.includes(guest))
    .map((one) =>
      one.waitsFor
        ? {
            ...one,
            why: `the storage ${one.waitsFor} did not answer within ${BOOT_MINUTES} min (check its server, and pvesm status)`,
          }
        : one,
    );
  if (ready.length === 0) return { ...first, left };
  // The first round has made changes, so a refusal of the second must not end the command as if nothing had happened.
  const second = await next(ready).catch((error: unknown) => {
    throw afterChanges(error, "E_TAKEOVER");
  });
  return {
    ...first,
    guests: [...first.guests, ...second.guests],
    unrouted: [...new Set([...first.unrouted, ...second.unrouted])],
    left: [...left, ...second.left],
  };
}

/** Adds a remark to each guest that no backup job covers on its new node. A failure must not keep a guest off. */
export async function withBackupGaps<P extends Placed>(
  { here }: Cluster,
  remaining: readonly Reader[],
  facts: ClusterFacts,
  placed: readonly P[],
): Promise<P[]> {
  const jobs = await readBackupJobs(here).catch(() => []);
  const searches = remaining.map((host) => {
    const own = placed.filter(({ node }) => node === host.name);
    const origins = new Map(own.map(({ guest }) => [guest.id, guest.home]));
    return findBackupGaps(host, host.name, facts, jobs, origins).catch(() => []);
  });
  const gaps = (await Promise.all(searches)).flat();
  return placed.map((one) => {
    const gap = gaps.find(({ guests }) => guests.includes(one.guest.id));
    if (!gap) return one;
    const remark = `it is not backed up on ${one.node}, because ${gap.why}. After a failover, tailmox doctor shows the fix`;
    return { ...one, remarks: [...one.remarks, remark] };
  });
}
