/**
 * The `Cluster` is the only way to reach a node, and to read or change what the nodes share.
 *
 * - names.ts resolves the nodes and guests that the user has named.
 * - sites/ says which nodes fail together. Being on the same LAN is another question (src/host/same-lan.ts).
 * - inspection/ asks every node about itself, in one round trip each.
 * - storages/ locates each storage (`backingOf`), from which src/placement/ judges whether it survives an outage.
 * - A change of the node list or of corosync needs `withLock`, and `ha.withDisarmed` keeps HA from fencing meanwhile.
 */

import type { Host } from "../host/host.ts";
import type { RunResult } from "../host/run.ts";
import type { StateFile } from "../host/state-file.ts";
import { type CorosyncConfig, openCorosyncConfig } from "../pve/corosync/publish.ts";
import { type Guests, openGuests } from "../pve/guests/guests.ts";
import { type Ha, openHa } from "../pve/ha.ts";
import { isOnline, noCluster } from "../pve/membership.ts";
import { type Nodes, openNodes } from "../pve/nodes.ts";
import { openReplication, type Replication } from "../pve/replication/replication.ts";
import type { ClusterStatus, Membership } from "../pve/types.ts";
import { openState, type State } from "../state/records/access.ts";
import type { Inspection, InspectOptions } from "./inspection/inspect.ts";
import { type LockOptions, withLock } from "./lock.ts";
import { readMembership } from "./membership.ts";
import { readSites, type Sites } from "./sites/sites.ts";

/** A Proxmox VE cluster, as seen from one of its nodes. A command opens one and hands it to its feature. */
export interface Cluster extends Nodes {
  /** The cheap view: the node list with votes and quorum, as this node sees it. Throws E_PVE_DOWN. */
  membership(): Promise<Membership>;
  /** Like `membership`, but throws E_NO_CLUSTER on a standalone host. */
  status(): Promise<ClusterStatus>;
  /** The stored sites with their nodes and votes. It only reads files. */
  sites(): Promise<Sites>;
  /** Whether this node is in contact with another one. It only reads a file, so it is cheap enough to poll. */
  isOnline(node: string): Promise<boolean>;
  /**
   * The thorough view: what every node reports about itself. It costs one round trip per node, and works while /etc/pve
   * hangs. Returns undefined on a standalone host.
   */
  inspect(options: InspectOptions): Promise<Inspection | undefined>;
  /**
   * Runs `work` under the cluster-wide lock. `purpose` follows this node's name in what waiting hosts show, such as
   * "is leaving". Throws E_JOIN_LOCKED or E_MEMBER_UNREACHED.
   */
  withLock<T>(purpose: string, work: (lockNode: Host) => Promise<T>, options?: LockOptions): Promise<T>;
  readonly corosync: CorosyncConfig;
  readonly guests: Guests;
  readonly replication: Replication;
  readonly ha: Ha;
  state<T>(file: StateFile<T>): State<T>;
}

/** Opening reads nothing, and the object caches nothing. */
export function openCluster(here: Host): Cluster {
  const nodes = openNodes(here);
  return {
    ...nodes,
    membership: () => readMembership(here),
    status: async () => {
      const membership = await readMembership(here);
      if (membership.kind === "member") return membership.cluster;
      throw noCluster(await nodes.ownName());
    },
    sites: () => readSites(here),
    isOnline: (node) => isOnline(here, node),
    // This is a quarter of the modules, which the services that run all year would otherwise keep in memory unused.
    inspect: async (options) => (await import("./inspection/inspect.ts")).inspectCluster(here, options),
    withLock: (purpose, work, options) => withLock(nodes, purpose, work, options),
    corosync: openCorosyncConfig(here),
    guests: openGuests(nodes),
    replication: openReplication(nodes),
    ha: openHa(nodes),
    state: (file) => openState(here, file),
  };
}

/**
 * The same cluster for one report or plan, which asks each node for a file or a command only once. Each further question to
 * another node would cost two round trips. Until it is disposed of, it must not be used to wait for anything, or to check
 * the state before a change. After that, it and its nodes ask again each time.
 */
export function withSharedAnswers({ here }: Cluster): Cluster & Disposable {
  let isOver = false;
  const texts = new Map<string, Promise<string | undefined>>();
  const results = new Map<string, Promise<RunResult>>();
  const share = (host: Host): Host => ({
    ...host,
    ssh: (login) => share(host.ssh(login)),
    text(path) {
      if (isOver || host === here) return host.text(path);
      // After this file, `readPveFile` reads a missing one again, to prove that /etc/pve was mounted.
      if (path === "/etc/pve/.vmlist") texts.clear();
      return texts.getOrInsertComputed(`${host.name} ${path}`, () => host.text(path));
    },
    run(argv, options) {
      const ask = () => host.run(argv, options);
      return isOver
        ? ask()
        : results.getOrInsertComputed(JSON.stringify([host.name, argv, options?.input]), ask);
    },
  });
  return {
    ...openCluster(share(here)),
    [Symbol.dispose]() {
      isOver = true;
    },
  };
}

/** The same cluster, in which `around` makes each change on any node, or refuses it by throwing. */
export function withEachChange(
  { here }: Cluster,
  around: <T>(change: () => Promise<T>) => Promise<T>,
): Cluster {
  const guard = (host: Host): Host => ({
    ...host,
    ssh: (login) => guard(host.ssh(login)),
    change: (change, apply) => around(() => host.change(change, apply)),
  });
  return openCluster(guard(here));
}
