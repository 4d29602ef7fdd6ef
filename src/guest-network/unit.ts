/** Installs and removes the network service of a node. */

import { dirname } from "node:path";
import type { Host } from "../host/host.ts";
import { PROGRAM } from "../host/programs.ts";
import { runsReplacedProgram } from "../host/running-unit.ts";
import { FRUGAL_RUNTIME } from "../host/runtime.ts";
import { hasFiles, installUnit, isActive, removeUnit, stopUnit, unitFile } from "../host/unit.ts";
import type { RequestedPart } from "../parts/part.ts";
import { NETWORK_COPY } from "../state/records/network.ts";
import { NETWORK_STATUS, NETWORK_UNIT } from "../state/records/network-status.ts";
import { removeLayout } from "./kernel/apply.ts";
import { stopListening } from "./learn/listener.ts";
import { withdrawRoutes } from "./routes.ts";

/**
 * Guests need their bridges, so they wait for the first status, but only for 45 s and even if the service fails. It does
 * not wait for the internet or for quorum. At shutdown, it stops after the guests and before tailscaled.
 */
const UNIT = unitFile(
  NETWORK_UNIT,
  `# Written by tailmox. See: tailmox help guest-network
[Unit]
Description=tailmox: keeps the addresses of guests at other sites
After=network.target pve-cluster.service tailscaled.service
Before=pve-guests.service pve-ha-lrm.service
ConditionPathExists=${PROGRAM}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart=${PROGRAM} network --service
ExecStartPost=-/usr/bin/timeout 45 /bin/sh -c 'until [ -e ${NETWORK_STATUS.path} ]; do sleep 0.2; done'
ExecStopPost=-${PROGRAM} network --stopped
Environment=HOME=/root
${FRUGAL_RUNTIME}
TimeoutStartSec=60
TimeoutStopSec=10
Restart=always
RestartPreventExitStatus=0
RestartSec=2

[Install]
WantedBy=multi-user.target
`,
);

/** It has no timeout, because `pve-guests` waits for quorum too. If it fails, the guests start anyway. */
export const BOOT_UNIT = unitFile(
  "tailmox-network-boot.service",
  `# Written by tailmox. See: tailmox help guest-network
[Unit]
Description=tailmox: corrects the bridges of guests whose move was interrupted
After=pve-cluster.service
Before=pve-guests.service
ConditionPathExists=${PROGRAM}

[Service]
Type=oneshot
ExecStart=${PROGRAM} network --boot
Environment=HOME=/root

[Install]
WantedBy=multi-user.target
`,
);

const FILES = [UNIT, BOOT_UNIT];

/**
 * Keeps an installed service at this release, and installs it on request. The node must be in the table by then, and have
 * the packages. Bridges, gateways and routes outlive a restart, so offsite guests are not interrupted.
 */
export const networkServicePart: RequestedPart = {
  id: "network-service",
  title: "the network service",
  stepName: "network service",
  isLocal: true,
  unit: NETWORK_UNIT,
  why: "it adds an isolated bridge for each LAN of another site; the nodes' own network configuration is not edited",
  async plan({ cluster: { here }, isRequested }) {
    if (isRequested && !((await hasFiles(here, FILES)) && (await isActive(here, NETWORK_UNIT))))
      return { steps: [{ title: `install and start ${NETWORK_UNIT}`, do: () => installService(here) }] };
    // The file of a masked unit is empty.
    if (!(await here.text(UNIT.path))) return { steps: [] };
    if ((await hasFiles(here, FILES)) && !(await runsReplacedProgram(here, NETWORK_UNIT)))
      return { steps: [] };
    // A service that the owner has stopped stays stopped.
    const update = async () => installService(here, { mustRun: await isActive(here, NETWORK_UNIT) });
    return { steps: [{ title: `update ${NETWORK_UNIT} to this release`, do: update }] };
  },
};

/** With `mustRun`, the service is also enabled, and started or restarted. */
export async function installService(node: Host, { mustRun = true } = {}): Promise<void> {
  await node.change({ what: `install ${NETWORK_UNIT}`, undo: "tailmox network disable" }, (writer) =>
    installUnit(writer, {
      files: FILES,
      ...(mustRun && { enable: FILES, restart: [NETWORK_UNIT] }),
      unlessMasked: [BOOT_UNIT.name],
    }),
  );
}

/** Removes all that the service has made on a node. It needs neither /etc/pve nor quorum, and is safe to repeat. */
export async function uninstallNetwork(node: Host): Promise<void> {
  await node.change({ what: `stop ${NETWORK_UNIT}`, undo: `systemctl start ${NETWORK_UNIT}` }, (writer) =>
    stopUnit(writer, NETWORK_UNIT, 40_000),
  );
  await removeRoutesAndLayout(node);
  await removeOwnUnit(node);
}

/** The routes go first, because they would lead to the node's own LAN once the firewall rules are gone. */
export async function removeRoutesAndLayout(node: Host): Promise<void> {
  await withdrawRoutes(node);
  await removeLayout(node);
  await stopListening(node);
}

/** It does not stop the service, which may be the caller. */
export async function removeOwnUnit(node: Host): Promise<void> {
  const files = [NETWORK_COPY, BOOT_UNIT.path, UNIT.path];
  await node.change({ what: `remove ${NETWORK_UNIT}`, undo: "tailmox network enable" }, (writer) =>
    removeUnit(writer, {
      disable: [BOOT_UNIT.name, NETWORK_UNIT],
      keepRunning: true,
      // A service that was stopped during a write has left a temporary file there.
      cleanUp: () => writer.run(["rm", "-rf", dirname(NETWORK_STATUS.path)], { timeoutMs: 10_000 }),
      files,
    }),
  );
}
