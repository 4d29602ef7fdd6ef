import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { isRunning, order } from "../../pve/guests/guests.ts";
import { readHaStatus } from "../../pve/ha/status.ts";
import { MIGRATION_MS, type Outcome } from "./direct.ts";
import type { Migration } from "./plan.ts";

/**
 * Moves a guest that HA manages. HA itself starts it elsewhere if it fails on the target. Only if HA gives up does this
 * clear the error and have it started on its old node (docs/facts/proxmox.md#shutting-down-and-migrating-a-guest).
 */
export async function moveByHa(
  here: Host,
  move: Migration,
  doing: (words: string) => void,
): Promise<Outcome> {
  const { guest, source, target, way, unfinished } = move;
  const sid = sidOf(move);
  const mustRun = way !== "off";
  const failures: unknown[] = [];
  const tell = (...args: readonly string[]) =>
    order(here, ["ha-manager", ...args]).catch((error: unknown) => failures.push(error));
  const restart = async (from: string, on: string) => {
    doing(`clearing HA's error, and starting it on ${on}`);
    await tell("set", sid, "--state", "disabled");
    await settle(here, move, ({ state }) => state === "disabled");
    if (from !== on) {
      await tell("relocate", sid, on);
      await settle(here, move, ({ node, state }) => node === on && state === "disabled");
    }
    await tell("set", sid, "--state", "started");
    return settle(here, move, ({ runs, state }) => runs || state === "error");
  };

  doing(`waiting for HA to migrate it to ${target.name}`);
  if (guest.home !== target.name) await tell(way === "live" ? "migrate" : "relocate", sid, target.name);
  const isRefused = failures.length > 0;
  let seen = await settle(
    here,
    move,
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

function sidOf({ guest }: Migration): string {
  return `${guest.tool === "qm" ? "vm" : "ct"}:${guest.id}`;
}

interface Seen {
  readonly node: string;
  /** HA's word for it. */
  readonly state: string;
  /** Undefined if its node does not answer. */
  readonly runs: boolean | undefined;
}

/** Waits until `isDone`, or until HA has stopped working on the guest: HA answers an order only by what it does. */
async function settle(here: Host, move: Migration, isDone: (seen: Seen) => boolean): Promise<Seen> {
  let seen = await observe(here, move);
  let [migratedMs, busyMs] = [clock.monotonic(), clock.monotonic()];
  await poll(MIGRATION_MS, 3_000, async () => {
    const nowMs = clock.monotonic();
    if (MIGRATING.includes(seen.state)) migratedMs = busyMs = nowMs;
    else if (isDone(seen)) return true;
    else if (STARTING.includes(seen.state) && nowMs - migratedMs < START_MS) busyMs = nowMs;
    if (nowMs - busyMs > IDLE_MS) return true;
    seen = await observe(here, move);
    return undefined;
  });
  return seen;
}

const MIGRATING = ["migrate", "relocate"];
const STARTING = ["starting", "request_start", "request_start_balance"];
const START_MS = 600_000;
/** HA takes an order within 10 s. */
const IDLE_MS = 90_000;

async function observe(here: Host, move: Migration): Promise<Seen> {
  const { guest, source, target } = move;
  const { services } = await readHaStatus(here);
  const { node = guest.home, state = "unknown" } = services.find(({ sid }) => sid === sidOf(move)) ?? {};
  const host = [source, target].find(({ name }) => name === node);
  // HA says "started" only after the node has reported the guest as running, so that is enough on a third node.
  const runs = host ? await isRunning(host, guest).catch(() => undefined) : state === "started";
  return { node, state, runs };
}
