import type { Cluster } from "../cluster/cluster.ts";
import { clock } from "../host/clock.ts";
import { poll } from "../host/run.ts";
import { MIGRATION_MS } from "../pve/guests/guests.ts";
import { rewireToLeave, settleAnywhere } from "./cards.ts";
import type { Outcome } from "./direct.ts";
import type { Migration } from "./plan.ts";

/**
 * Migrates a guest that HA manages. HA itself starts it elsewhere if it fails on the target. Only if HA gives up does this
 * clear the error and have it started on its old node (docs/dev/facts/proxmox.md#shutting-down-and-migrating-a-guest).
 */
export async function migrateThroughHa(
  cluster: Cluster,
  migration: Migration,
  onProgress: (message: string) => void,
): Promise<Outcome> {
  const { guest, source, target, way, unfinished } = migration;
  const { ha } = cluster;
  const mustRun = way !== "off";
  const failures: unknown[] = [];
  const attempt = (request: Promise<void>) => request.catch((error: unknown) => failures.push(error));
  const restart = async (from: string, on: string) => {
    onProgress(`clearing HA's error, and starting it on ${on}`);
    await attempt(ha.setState(guest, "disabled"));
    await settle(cluster, migration, ({ state }) => state === "disabled");
    if (from !== on) {
      await attempt(ha.move(guest, on, "relocate"));
      await settle(cluster, migration, ({ node, state }) => node === on && state === "disabled");
    }
    await attempt(settleAnywhere(cluster, migration));
    await attempt(ha.setState(guest, "started"));
    return settle(cluster, migration, ({ runs, state }) => runs || state === "error");
  };

  onProgress(`waiting for HA to migrate it to ${target.name}`);
  if (guest.home !== target.name) {
    await rewireToLeave(cluster, migration, way === "live");
    await attempt(ha.move(guest, target.name, way === "live" ? "migrate" : "relocate"));
  }
  const isRefused = failures.length > 0;
  let seen = await settle(
    cluster,
    migration,
    ({ node, runs, state }) =>
      state === "error" || ((isRefused || node === target.name) && (runs || !mustRun)),
  );
  // An earlier run may have been killed while it had the guest disabled.
  if (unfinished && ["error", "disabled"].includes(seen.state)) seen = await restart(seen.node, seen.node);
  if (mustRun && seen.state === "error") {
    failures.push(new Error(`HA could not start it on ${seen.node}`));
    seen = await restart(seen.node, source.name);
  }
  const { node, runs, state } = seen;
  if (node === target.name && runs) return { node, state: "running", failures: [] };
  failures.push(
    new Error(`ha-manager status shows it as "${state}" on ${node}; check HA's rules and the task history`),
  );
  return { node, state: runs === undefined ? "unknown" : runs ? "running" : "off", failures };
}

interface Seen {
  readonly node: string;
  /** The state of its HA service. */
  readonly state: string;
  /** It is undefined if its node does not answer. */
  readonly runs: boolean | undefined;
}

/** Waits until `isDone`, or until HA has stopped working on the guest, because HA never answers a request. */
async function settle(
  cluster: Cluster,
  migration: Migration,
  isDone: (seen: Seen) => boolean,
): Promise<Seen> {
  let seen = await observe(cluster, migration);
  let [migratedMs, busyMs] = [clock.monotonic(), clock.monotonic()];
  await poll(MIGRATION_MS, 3_000, async () => {
    const nowMs = clock.monotonic();
    if (MIGRATING.includes(seen.state)) migratedMs = busyMs = nowMs;
    else if (isDone(seen)) return true;
    else if (STARTING.includes(seen.state) && nowMs - migratedMs < START_MS) busyMs = nowMs;
    if (nowMs - busyMs > IDLE_MS) return true;
    seen = await observe(cluster, migration);
    return undefined;
  });
  return seen;
}

const MIGRATING = ["migrate", "relocate"];
const STARTING = ["starting", "request_start", "request_start_balance"];
const START_MS = 600_000;
/** HA begins to act on a request within 10 s. */
const IDLE_MS = 90_000;

async function observe(cluster: Cluster, migration: Migration): Promise<Seen> {
  const { guest, source, target } = migration;
  const { node = guest.home, state = "unknown" } = (await cluster.ha.service(guest)) ?? {};
  const host = [source, target].find(({ name }) => name === node);
  // HA says "started" only after the node has reported the guest as running, so that is enough on a third node.
  const runs = host
    ? await cluster.guests.isRunning(host, guest).catch(() => undefined)
    : state === "started";
  return { node, state, runs };
}
