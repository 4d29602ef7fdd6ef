import { reasonOf, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { pollUntil, waitFor } from "../../host/run.ts";
import type { Cluster } from "../../pve/cluster.ts";
import type { Cmap } from "../../pve/corosync/cmap.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../pve/corosync/files.ts";
import { isQuorate, readRunningLinks, reloadAll } from "../../pve/corosync/runtime.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { type Addresses, nextLinkEdit } from "./link-edits.ts";

/** All nodes, reached over a path that does not depend on the link that is being changed. */
interface Ring {
  readonly cluster: Cluster;
  readonly all: readonly Host[];
  readonly onProgress: (description: string) => void;
  /** How long to wait for a link to come up. */
  readonly linkTimeoutMs: number;
}

/**
 * Moves the running corosync to these addresses, continuing an interrupted move. An edit is made only when all nodes
 * run the previous one, because nodes that are two edits apart have no link in common. An edit that does not work on
 * all nodes is rolled back. Throws E_LAN_MOVE.
 */
export async function moveLinks(ring: Ring, wanted: Addresses): Promise<void> {
  const { cluster, onProgress } = ring;
  await cluster.corosync.untilUnlocked(onProgress);
  let text = (await cluster.corosync.read()) ?? "";
  if ((await faultsOf(ring, text)).length > 0) {
    // A power failure or a crash of pmxcfs may have left corosync behind the file.
    await reloadAll(cluster.here);
    const [fault] = await untilWhole(ring, text, "waiting for all links");
    if (fault !== undefined)
      throw stopped(`not all links are up: ${fault}`, "corosync.conf is not edited until they are");
  }
  for (let edit = nextLinkEdit(text, wanted); edit; edit = nextLinkEdit(text, wanted)) {
    onProgress(edit.description);
    const fault = await publish(ring, text, edit.text, edit.description).then(
      async () => (await untilWhole(ring, edit.text, edit.description))[0],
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
 * Publishes the file and syncs all disks. pmxcfs does not sync its copy, so a power failure could lose it on some
 * nodes.
 */
async function publish({ cluster, all }: Ring, from: string, to: string, what: string): Promise<void> {
  await cluster.corosync.publish(from, to, { what, undo: "tailmox up --to-lan" });
  await Promise.allSettled(all.map(syncNode));
}

/** Restores the text `before`, and returns the faults that remain. */
async function rollBack(ring: Ring, failed: string, before: string): Promise<string[]> {
  const { cluster, all, onProgress } = ring;
  onProgress("rolling back");
  if (!(await isQuorate(cluster.here))) {
    // /etc/pve is read-only, so the quorum has to be restored through each node's own file.
    const change = {
      what: `restore the previous links in ${LOCAL_CONF}`,
      undo: `cp ${MASTER_CONF} ${LOCAL_CONF}`,
    };
    await Promise.allSettled(
      all.map((host) => host.change(change, (writer) => writer.write(LOCAL_CONF, before, 0o644))),
    );
    await Promise.allSettled(all.map(reloadAll));
    await waitFor(ring.linkTimeoutMs, 1_000, () => isQuorate(cluster.here));
  }
  try {
    if ((await cluster.corosync.read()) === failed)
      await publish(ring, failed, before, "restore the previous links");
  } catch (error) {
    return [reasonOf(error)];
  }
  return untilWhole(ring, before, "rolling back");
}

/** Waits for all links to work, and returns the faults that remain at the timeout. */
function untilWhole(ring: Ring, text: string, description: string): Promise<string[]> {
  const isWhole = ([fault]: string[]) => {
    if (fault !== undefined) ring.onProgress(`${description}: ${fault}`);
    return fault === undefined;
  };
  return pollUntil(ring.linkTimeoutMs, 500, () => faultsOf(ring, text), isWhole);
}

async function faultsOf({ all }: Ring, text: string): Promise<string[]> {
  const states = await Promise.all(
    all.map(async (host) => ({ name: host.name, cmap: await readRunningLinks(host) })),
  );
  // A node that does not respond explains the faults of the others, so only it is reported.
  const silent = states.filter(({ cmap }) => cmap.size === 0);
  return (silent.length > 0 ? silent : states).flatMap(({ name, cmap }) => linkFaults(name, cmap, text));
}

/**
 * Checks that a node runs exactly the links of the file, and that each carries full-size packets to all other nodes.
 */
export function linkFaults(name: string, cmap: Cmap, text: string): string[] {
  if (cmap.size === 0) return [`corosync on ${name} does not respond`];
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const listed = nodes.flatMap(({ links }) => [...links].map(([link, address]) => `${link} ${address}`));
  const running = [...cmap].flatMap(([key, address]) => {
    const link = /^nodelist\.node\.\d+\.ring(\d)_addr$/.exec(key)?.[1];
    return link === undefined ? [] : [`${link} ${address}`];
  });
  if (listed.sort().join() !== running.sort().join())
    return [`corosync on ${name} is not using the links in corosync.conf`];
  return nodes
    .filter((node) => node.name !== name)
    .flatMap((node) =>
      [...node.links].flatMap(([link, address]) => {
        const figure = (key: string) => Number(cmap.get(`stats.knet.node${node.id}.link${link}.${key}`) ?? 0);
        const path = `link ${link} from ${name} to ${node.name} (${address}, UDP ${5405 + link})`;
        if (figure("connected") !== 1) return [`${path} is down`];
        return figure("mtu") > FIRST_MTU ? [] : [`${path} does not carry full-size packets yet`];
      }),
    );
}

/** knet reports this MTU until it has discovered that of the path (docs/facts/corosync.md#mtu). */
const FIRST_MTU = 469;

function stopped(what: string, likely: string): UserError {
  return new UserError("E_LAN_MOVE", what, {
    likely: `a node is offline, or the tailnet policy or a firewall blocks that port; ${likely}`,
    fix: "fix the cause (tailmox tailnet policy check --remote tests the policy), then run the same command again. To go back to the LAN, run tailmox up --to-lan",
  });
}
