/**
 * What the settings ask of a node's monitor. A node adds the URLs of its installed monitor to the cluster's lists until the
 * owner replaces a list, so that a late node cannot bring back a removed URL. That restores the secret settings after
 * their file has been deleted, and stores what `monitor on` was given without quorum.
 */

import type { Step } from "../host/step.ts";
import { openState } from "../state/records/access.ts";
import { SECRETS_STATE } from "../state/records/settings.ts";
import { ALERT_AFTER, HEARTBEAT, MONITOR, NODE_MONITOR, WEBHOOKS } from "../state/settings/keys.ts";
import { forNode, type Setting, type Settings } from "../state/settings/settings.ts";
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

export function formatDelay(seconds: number): string {
  return seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;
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
