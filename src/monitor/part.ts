/** The monitor's parts of the step that applies the settings. */

import type { Reader } from "../host/host.ts";
import { runsReplacedProgram } from "../host/running-unit.ts";
import { inTailnetRange } from "../ip.ts";
import type { Part } from "../parts/part.ts";
import { linkAddress } from "../pve/corosync/conf.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { sameName } from "../pve/types.ts";
import { ALERT_AFTER, HEARTBEAT, MONITOR, NODE_MONITOR, WEBHOOKS } from "../state/settings/keys.ts";
import {
  hasMonitorFiles,
  installMonitor,
  isInstalled,
  RESTART_MONITOR,
  readDnsName,
  switchOff,
} from "./install.ts";
import { MONITOR_UNIT, readInstalled, readOptions } from "./installed.ts";
import { collectionSteps, isWantedOn, optionsOf, runsAsWanted } from "./wanted.ts";
import { removalLines } from "./webhooks.ts";

/** Gives a running monitor the reader and the executable of this release. It needs no quorum, and changes no option. */
export const monitorFilesPart: Part = {
  id: "monitor-files",
  title: "the monitor's files",
  isLocal: true,
  async plan({ cluster: { here }, node }) {
    const address = (await isInstalled(here)) ? await addressOf(here, node) : "";
    if (address === "") return { steps: [] };
    const wanted = { ...(await readOptions(here)), node, address };
    const hasFiles = await hasMonitorFiles(here, wanted);
    const isCurrent = hasFiles && !(await runsReplacedProgram(here, MONITOR_UNIT));
    if (isCurrent || !(await readInstalled(here)).isOn) return { steps: [] };
    return { steps: [hasFiles ? RESTART_MONITOR : installMonitor(wanted, RESTART_MONITOR.title)] };
  },
};

export const monitorPart: Part = {
  id: "monitor",
  title: "the monitor",
  settings: [MONITOR, NODE_MONITOR, ALERT_AFTER, WEBHOOKS, HEARTBEAT],
  async plan({ cluster: { here }, node, settings }) {
    const isWanted = isWantedOn(settings, node);
    if (isWanted === undefined || !(isWanted || (await isInstalled(here)))) return { steps: [] };
    const installed = await readInstalled(here);
    const collection = isWanted || installed.isOn ? collectionSteps(settings, [installed]) : [];
    if (collection.length > 0) return { steps: collection, isBookkeeping: true };
    if (!isWanted) return { steps: [switchOff({ forget: false, withUrls: installed.isOn })] };
    const address = await addressOf(here, node);
    // The monitors reach each other only over the tailnet.
    if (!inTailnetRange(address) && !installed.isOn) return { steps: [] };
    if (runsAsWanted(settings, installed)) return { steps: [] };
    const hasHttps = installed.hasHttps || (await readDnsName(here)) !== undefined;
    const title = installed.isRunning
      ? "restart the monitor with the cluster's settings"
      : "start the monitor";
    return { steps: [installMonitor({ ...optionsOf(settings, installed), node, address, hasHttps }, title)] };
  },
  async preview({ settings }, before) {
    const hooks = before.peek(WEBHOOKS) ?? [];
    return removalLines(hooks, settings.peek(WEBHOOKS) ?? hooks);
  },
};

/** It is "" on a host that is in no cluster. */
export async function addressOf(here: Reader, node: string): Promise<string> {
  return linkAddress((await readNodeList(here)).find(({ name }) => sameName(name, node)));
}
