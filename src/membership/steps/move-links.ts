import type { Cluster } from "../../cluster/cluster.ts";
import { reasonOf, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { pollUntil, waitFor } from "../../host/run.ts";
import type { Cmap } from "../../pve/corosync/cmap.ts";
import { linkPort, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../pve/corosync/files.ts";
import { isQuorate, readRunningLinks, reloadAll } from "../../pve/corosync/runtime.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { hasLink, type Link, linkEdits, linksIn } from "./link-edits.ts";

/** It took up to 32 s until a new link carried full-size packets (docs/dev/facts/corosync.md#changing-links). */
export const LINK_MS = 90_000;

/** All nodes, reached over a path that does not depend on the link that is being changed. */
interface Ring {
  readonly cluster: Cluster;
  readonly all: readonly Host[];
  readonly onProgress: (description: string) => void;
  /** How long to wait for a link to come up. */
  readonly linkTimeoutMs: number;
  /** The numbers of the links that have to work. The default is all of them. */
  readonly needed?: readonly number[] | undefined;
  /** How the user reverts an edit, for the log. */
  readonly undo?: string;
}

/**
 * Moves the running corosync to these links, continuing an interrupted move. An edit is made only when all nodes
 * run the previous one, because nodes that are two edits apart have no link in common. An edit that does not work on
 * all nodes is rolled back. Throws E_LAN_MOVE.
 */
export async function moveLinks(given: Ring, wanted: readonly Link[]): Promise<void> {
  const { cluster, onProgress } = given;
  await cluster.corosync.untilUnlocked(onProgress);
  let text = (await cluster.corosync.read()) ?? "";
  // If links only have to be removed, those may be down.
  const isArrived = wanted.every((link) => hasLink(linksIn(text), link));
  const ring = isArrived ? { ...given, needed: wanted.map(({ number }) => number) } : given;
  if ((await faultsOf(ring, text)).length > 0) {
    // A power failure or a crash of pmxcfs may have left corosync behind the file.
    await reloadAll(cluster.here);
    const [fault] = await untilWhole(ring, text, "waiting for all links");
    if (fault !== undefined)
      throw stopped(`not all links are up: ${fault}`, "corosync.conf is not edited until they are");
  }
  for (const edit of linkEdits(text, wanted)) {
    onProgress(edit.description);
    const fault = await publish(ring, text, edit.text, edit.description).then(
      async () => (await untilWhole(ring, edit.text, edit.description, { needsQuorum: true }))[0],
      reasonOf,
    );
    if (fault !== undefined) {
      const [left] = await rollBack(ring, edit.text, text);
      throw stopped(
        `${edit.description} failed: ${fault}`,
        left ? `the edit was rolled back, but ${left}` : "the edit was rolled back",
      );
    }
    text = edit.text;
  }
}

/**
 * Like `moveLinks`, but only the first link has to work, because another may have lost its cable since it was last used.
 * Returns the reason for each link that could not be added.
 */
export async function restoreLinks(ring: Ring, wanted: readonly Link[]): Promise<string[]> {
  const text = (await ring.cluster.corosync.read()) ?? "";
  // An interrupted run may have added a link that never came up.
  const isWorking = async (link: Link) =>
    hasLink(linksIn(text), link) && (await readLinksDown(ring.all, text, [link.number])).length === 0;
  const restored = wanted.slice(0, 1);
  for (const link of wanted.slice(1)) if (await isWorking(link)) restored.push(link);
  await moveLinks(ring, restored);
  const failures: string[] = [];
  for (const link of wanted.filter((one) => !restored.includes(one))) {
    try {
      await moveLinks(ring, [...restored, link]);
      restored.push(link);
    } catch (error) {
      if (!(error instanceof UserError) || error.code !== "E_LAN_MOVE") throw error;
      // This throws unless the rollback has left working links.
      await moveLinks(ring, restored);
      failures.push(error.message);
    }
  }
  return failures;
}

/**
 * Publishes the file and syncs all disks. pmxcfs does not sync its copy, so a power failure could lose it on some
 * nodes.
 */
async function publish(
  { cluster, all, undo = "tailmox up --to-lan" }: Ring,
  from: string,
  to: string,
  what: string,
): Promise<void> {
  await cluster.corosync.publish(from, to, { what, undo });
  await Promise.allSettled(all.map(syncNode));
}

/** Restores the text `before`, and returns the faults that remain. */
async function rollBack(ring: Ring, failed: string, before: string): Promise<string[]> {
  const { cluster, all, onProgress } = ring;
  onProgress("rolling back");
  if (!(await areQuorate(all))) {
    // /etc/pve does not reach a node without quorum, even if a majority or the QDevice keeps this one quorate.
    const change = {
      what: `restore the previous links in ${LOCAL_CONF}`,
      undo: `cp ${MASTER_CONF} ${LOCAL_CONF}`,
    };
    await Promise.allSettled(
      all.map((host) => host.change(change, (writer) => writer.write(LOCAL_CONF, before, 0o644))),
    );
    await Promise.allSettled(all.map(reloadAll));
    await waitFor(ring.linkTimeoutMs, 1_000, () => areQuorate(all));
  }
  try {
    if ((await cluster.corosync.read()) === failed)
      await publish(ring, failed, before, "restore the previous links");
  } catch (error) {
    return [reasonOf(error)];
  }
  return untilWhole(ring, before, "rolling back");
}

async function areQuorate(all: readonly Host[]): Promise<boolean> {
  return (await Promise.all(all.map((host) => isQuorate(host).catch(() => false)))).every(Boolean);
}

/**
 * Waits for all links to work, and returns the faults that remain at the timeout. With `needsQuorum`, it gives up as
 * soon as a node has lost quorum, because an armed HA fences that node a minute later.
 */
async function untilWhole(
  ring: Ring,
  text: string,
  description: string,
  { needsQuorum = false } = {},
): Promise<string[]> {
  const read = async () => {
    const faults = await faultsOf(ring, text);
    if (faults.length === 0) return { faults, isOver: true };
    ring.onProgress(`${description}: ${faults[0]?.what}`);
    return {
      faults,
      isOver: needsQuorum && faults.some(({ isDown }) => isDown) && !(await areQuorate(ring.all)),
    };
  };
  const { faults } = await pollUntil(ring.linkTimeoutMs, 500, read, ({ isOver }) => isOver);
  return faults.map(({ what }) => what);
}

/** Describes the links of the file that stay down for 10 s. */
export function readLinksDown(
  all: readonly Host[],
  text: string,
  needed?: readonly number[],
): Promise<string[]> {
  const read = async () =>
    (await faultsOf({ all, needed }, text)).flatMap(({ what, isDown }) => (isDown ? what : []));
  return pollUntil(10_000, 1_000, read, ({ length }) => length === 0);
}

interface LinkFault {
  readonly what: string;
  readonly isDown?: true;
}

async function faultsOf({ all, needed }: Pick<Ring, "all" | "needed">, text: string): Promise<LinkFault[]> {
  const states = await Promise.all(
    all.map(async (host) => ({ name: host.name, cmap: await readRunningLinks(host) })),
  );
  // A node that does not respond explains the faults of the others, so only it is reported.
  const silent = states.filter(({ cmap }) => cmap.size === 0);
  return (silent.length > 0 ? silent : states).flatMap(({ name, cmap }) =>
    linkFaults(name, cmap, text, needed),
  );
}

/**
 * Checks that a node runs exactly the links of the file, and that each carries full-size packets to all other nodes.
 */
export function linkFaults(name: string, cmap: Cmap, text: string, needed?: readonly number[]): LinkFault[] {
  if (cmap.size === 0) return [{ what: `corosync on ${name} does not respond` }];
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const listed = nodes.flatMap(({ links }) => [...links].map(([link, address]) => `${link} ${address}`));
  const running = [...cmap].flatMap(([key, address]) => {
    const link = /^nodelist\.node\.\d+\.ring(\d)_addr$/.exec(key)?.[1];
    return link === undefined ? [] : [`${link} ${address}`];
  });
  if (listed.sort().join() !== running.sort().join())
    return [{ what: `corosync on ${name} is not using the links in corosync.conf` }];
  return nodes
    .filter((node) => node.name !== name)
    .flatMap((node) =>
      [...node.links].flatMap(([link, address]): LinkFault[] => {
        if (needed && !needed.includes(link)) return [];
        const figure = (key: string) => Number(cmap.get(`stats.knet.node${node.id}.link${link}.${key}`) ?? 0);
        const path = `link ${link} from ${name} to ${node.name} (${address}, UDP ${linkPort(link)})`;
        if (figure("connected") !== 1) return [{ what: `${path} is down`, isDown: true }];
        return figure("mtu") > FIRST_MTU ? [] : [{ what: `${path} does not carry full-size packets yet` }];
      }),
    );
}

/** knet reports this MTU until it has discovered that of the path (docs/dev/facts/corosync.md#mtu). */
const FIRST_MTU = 469;

function stopped(what: string, likely: string): UserError {
  return new UserError("E_LAN_MOVE", what, {
    likely: `a node is offline, or the tailnet policy or a firewall blocks that port; ${likely}`,
    fix: "fix the cause (tailmox tailnet policy check --remote tests the policy), then run the same command again. To go back to the LAN after a move, run tailmox up --to-lan",
  });
}
