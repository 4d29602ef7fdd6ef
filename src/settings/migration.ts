/**
 * The migration of what earlier releases have left on a node. An update starts the step that applies the settings, which
 * runs these parts, and so does every later run. They find their work by looking, so they record no version, and an
 * interrupted run needs no repair. No feature knows these forms. The old forms of a state file end in its schema instead.
 */

import type { Cluster } from "../cluster/cluster.ts";
import type { Host } from "../host/host.ts";
import { usableState } from "../host/state-file.ts";
import { removeUnit, unitPath } from "../host/unit.ts";
import { DEFAULT_AFTER_S, formatDelay, readInstalled as readMonitor } from "../monitor/index.ts";
import type { Part, PartStep } from "../parts/part.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { QUEUE_STATE } from "../state/records/initial-syncs.ts";
import { ALERT_AFTER, MONITOR, NODE_MONITOR } from "../state/settings/keys.ts";
import {
  describeChange,
  forNode,
  proposeSettings,
  type SettingChange,
  type Settings,
  writeSettings,
} from "../state/settings/settings.ts";
import { hasIndependentSnapshots } from "../storage/names.ts";
import { initialSyncPrefix } from "../storage-tools/zfs/names.ts";

/** It also runs on a host that has left its cluster. */
export const localMigrationPart: Part = {
  id: "local-migration",
  title: "the units of earlier releases",
  isLocal: true,
  plan: async ({ cluster }) => ({ steps: await snippetTimerSteps(cluster.here) }),
};

export const migrationPart: Part = {
  id: "migration",
  title: "the data of earlier releases",
  async plan({ cluster, node, settings }) {
    const steps = [...(await monitorSteps(cluster.here, node, settings)), ...(await syncHoldSteps(cluster))];
    return { steps, isBookkeeping: true };
  },
};

/** e4c9c5b4 copied hookscripts and snippets with a timer of their own. The copies stay, and `snippetsPart` updates them. */
async function snippetTimerSteps(here: Host): Promise<PartStep[]> {
  const [service, timer] = ["tailmox-snippets.service", "tailmox-snippets.timer"];
  const files = [unitPath(timer), unitPath(service)];
  const texts = await Promise.all(files.map((path) => here.text(path)));
  // A unit that the owner has masked is empty, and stays.
  if (!texts.some(Boolean)) return [];
  const title = `remove ${timer}`;
  const remove = (host: Host) =>
    host.change({ what: title, undo: "nothing" }, (writer) =>
      removeUnit(writer, { stop: [service], disable: [timer], files }),
    );
  return [{ title, do: remove }];
}

/**
 * Up to e4c9c5b4, the monitor was set up on each node, and had no settings. `monitor on` without quorum still leaves such
 * a monitor. Each node stores its own, so none has to ask another:
 *
 * - It sets monitor.NODE, after which `monitorPart` adds its URLs to the cluster's.
 * - The first delay that is not the default becomes that of the cluster.
 * - Once all nodes have monitor.NODE, those become `monitor`, which also covers future nodes.
 */
async function monitorSteps(here: Host, node: string, settings: Settings): Promise<PartStep[]> {
  if (settings.texts.has(MONITOR.key)) return [];
  const own = forNode(NODE_MONITOR, node);
  if (!settings.texts.has(own.key)) {
    const { isOn, afterS } = await readMonitor(here);
    return isOn ? [storing([...delayChanges(settings, afterS), [own, "on"]], proposeSettings)] : [];
  }
  const each = (await readNodeList(here)).map(({ name }) => forNode(NODE_MONITOR, name));
  if (each.length === 0 || !each.every((one) => settings.peek(one))) return [];
  return [storing([[MONITOR, "on"], ...each.map((one): SettingChange => [one, undefined])], writeSettings)];
}

function delayChanges(settings: Settings, afterS: number): SettingChange[] {
  if (settings.texts.has(ALERT_AFTER.key) || afterS === DEFAULT_AFTER_S) return [];
  const delay = formatDelay(afterS);
  return ALERT_AFTER.schema.safeParse(delay).success ? [[ALERT_AFTER, delay]] : [];
}

function storing(changes: readonly SettingChange[], store: typeof writeSettings): PartStep {
  return { title: changes.map(describeChange).join("; "), do: (host) => store(host, changes) };
}

/**
 * 890053c held the snapshots of an initial sync, which keeps Proxmox from freeing the disks after it has moved the guest.
 * The holds of a guest with a failover's record stay, because they may protect its saved data. The end of the sync
 * releases them.
 */
async function syncHoldSteps({ here }: Cluster): Promise<PartStep[]> {
  // doctor reports a damaged queue, and the next run looks again.
  const syncs = usableState(QUEUE_STATE, await here.text(QUEUE_STATE.path))?.copies ?? [];
  const steps: PartStep[] = [];
  for (const { guest, target, datasets } of syncs) {
    const volumes = await here.zfs.selected(datasets.filter((name) => !hasIndependentSnapshots(name)));
    const held = [...volumes.values()].flatMap(({ name: dataset, snapshots }) =>
      snapshots
        .filter(({ name, isHeld }) => isHeld && name.startsWith(initialSyncPrefix(target)))
        .map(({ name }) => `${dataset}@${name}`),
    );
    if (held.length === 0 || (await readFailovers(here, guest)).length > 0) continue;
    const title = `release the holds of the initial sync of guest ${guest} to ${target}`;
    steps.push({ title, do: () => here.zfs.release(held) });
  }
  return steps;
}
