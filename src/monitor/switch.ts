/** The plans of `monitor on` and `monitor off`. Where the settings cannot be changed, they cover only this node. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import type { Host } from "../host/host.ts";
import { ensureStep, type Step } from "../host/step.ts";
import { settingSteps } from "../parts/steps.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { rootLoginNeedsQuorum } from "../pve/login.ts";
import { readMembers } from "../pve/membership.ts";
import { ALERT_AFTER, HEARTBEAT, MONITOR, NODE_MONITOR, WEBHOOKS } from "../state/settings/keys.ts";
import { forNode, readSettings, type SettingChange, type Settings } from "../state/settings/settings.ts";
import { type Dashboard, switchOff, switchOn } from "./install.ts";
import { type AlertOptions, readInstalled } from "./installed.ts";
import { addNotes, notesPart } from "./notes.ts";
import { serverOf } from "./notify.ts";
import { monitorFilesPart, monitorPart } from "./part.ts";
import { collectionSteps, formatDelay, isWantedOn, optionsOf, runsAsWanted } from "./wanted.ts";
import { removalLines } from "./webhooks.ts";

/** An option that is undefined stays as it is. */
export type GivenOptions = { readonly [Key in keyof AlertOptions]?: AlertOptions[Key] | undefined };

interface SwitchPlan {
  /** It is empty if there is nothing to do. */
  readonly steps: readonly Step[];
  readonly losses: readonly string[];
  /** What the command leaves undone. */
  readonly warnings: readonly string[];
}

/** `tested` are the webhooks that should get a test message. */
export async function planMonitorOn(
  cluster: Cluster,
  { node, address, dnsName }: Dashboard,
  given: GivenOptions,
  more: readonly SettingChange[] = [],
): Promise<SwitchPlan & { readonly tested: readonly string[] }> {
  const { here } = cluster;
  const [installed, before, scope] = await Promise.all([
    readInstalled(here),
    readSettings(here),
    scopeOf(here),
  ]);
  const own = forNode(NODE_MONITOR, node).key;
  const changes: SettingChange[] = [
    [MONITOR, "on"],
    ...withoutExceptions(before, (key, value) => value === "on" || key === own),
    ...(given.afterS === undefined ? [] : [[ALERT_AFTER, formatDelay(given.afterS)] as const]),
    ...urlChanges(given),
    ...more,
  ];
  const settings = before.with(changes);
  const startWith = (wanted: Settings) =>
    switchOn({ ...optionsOf(wanted, installed), node, address, hasHttps: dnsName !== undefined });
  const start = startWith(settings);
  const isRunning = await start.check?.(here);
  const tested = given.webhooks ?? (installed.isOn ? [] : optionsOf(settings, installed).webhooks);
  if (scope !== "cluster") {
    const warnings = scope === "no quorum" && differs(before, changes) ? [ONLY_HERE] : [];
    return { steps: isRunning ? [] : [start], losses: lossesOf(given, [installed]), warnings, tested };
  }
  const { reached, unreached } = await otherNodes(cluster);
  const others = await Promise.all(
    [...reached].map(async ([name, host]) => ({ name, ...(await readInstalled(host)) })),
  );
  const collection = collectionSteps(settings, [installed, ...others.filter(({ isOn }) => isOn)]);
  const notes = addNotes({ node, address, dnsName });
  const isDone =
    isRunning &&
    (await notes.check?.(here)) &&
    !differs(before, changes) &&
    collection.length === 0 &&
    others.every((one) => !isWantedOn(settings, one.name) || runsAsWanted(settings, one));
  const stored = { webhooks: before.peek(WEBHOOKS) ?? [], heartbeat: before.peek(HEARTBEAT) ?? [] };
  const excepted = [...reached.keys(), ...unreached].filter((name) => !isWantedOn(settings, name));
  const verify: Step = {
    ...start,
    check: async () => false,
    // The settings are read again, because they may have gained the URLs of other nodes.
    do: async (...args) => startWith(await readSettings(here)).do(...args),
  };
  return {
    steps: isDone
      ? []
      : [
          ...collection,
          notes,
          ...(await settingSteps(cluster, changes, [monitorPart.id, monitorFilesPart.id, notesPart.id])),
          verify,
        ],
    losses: [...lossesOf(given, [stored, installed, ...others]), ...(await browserLimits(here, dnsName))],
    warnings: excepted.map(
      (name) => `The monitor stays off on ${name}. To include it: tailmox config unset monitor.${name}`,
    ),
    tested,
  };
}

export async function planMonitorOff(
  cluster: Cluster,
  { forget }: { readonly forget: boolean },
): Promise<SwitchPlan> {
  const { here } = cluster;
  const scope = await scopeOf(here);
  const remove = switchOff({ forget });
  if (scope !== "cluster")
    return {
      steps: (await remove.check?.(here)) ? [] : [remove],
      losses: [],
      warnings: scope === "no quorum" ? [ONLY_HERE] : [],
    };
  const before = await readSettings(here);
  const changes: SettingChange[] = [
    [MONITOR, "off"],
    ...withoutExceptions(before, (_, value) => value !== "off"),
    ...(forget ? urlChanges({ webhooks: [], heartbeat: [] }) : []),
  ];
  const { reached, unreached } = await otherNodes(cluster);
  const left = await Promise.all(
    [here, ...reached.values()].map(async (host) => ((await remove.check?.(host)) ? [] : [host])),
  );
  const hosts = left.flat();
  const warnings = forget
    ? unreached.map(
        (name) => `${name} was not reached, and keeps its history. Run this again when it is back.`,
      )
    : [];
  // A cluster that never had a monitor needs no setting, unless a node that cannot be asked may have one.
  const needed = changes.filter(([{ key }]) => unreached.length > 0 || before.texts.has(key));
  if (hosts.length === 0 && !differs(before, needed)) return { steps: [], losses: [], warnings };
  // The step that applies the settings never deletes data.
  const everywhere: Step = {
    ...remove,
    check: async () => hosts.length === 0,
    async do() {
      await Promise.all(hosts.map((host) => ensureStep(remove, host)));
      return "removed";
    },
  };
  return {
    steps: [...(await settingSteps(cluster, changes, [monitorPart.id, notesPart.id])), everywhere],
    losses: [],
    warnings,
  };
}

/** An owner who counts on the phone must learn this before the outage. */
async function browserLimits(here: Host, dnsName: string | undefined): Promise<string[]> {
  if (dnsName === undefined)
    return ["Without HTTPS in the tailnet, a failover needs SSH instead of the dashboard."];
  return (await rootLoginNeedsQuorum(here))
    ? ["Proxmox rejects root's TOTP code without quorum, so a failover then needs SSH. WebAuthn would work."]
    : [];
}

const ONLY_HERE =
  "Without quorum, this changes only this node, and only until the cluster's settings apply again. " +
  "Run the same command when tailmox status shows quorum.";

/** The package's scripts mean only their own node. dpkg(1) sets the variable. */
async function scopeOf(here: Host): Promise<"cluster" | "node" | "no quorum"> {
  if (process.env.DPKG_MAINTSCRIPT_PACKAGE === "tailmox") return "node";
  const members = await readMembers(here).catch((error: unknown) => {
    if (!(error instanceof UserError)) throw error;
  });
  if (members?.cluster?.quorate) return "cluster";
  return (await readNodeList(here)).length === 0 ? "node" : "no quorum";
}

export async function otherNodes(cluster: Cluster) {
  const own = await cluster.ownName();
  const names = [...(await cluster.config()).members.keys()].filter((name) => name !== own);
  const online = await Promise.all(names.map(async (name) => ((await cluster.isOnline(name)) ? [name] : [])));
  const tried = await cluster.tryNodes(online.flat());
  const reached = new Map(
    [...tried].flatMap(([name, one]) => (one.kind === "host" ? [[name, one.host] as const] : [])),
  );
  return { reached, unreached: names.filter((name) => !reached.has(name)) };
}

/** Unsets the chosen monitor.NODE settings. */
function withoutExceptions(
  { texts }: Settings,
  isChosen: (key: string, value: string) => boolean,
): SettingChange[] {
  return [...texts]
    .filter(([key, value]) => key.startsWith(`${MONITOR.key}.`) && isChosen(key, value))
    .map(([key]) => [{ ...NODE_MONITOR, key }, undefined]);
}

function urlChanges({ webhooks, heartbeat }: GivenOptions): SettingChange[] {
  return [
    ...(webhooks ? [[WEBHOOKS, webhooks.join("\n") || "off"] as const] : []),
    ...(heartbeat ? [[HEARTBEAT, heartbeat.join("\n") || "off"] as const] : []),
  ];
}

function differs({ texts }: Settings, changes: readonly SettingChange[]): boolean {
  return changes.some(([{ key }, value]) => texts.get(key) !== value);
}

function lossesOf(given: GivenOptions, present: readonly Omit<AlertOptions, "afterS">[]): string[] {
  const hooks = [...new Set(present.flatMap(({ webhooks }) => webhooks))];
  const beats = [...new Set(present.flatMap(({ heartbeat }) => heartbeat))];
  return [
    ...removalLines(hooks, given.webhooks ?? hooks),
    ...beats
      .filter((url) => given.heartbeat?.includes(url) === false)
      .map(
        (url) => `!! The present heartbeat to ${serverOf(url)} ends, so that service will raise its alarm.`,
      ),
  ];
}
