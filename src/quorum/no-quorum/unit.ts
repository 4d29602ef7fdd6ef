/** Installs and removes the unit that runs src/services/start-guests.ts. */

import type { Host, Reader } from "../../host/host.ts";
import { isMasked, maskedAmong, unmaskAdvice } from "../../host/mask.ts";
import { PROGRAM } from "../../host/programs.ts";
import { hasFiles, installUnit, removeUnit, unitFile, unitPath } from "../../host/unit.ts";
import { GUESTS_UNIT, START_UNIT } from "../../state/records/no-quorum.ts";
import type { StartObstacle } from "./coverage.ts";
import { allowGuests, GUESTS_FOLLOW, readAllowed } from "./module.ts";

/**
 * `pve-guests` waits until it reports that it is ready, or fails. The owner's start delays decide how long that takes.
 * Whatever hookscripts leave running must survive its end.
 */
const UNIT = unitFile(
  START_UNIT,
  `# Written by tailmox. See: tailmox help start-without-quorum
[Unit]
Description=tailmox: starts guests if the node boots without quorum
${GUESTS_FOLLOW}
Before=pve-guests.service
ConditionPathExists=${PROGRAM}
RefuseManualStart=yes

[Service]
Type=notify
NotifyAccess=all
ExecStart=${PROGRAM} guest --boot
Environment=HOME=/root
RemainAfterExit=yes
KillMode=process
TimeoutStartSec=2h
TimeoutStopSec=10

[Install]
WantedBy=multi-user.target
`,
);

export async function hasStartUnit(node: Reader): Promise<boolean> {
  return Boolean(await node.text(UNIT.path));
}

/** Whether the unit of any release runs at the next boot. */
export async function isStartUnitEnabled(node: Reader): Promise<boolean> {
  return (
    (await hasStartUnit(node)) &&
    !(await isMasked(node, START_UNIT)) &&
    (await node.list(unitPath("multi-user.target.wants"))).includes(START_UNIT)
  );
}

export async function hasCurrentStartUnit(node: Reader): Promise<boolean> {
  return (await hasFiles(node, [UNIT])) && ((await isStartUnitEnabled(node)) || isMasked(node, START_UNIT));
}

/** How the owner has kept all guests of a node from starting at a boot without quorum. */
export async function readUnitObstacles(node: Reader): Promise<StartObstacle[]> {
  const found: StartObstacle[] = [];
  for (const unit of await maskedAmong(node, [GUESTS_UNIT, START_UNIT]))
    found.push({ why: `${unit} is masked`, fix: await unmaskAdvice(node, [unit]) });
  const { stdout } = await node.run(["systemctl", "show", GUESTS_UNIT, "--property=UnitFileState"], {
    timeoutMs: 20_000,
  });
  if (stdout.includes("=disabled"))
    found.push({ why: `${GUESTS_UNIT} is disabled`, fix: `systemctl enable ${GUESTS_UNIT}` });
  return found;
}

export function installStartUnit(node: Host): Promise<void> {
  const undo = "tailmox config set start-without-quorum off";
  return node.change({ what: `install ${START_UNIT}`, undo }, (writer) =>
    installUnit(writer, { files: [UNIT], enable: [UNIT] }),
  );
}

/** It stops no guest. */
export async function removeStartUnit(node: Host): Promise<void> {
  if ((await readAllowed(node)).length > 0) await allowGuests(node, [], { keepsOthers: false });
  const undo = "tailmox config set start-without-quorum all";
  await node.change({ what: `remove ${START_UNIT}`, undo }, (writer) =>
    removeUnit(writer, { disable: [START_UNIT], files: [UNIT.path] }),
  );
}
