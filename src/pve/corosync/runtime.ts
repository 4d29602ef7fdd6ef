import type { Host, Reader, Writer } from "../../host/host.ts";
import { ask } from "../ask.ts";
import { parseQuorum, type QuorumStatus } from "../quorum.ts";
import { type Cmap, type KnetStats, knetStats, parseCmap } from "./cmap.ts";
import { parseCorosyncConf } from "./conf.ts";
import { LOCAL_CONF } from "./files.ts";

// These functions ask the running corosync of one node. Unlike pvecm, corosync's tools start quickly and do not need
// /etc/pve.

type Runner = Pick<Reader, "run">;

const TIMEOUT_MS = 10_000;

export const QUORUM_QUERY = ["corosync-quorumtool", "-siH"] as const;
export const STATS_QUERY = ["corosync-cmapctl", "-m", "stats"] as const;

/** Returns undefined if corosync does not answer. */
export async function readQuorum(node: Runner): Promise<QuorumStatus | undefined> {
  return parseQuorum((await node.run(QUORUM_QUERY, { timeoutMs: TIMEOUT_MS })).stdout);
}

/** Returns undefined if corosync is not running. Throws E_COMMAND_TIMEOUT, because a late answer is not a lost quorum. */
export async function askQuorum(node: Reader): Promise<QuorumStatus | undefined> {
  return parseQuorum((await ask(node, QUORUM_QUERY)).stdout);
}

/** Returns false if corosync does not answer. */
export async function isQuorate(node: Runner, timeoutMs = TIMEOUT_MS): Promise<boolean> {
  return (await node.run(["corosync-quorumtool", "-s"], { timeoutMs })).exitCode === 0;
}

/** Returns the state of the first link to each other node, by node ID. */
export async function readLinkStats(node: Runner): Promise<ReadonlyMap<number, KnetStats>> {
  return knetStats(await readCmap(node, STATS_QUERY.slice(1)));
}

/** Returns the node list in force with the statistics of all links. It is empty if corosync does not answer. */
export async function readRunningLinks(node: Runner): Promise<Cmap> {
  const parts = [["nodelist."], STATS_QUERY.slice(1)].map((args) => readCmap(node, args, 15_000));
  return new Map((await Promise.all(parts)).flatMap((cmap) => [...cmap]));
}

/** Returns the config_version that corosync has loaded, or undefined if it does not answer. */
export async function readLoadedVersion(node: Runner): Promise<number | undefined> {
  const version = (await readCmap(node, ["-g", "totem.config_version"])).get("totem.config_version");
  return version === undefined ? undefined : Number(version);
}

/** Returns the address of the QDevice host in the configuration that corosync has loaded. */
export async function readLoadedQdevice(node: Runner): Promise<string | undefined> {
  return (await readCmap(node, ["quorum.device."])).get("quorum.device.net.host");
}

/** Whether corosync has started without `netmtu`, which a reload does not add. Returns false if it does not answer. */
export async function sendsLargeMessages(node: Runner): Promise<boolean> {
  const totem = await readCmap(node, ["totem."]);
  return totem.has("totem.cluster_name") && !totem.has("totem.netmtu");
}

/** The settings that a node's corosync has in force, and its counters. */
export interface CorosyncState {
  readonly name: string;
  /** The text of the node's LOCAL_CONF. */
  readonly conf: string | undefined;
  readonly quorate: boolean;
  readonly runtime: Cmap;
  /** The IDs of the nodes to which the link is down. */
  readonly linksDown: readonly number[];
  /** The number of membership changes since corosync started. */
  readonly ringsFormed: number;
  /** How often a link has gone down since corosync started. */
  readonly linkDowns: number;
}

/** A node that does not answer is reported as not quorate. This takes about three round trips. */
export async function readCorosyncState(node: Reader): Promise<CorosyncState> {
  const [conf, quorate, runtime, stats] = await Promise.all([
    node.text(LOCAL_CONF).catch(() => undefined),
    isQuorate(node),
    readCmap(node, ["runtime."]),
    readCmap(node, STATS_QUERY.slice(1)),
  ]);
  const links = [...knetStats(stats)];
  return {
    name: node.name,
    conf,
    quorate,
    runtime,
    linksDown: links.filter(([, { connected }]) => !connected).map(([id]) => id),
    ringsFormed: Number(stats.get("stats.srp.operational_entered") ?? 0),
    linkDowns: links.reduce((sum, [, { downs }]) => sum + downs, 0),
  };
}

async function readCmap(node: Runner, args: readonly string[], timeoutMs = TIMEOUT_MS): Promise<Cmap> {
  return parseCmap((await node.run(["corosync-cmapctl", ...args], { timeoutMs })).stdout);
}

/**
 * Makes every connected node reload its LOCAL_CONF, as a change of its own. Up to corosync 3.1.10, the timeouts that are
 * derived from the token take effect only at the second reload.
 */
export async function reloadAll(node: Host): Promise<void> {
  await node.change({ what: "corosync-cfgtool -R", undo: "nothing" }, requestReload);
}

/** Like `reloadAll`, but inside another change. The caller checks the result. */
export async function requestReload(writer: Writer): Promise<void> {
  await writer.run(["corosync-cfgtool", "-R"], { timeoutMs: 30_000 });
}

/** Writes a new AUTHKEY. The caller checks the result. */
export async function generateAuthKey(writer: Writer): Promise<void> {
  await writer.run(["corosync-keygen"], { timeoutMs: 30_000 });
}

/** Restarts corosync, even if systemd has given up on it after repeated failures. The caller checks the result. */
export async function restartCorosync(writer: Writer): Promise<void> {
  await writer.run(["systemctl", "reset-failed", "corosync"], { timeoutMs: 20_000 });
  await writer.run(["systemctl", "restart", "corosync"], { timeoutMs: 90_000 });
  await resumeQdevice(writer);
}

/**
 * Call this after starting corosync. corosync-qdevice stops with it, but does not start with it, and the node would lack
 * the QDevice's vote until its next boot (docs/dev/facts/corosync.md#votes). `tailmox doctor` reports a failure.
 */
export async function resumeQdevice(writer: Writer): Promise<void> {
  if (!parseCorosyncConf((await writer.text(LOCAL_CONF)) ?? "")?.qdevice) return;
  await writer.run(["systemctl", "reset-failed", "corosync-qdevice"], { timeoutMs: 20_000 });
  await writer.run(["systemctl", "start", "--no-block", "corosync-qdevice"], { timeoutMs: 20_000 });
}
