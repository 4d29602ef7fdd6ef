import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { type Cmap, knetStats, parseCmap } from "../../pve/corosync/cmap.ts";
import { type ConfNode, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { sameName } from "../../pve/types.ts";
import { type TotemSettings, totemTimers } from "../forecast/timers.ts";
import { isGuarded, LOCAL_CONF, MASTER_CONF } from "./tune-guard.ts";

/** What one member's corosync has in force, and what it counted. */
export interface CorosyncState {
  readonly name: string;
  /** The file that corosync reads there. */
  readonly conf: string | undefined;
  readonly quorate: boolean;
  readonly runtime: Cmap;
  /** Node ids to which its link is down. */
  readonly linksDown: readonly number[];
  /** Rings formed since corosync started: one more is a membership change. */
  readonly ringsFormed: number;
  readonly linkDowns: number;
}

/** Looks at one member; a member that does not answer is not quorate. About three round trips. */
export async function readCorosyncState(reader: Reader): Promise<CorosyncState> {
  const [conf, quorum, runtime, stats] = await Promise.all([
    reader.text(LOCAL_CONF).catch(() => undefined),
    reader.run(["corosync-quorumtool", "-s"], { timeoutMs: 10_000 }),
    reader.run(["corosync-cmapctl", "runtime."], { timeoutMs: 10_000 }),
    reader.run(["corosync-cmapctl", "-m", "stats"], { timeoutMs: 10_000 }),
  ]);
  const counted = parseCmap(stats.stdout);
  const links = [...knetStats(counted)];
  return {
    name: reader.name,
    conf,
    quorate: quorum.exitCode === 0,
    runtime: parseCmap(runtime.stdout),
    linksDown: links.filter(([, { connected }]) => !connected).map(([id]) => id),
    ringsFormed: Number(counted.get("stats.srp.operational_entered") ?? 0),
    linkDowns: links.reduce((sum, [, { downs }]) => sum + downs, 0),
  };
}

/** Why these members are not one healthy ring with this file and these timers; empty when they are. */
export function faults(
  members: readonly CorosyncState[],
  wanted: { readonly conf: string; readonly settings: TotemSettings },
): string[] {
  const nodes = parseCorosyncConf(wanted.conf)?.nodes ?? [];
  // Those that are off on purpose count for the timers, too.
  const timers = expectedRuntime(wanted.settings, Math.max(members.length, nodes.length));
  return amongThem(members, nodes).flatMap(({ name, conf, quorate, runtime, linksDown }) => {
    const joined = [...runtime].filter(
      ([key, value]) => /\.members\.\d+\.status$/.test(key) && value === "joined",
    );
    const wrong = [...timers].filter(([key, value]) => runtime.get(key) !== String(value));
    return [
      ...(conf === wanted.conf ? [] : [`${name} has a different corosync.conf`]),
      ...(quorate ? [] : [`${name} has no quorum`]),
      ...(joined.length >= members.length
        ? []
        : [`${name} sees ${joined.length} of ${members.length} nodes`]),
      ...(linksDown.length === 0 ? [] : [`${name} has no corosync link to node ID ${linksDown.join(", ")}`]),
      ...wrong.map(([key, value]) => `${name}: ${key} is ${runtime.get(key) ?? "unknown"}, not ${value}`),
    ];
  });
}

/** Without their links to nodes that were not asked: those are off on purpose. */
function amongThem(members: readonly CorosyncState[], nodes: readonly ConfNode[]): CorosyncState[] {
  const off = nodes
    .filter((node) => !members.some(({ name }) => sameName(name, node.name)))
    .map(({ id }) => id);
  return members.map((one) => ({ ...one, linksDown: one.linksDown.filter((id) => !off.includes(id)) }));
}

/** What cmap must say with these settings (docs/facts/corosync.md#keys-and-limits). */
function expectedRuntime(settings: TotemSettings, hosts: number): Map<string, number> {
  const timers = totemTimers(settings, hosts);
  return new Map([
    ["runtime.config.totem.token", timers.tokenMs],
    ["runtime.config.totem.consensus", timers.consensusMs],
    ["runtime.config.totem.token_retransmit", timers.retransmitMs],
    ["runtime.config.totem.knet_mtu", settings.knet_mtu],
    ["runtime.config.totem.interface.0.knet_ping_interval", timers.pingIntervalMs],
    ["runtime.config.totem.interface.0.knet_ping_timeout", timers.pingTimeoutMs],
  ]);
}

/**
 * The text of corosync.conf that is in force on every member; waits up to 15 s for all of them to be there, but for
 * `off` that are off on purpose.
 * @throws UserError E_CLUSTER_NOT_WHOLE, E_TUNE_DRIFT, E_TUNE_UNDERWAY.
 */
export async function commonConf(here: Host, hosts: ReadonlyMap<string, Host>, off: number): Promise<string> {
  const master = await here.text(MASTER_CONF);
  const listed = master === undefined ? undefined : parseCorosyncConf(master);
  const isAway = ({ quorate, linksDown }: CorosyncState) => !quorate || linksDown.length > 0;
  let members: CorosyncState[] = [];
  // Untuned links are called down now and then and come back within seconds.
  await poll(15_000, 1_000, async () => {
    members = amongThem(await Promise.all([...hosts.values()].map(readCorosyncState)), listed?.nodes ?? []);
    return members.some(isAway) ? undefined : true;
  });
  const away = members.filter(isAway);
  if (!master || !listed || listed.nodes.length !== members.length + off || away.length > 0) {
    const words = away.map(({ name, quorate }) => `${name} ${quorate ? "has a link down" : "has no quorum"}`);
    throw new UserError(
      "E_CLUSTER_NOT_WHOLE",
      `not all nodes are online: ${words.join(", ") || "the node list is missing or has changed"}`,
      {
        likely: "a node is powered off, or a firewall drops UDP 5405",
        fix: "check tailmox status, and run tailmox tune again when all nodes are online",
      },
    );
  }
  const other = members.filter(({ conf }) => conf !== master).map(({ name }) => name);
  if (other.length > 0) {
    throw new UserError("E_TUNE_DRIFT", `corosync.conf on ${other.join(", ")} differs from the cluster's`, {
      likely: "a change is still being distributed, or the file was edited on that node only",
      fix: "on that node, compare /etc/pve/corosync.conf with /etc/corosync/corosync.conf, and try again when they are identical",
    });
  }
  const guarded = await Promise.all([...hosts.values()].map(isGuarded));
  if (guarded.includes(true)) {
    throw new UserError("E_TUNE_UNDERWAY", "another run of tailmox tune has not finished", {
      likely: "tailmox tune is running on another node, or was interrupted less than two minutes ago",
      fix: "wait until that run is confirmed or rolled back; to follow it on any node: journalctl -u tailmox-tune",
    });
  }
  return master;
}
