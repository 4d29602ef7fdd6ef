/** The units that apply the cluster's settings on a node after a boot, and then every few minutes. */

import { PROGRAM } from "../../host/programs.ts";
import { unitFile } from "../../host/unit.ts";
import { CONFIG_TIMER, CONFIG_UNIT } from "../state/applied.ts";

/** The log levels keep systemd's own lines about each run out of the journal. */
export const CONFIG_SERVICE_FILE = unitFile(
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
TimeoutStartSec=30min
TimeoutStopSec=10
SyslogLevel=notice
LogLevelMax=notice
`,
);

/** Its times are monotonic, so a wrong clock cannot hold it up. */
export const CONFIG_TIMER_FILE = unitFile(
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
