/** The units that apply the cluster's settings on a node after a boot, and then every few minutes. */

import type { Cluster } from "../cluster/cluster.ts";
import type { Host, Reader } from "../host/host.ts";
import { maskedAmong } from "../host/mask.ts";
import { PROGRAM } from "../host/programs.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { hasFiles, installUnit, isActive, removeUnit, stopUnit, unitFile } from "../host/unit.ts";
import { APPLIED_STATE, CONFIG_TIMER, CONFIG_UNIT } from "../state/records/applied.ts";
import { isManaged } from "./managed.ts";

/** The log levels keep systemd's own lines about each run out of the journal. */
const CONFIG_SERVICE_FILE = unitFile(
  CONFIG_UNIT,
  `# Written by tailmox. See: tailmox help settings
[Unit]
Description=tailmox: applies the cluster's settings and the installed release to this node
After=pve-cluster.service
ConditionPathExists=${PROGRAM}
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart=${PROGRAM} config apply --service
Environment=HOME=/root
# Compiling JavaScript, and collecting garbage on a timer or in several threads, costs such a short run more than it saves.
Environment=BUN_JSC_useBaselineJIT=0 BUN_JSC_numberOfGCMarkers=1 BUN_JSC_useConcurrentGC=0 BUN_GC_TIMER_DISABLE=1
TimeoutStartSec=30min
TimeoutStopSec=10
SyslogLevel=notice
LogLevelMax=notice
`,
);

/** Its times are monotonic, so a wrong clock cannot hold it up. */
const CONFIG_TIMER_FILE = unitFile(
  CONFIG_TIMER,
  `# Written by tailmox. See: tailmox help settings
[Unit]
Description=tailmox: applies the cluster's settings every 5 minutes

[Timer]
OnActiveSec=1min
OnUnitInactiveSec=5min
AccuracySec=10s

[Install]
WantedBy=timers.target
`,
);

const FILES = [CONFIG_SERVICE_FILE, CONFIG_TIMER_FILE];
const UNITS = [CONFIG_UNIT, CONFIG_TIMER];

export async function hasTimer(host: Reader): Promise<boolean> {
  return (await Promise.all(FILES.map(({ path }) => host.text(path)))).some(Boolean);
}

export async function hasCurrentTimer(host: Reader): Promise<boolean> {
  return (await hasFiles(host, FILES)) && ((await isActive(host, CONFIG_TIMER)) || isSwitchedOff(host));
}

/** systemd refuses to start a timer whose service is masked. */
async function isSwitchedOff(host: Reader): Promise<boolean> {
  return (await maskedAmong(host, UNITS)).length > 0;
}

/** Changes nothing if the timer is current. */
export async function installTimer(host: Host): Promise<void> {
  if (await hasCurrentTimer(host)) return;
  const change = { what: `start ${CONFIG_TIMER}`, undo: `systemctl disable --now ${CONFIG_TIMER}` };
  const start = (await isSwitchedOff(host)) ? [] : [CONFIG_TIMER];
  await host.change(change, (writer) =>
    installUnit(writer, { files: FILES, enable: [CONFIG_TIMER_FILE], start, unlessMasked: UNITS }),
  );
}

export function removeTimer(host: Host): Promise<void> {
  return host.change({ what: `remove ${CONFIG_TIMER}`, undo: "tailmox up" }, (writer) =>
    removeUnit(writer, {
      disable: [CONFIG_TIMER],
      cleanUp: () => stopUnit(writer, CONFIG_UNIT),
      files: [APPLIED_STATE.path, CONFIG_TIMER_FILE.path, CONFIG_SERVICE_FILE.path],
    }),
  );
}

/**
 * Starts the step in the background after the executable has been replaced. The timer is installed even while a command
 * is running, because the step then gives way, and nothing else would start it again.
 */
export async function startAfterUpdate({ here }: Cluster): Promise<void> {
  if (!(await isManaged(here, here.name))) return;
  await installTimer(here);
  if (await isSwitchedOff(here)) return;
  await here.change({ what: `start ${CONFIG_UNIT}`, undo: "nothing" }, (writer) =>
    runOrThrow(writer, ["systemctl", "start", "--no-block", CONFIG_UNIT], commandFailed(here)),
  );
}
