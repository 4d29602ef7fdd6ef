import { UserError } from "../errors.ts";
import type { Host } from "./host.ts";
import { isMasked } from "./mask.ts";
import { PROGRAM } from "./programs.ts";
import { type Failure, runOrThrow } from "./run.ts";
import { runsReplacedProgram } from "./running-unit.ts";
import { FRUGAL_RUNTIME } from "./runtime.ts";
import { installUnit, removeUnit, unitFile, unitPath } from "./unit.ts";

/** A unit that runs `tailmox COMMAND --service`, also after a reboot, until its work is done. */
export interface Service {
  readonly unit: string;
  readonly command: string;
  readonly description: string;
  /** It keeps the normal priority, because a VM inherits that of the process that starts it. */
  readonly startsGuests?: boolean;
  /** It runs for months, also without /etc/pve. systemd leaves its children alone, because they are LVM commands. */
  readonly isResident?: boolean;
}

function unitText({ command, description, startsGuests, isResident }: Service): string {
  return `# Written by tailmox. It removes itself when its work is done.
[Unit]
Description=tailmox: ${description}
After=${isResident ? "lvm2-monitor.service" : "pve-cluster.service tailscaled.service zfs.target"}
ConditionPathExists=${PROGRAM}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart=${PROGRAM} ${command} --service
Environment=HOME=/root
TimeoutStopSec=10
Restart=on-failure
RestartSec=10
${isResident ? `KillMode=process\n${FRUGAL_RUNTIME}` : `Nice=${startsGuests ? 0 : 10}`}

[Install]
WantedBy=multi-user.target
`;
}

/** Throws if the owner has masked it. */
export function startService(host: Host, service: Service): Promise<void> {
  return install(host, "start", service);
}

/** Whether it is installed with the unit of another release, or runs a replaced executable. */
export async function isOutdated(host: Host, service: Service): Promise<boolean> {
  const text = await host.text(unitPath(service.unit));
  return text !== undefined && (text !== unitText(service) || runsReplacedProgram(host, service.unit));
}

/** If the service has just removed itself, this brings it back, and it removes itself again. */
export function updateService(host: Host, service: Service): Promise<void> {
  return install(host, "restart", service);
}

async function install(host: Host, verb: "start" | "restart", service: Service): Promise<void> {
  const { unit } = service;
  const file = unitFile(unit, unitText(service));
  await host.change({ what: `${verb} ${unit}`, undo: `systemctl disable --now ${unit}` }, (writer) =>
    installUnit(writer, { files: [file], enable: [file], [verb]: [unit], failure }),
  );
}

export function stopService(host: Host, service: Service): Promise<void> {
  return controlIfInstalled(host, "stop", service);
}

export function restartService(host: Host, service: Service): Promise<void> {
  return controlIfInstalled(host, "restart", service);
}

async function controlIfInstalled(host: Host, verb: "stop" | "restart", { unit }: Service): Promise<void> {
  await host.change({ what: `${verb} ${unit}`, undo: `systemctl start ${unit}` }, async (writer) => {
    if ((await writer.text(unitPath(unit))) === undefined) return;
    // A unit that was masked while it ran must drop its work too.
    await runOrThrow(writer, ["systemctl", (await isMasked(writer, unit)) ? "stop" : verb, unit], failure);
  });
}

/** The service calls this itself, so it is not stopped. */
export async function removeService(host: Host, { unit, command }: Service): Promise<void> {
  await host.change({ what: `remove ${unit}`, undo: `tailmox ${command}` }, (writer) =>
    removeUnit(writer, { disable: [unit], keepRunning: true, files: [unitPath(unit)] }),
  );
}

const failure: Failure = (command, likely) =>
  new UserError("E_COPY_FAILED", `${command} failed`, {
    likely,
    fix: "on the affected node: systemctl status 'tailmox-*'; then run the same command again",
  });
