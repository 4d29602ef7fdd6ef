/**
 * Takes HA's `shutdown_policy` out of a reboot. With "failover", HA would restart the node's guests elsewhere from their
 * replicas; with "migrate", the shutdown can wait forever. The policy is applied by the node's LRM, so that is stopped
 * beforehand, which freezes the node's services under every policy. The next boot thaws them, and HA starts the guests
 * even if tailmox is not run again (docs/facts/proxmox.md#reboots).
 */
import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { orFail, poll } from "../host/run.ts";
import type { GuestSetup } from "../pve/guests/guests.ts";
import { leftToHa, readHaStatus } from "../pve/ha/status.ts";

const LRM = "pve-ha-lrm.service";
const FREEZE_MS = 300_000;

/** Throws E_UPGRADE_REFUSED if HA has guests on this node and would not act on a request to stop them. */
export async function assertHaResponds(host: Reader): Promise<void> {
  if (!(await usesHa(host))) return;
  const status = await readHaStatus(host);
  if (!status.fencing?.startsWith("disarm") || leftToHa(status, host.name).length === 0) return;
  throw new UserError(
    "E_UPGRADE_REFUSED",
    `HA is disarmed, so its guests on ${host.name} cannot be shut down`,
    {
      likely: "someone has disarmed HA for maintenance",
      fix: "when the maintenance is over, run ha-manager crm-command arm-ha, then tailmox upgrade",
    },
  );
}

/** Freezes the node's HA services, and asks HA to start the `stopped` guests when they thaw. Throws E_UPGRADE. */
export async function freezeHa(host: Host, stopped: readonly GuestSetup[]): Promise<void> {
  if (!(await usesHa(host))) return;
  // The LRM is stopped even if it has no services now, because it could be given one at any moment.
  await host.change({ what: `systemctl stop ${LRM}`, undo: `systemctl start ${LRM}` }, (writer) =>
    must(writer, ["systemctl", "stop", LRM]),
  );
  let active: string[] = [];
  const isFrozen = await poll(FREEZE_MS, 2_000, async () => {
    const status = await readHaStatus(host);
    active = leftToHa(status, host.name).flatMap(({ sid, state }) =>
      state === "freeze" ? [] : `${sid} (${state})`,
    );
    return (status.quorate && active.length === 0) || undefined;
  });
  if (!isFrozen) {
    throw new UserError("E_UPGRADE", `HA has not frozen its services on ${host.name}`, {
      likely: `it is still busy with ${active.join(", ") || "regaining quorum"}`,
      fix: "check ha-manager status. When HA has settled, run tailmox upgrade again",
    });
  }
  for (const guest of stopped) if (guest.ha === "stopped") await requestStart(host, guest);
}

/** Undoes `freezeHa` on a node that does not reboot after all. */
export async function thawHa(host: Host): Promise<void> {
  if (!(await usesHa(host))) return;
  await host.change({ what: `systemctl start ${LRM}`, undo: `systemctl stop ${LRM}` }, (writer) =>
    must(writer, ["systemctl", "start", LRM]),
  );
}

export async function requestStart(host: Host, guest: GuestSetup): Promise<void> {
  const sid = serviceId(guest);
  await host.change(
    { what: `ask HA to start ${sid}`, undo: `ha-manager set ${sid} --state stopped` },
    (writer) => must(writer, ["ha-manager", "set", sid, "--state", "started"]),
  );
}

export function serviceId({ tool, id }: GuestSetup): string {
  return `${tool === "qm" ? "vm" : "ct"}:${id}`;
}

async function usesHa(host: Reader): Promise<boolean> {
  return ((await host.text("/etc/pve/ha/resources.cfg")) ?? "").trim() !== "";
}

const must = orFail(
  (command, likely) =>
    new UserError("E_UPGRADE", `${command} failed`, {
      likely,
      fix: "check ha-manager status, then run tailmox upgrade again",
    }),
  FREEZE_MS,
);
