/**
 * Derives the settings from monitors that were set up one by one. Each node contributes its own when it is updated or
 * returns, so none has to ask another:
 *
 * - It sets monitor.NODE. Once all nodes have done so, that becomes `monitor`, which also covers future nodes.
 * - It adds its URLs to the lists, until the owner replaces a list. A late node must not bring back a removed URL.
 * - The first delay that is not the default becomes that of the cluster.
 */

import type { Host } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { openState } from "../state/records/access.ts";
import { SECRETS_STATE } from "../state/records/settings.ts";
import { ALERT_AFTER, HEARTBEAT, MONITOR, NODE_MONITOR, WEBHOOKS } from "../state/settings/keys.ts";
import {
  describeChange,
  forNode,
  proposeSettings,
  type Setting,
  type SettingChange,
  type Settings,
  writeSettings,
} from "../state/settings/settings.ts";
import { type AlertOptions, DEFAULT_AFTER_S, type InstalledMonitor } from "./installed.ts";

/** Returns undefined if the owner has not decided. */
export function isWantedOn(settings: Settings, node: string): boolean | undefined {
  return settings.get(forNode(NODE_MONITOR, node)) ?? settings.get(MONITOR);
}

/** The first line of a list that is still open to the URLs of other nodes. */
const COLLECTED = "# collected";

const isOpen = (list: string | undefined) => list === undefined || list.startsWith(`${COLLECTED}\n`);

/** The options that a node's monitor should have. */
export function optionsOf(settings: Settings, installed: InstalledMonitor): AlertOptions {
  const urlsOf = (setting: Setting<string[]>, own: readonly string[]) => {
    const stored = settings.get(setting);
    // What a removed monitor has left behind may be years old, so it counts only if the cluster has nothing.
    const keepsOwn = !stored || (installed.isOn && isOpen(settings.texts.get(setting.key)));
    return [...new Set([...(stored ?? []), ...(keepsOwn ? own : [])])];
  };
  return {
    afterS: settings.get(ALERT_AFTER) ?? DEFAULT_AFTER_S,
    webhooks: urlsOf(WEBHOOKS, installed.webhooks),
    heartbeat: urlsOf(HEARTBEAT, installed.heartbeat),
  };
}

export function runsAsWanted(settings: Settings, installed: InstalledMonitor): boolean {
  return (
    installed.isRunning && Bun.deepEquals(installed, { ...installed, ...optionsOf(settings, installed) })
  );
}

/** The steps that store what only this node knows so far. */
export async function adoptionSteps(
  here: Host,
  node: string,
  settings: Settings,
  installed: InstalledMonitor,
): Promise<Step[]> {
  const isWanted = isWantedOn(settings, node);
  if (!installed.isOn && !isWanted) return [];
  const own: SettingChange[] =
    isWanted === undefined
      ? [...adoptedDelay(settings, node, installed), [forNode(NODE_MONITOR, node), "on"]]
      : [];
  const steps = [...collectionSteps(settings, [installed]), ...storing(own, proposeSettings)];
  if (settings.get(MONITOR) !== undefined) return steps;
  const each = (await readNodeList(here)).map(({ name }) => forNode(NODE_MONITOR, name));
  if (each.length === 0 || !each.every((one) => settings.with(own).get(one))) return steps;
  return [
    ...steps,
    ...storing([[MONITOR, "on"], ...each.map((one): SettingChange => [one, undefined])], writeSettings),
  ];
}

export function adoptedDelay(
  settings: Settings,
  node: string,
  { afterS }: InstalledMonitor,
): SettingChange[] {
  const isDecided = settings.texts.has(ALERT_AFTER.key) || isWantedOn(settings, node) !== undefined;
  const isValid = ALERT_AFTER.schema.safeParse(formatDelay(afterS)).success;
  return isDecided || !isValid || afterS === DEFAULT_AFTER_S ? [] : [[ALERT_AFTER, formatDelay(afterS)]];
}

export function formatDelay(seconds: number): string {
  return seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;
}

function storing(changes: readonly SettingChange[], store: typeof writeSettings): Step[] {
  const title = changes.map(describeChange).join("; ");
  const step: Step = {
    name: "settings",
    title,
    usually: "usually 1 s",
    do: (host) => store(host, changes).then(() => title),
  };
  return changes.length === 0 ? [] : [step];
}

/** The steps that add the URLs of these monitors to the cluster's. */
export function collectionSteps(settings: Settings, monitors: readonly InstalledMonitor[]): Step[] {
  const all = monitors.map((one) => optionsOf(settings, one));
  const [webhooks, heartbeat] = [all.flatMap((one) => one.webhooks), all.flatMap((one) => one.heartbeat)];
  return [...collecting(settings, WEBHOOKS, webhooks), ...collecting(settings, HEARTBEAT, heartbeat)];
}

function collecting(settings: Settings, setting: Setting<string[]>, urls: readonly string[]): Step[] {
  const { key, schema } = setting;
  // One line that was mistyped by hand would make the setting invalid for all nodes. It stays on its own node.
  const added = urls.filter(
    (url) => !settings.get(setting)?.includes(url) && schema.safeParse(url).data?.includes(url),
  );
  if (added.length === 0) return [];
  const title = `add the installed URLs to the setting ${key}`;
  const step: Step = {
    name: key,
    title,
    usually: "usually 1 s",
    async do(host) {
      // The list is read again as part of the write, because other nodes may be adding theirs.
      await openState(host, SECRETS_STATE).update(
        { what: title, undo: `tailmox config set ${key} -` },
        (current) => {
          const list = current?.settings[key];
          if (!isOpen(list)) return current;
          const lines = new Set([...(list ?? COLLECTED).split("\n"), ...added]);
          return { ...current, settings: { ...current?.settings, [key]: [...lines].join("\n") } };
        },
      );
      return `stored the installed ${key} for the cluster`;
    },
  };
  return [step];
}
