/** The checks of what a guest is and what is being done to it. */

import { activitiesOf } from "../../activity/activity.ts";
import { hindranceTo } from "../../activity/rules.ts";
import { unix } from "../../host/unix-text.ts";
import { isSet, propertiesOf, withProperty } from "../../pve/guests/config.ts";
import { isShared } from "../../pve/guests/storage.ts";
import { HA_MEMORY } from "../../pve/ha/memory.ts";
import { isRecoveredByHa, nodeAffinityOf, partnersOf, preferredNodes } from "../../pve/ha/rules.ts";
import { keyIs, PROPERTIES_OF_9 } from "../../pve/traits/config-keys.ts";
import { kindOfLock } from "../../pve/traits/locks.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import type { Adjustment, Source } from "../assessment.ts";
import type { Check, Context } from "./context.ts";

export const checkLock: Check = (context, key, lock) => {
  const guest = { ...context.guest, settings: context.settings };
  const found = hindranceTo(context.isPlanned ? "migrate" : "failover", guest, activitiesOf({}, guest));
  if (!found) return kindOfLock(lock) ? undefined : checkUnknownLock(context, key, lock);
  const obstacle = { key, why: found.why, fix: found.fix };
  if (context.isPlanned) context.blockMigration(obstacle);
  else context.block(obstacle);
};

/** A replica or a backup is from one moment, whatever the task has done since. A shared disk is as the task has left it. */
const checkUnknownLock: Check = (context, key, lock) => {
  const { id, tool, home, disks } = context.guest;
  const shared = disks.find(({ storage }) => storage && isShared(storage));
  const why = `tailmox does not know its lock (${lock})`;
  if (!shared) context.remarks.add(`${why}, which a failover removes`);
  else
    context.block({
      key,
      why: `${why}, whose task may be changing ${shared.volid}`,
      fix: `wait for the task that holds the lock. If there is none, on ${home}: ${tool} unlock ${id}`,
    });
};

export const checkTemplate: Check = (context, key) => {
  if (isSet(context, key) && !context.isPlanned)
    context.block({ key, why: "it is a template", fix: "clone it, and replicate the clone" });
};

export function checkAvoided({ options, node, guest, obstacles }: Context): void {
  if (options.moved?.includes(node.name))
    obstacles.push({
      key: "location",
      why: `${node.name} has returned at another location, and may have been stolen`,
      fix: `if you have moved it, run this command on ${node.name}, or first: tailmox back ${node.name}`,
    });
  if (!options.avoided?.includes(node.name)) return;
  obstacles.push({
    key: "site",
    why: `${node.name} is at the site that is being failed over`,
    fix: `to allow that node: tailmox failover ${guest.home} ${guest.id}`,
  });
}

/** An older release drops a key that it does not know, and starts the guest without it. */
export function needsRelease(major: number): Check {
  return (context, key) => {
    const { name, release } = context.node;
    if (release === undefined) context.unknowns.add(`the Proxmox VE version of ${name} could not be read`);
    else if (release < major)
      context.omitHardware(
        key,
        `${key} needs Proxmox VE ${major}, but ${name} runs ${release}`,
        `upgrade ${name}`,
      );
  };
}

export function checkProperties(context: Context): void {
  const { name, release = 9 } = context.node;
  for (const [key, own] of release < 9 ? context.settings : []) {
    const value = context.adjustments.has(key) ? context.adjustments.get(key)?.value : own;
    const newer = PROPERTIES_OF_9.filter((property) => propertiesOf(value).has(property));
    if (value === undefined || newer.length === 0 || !keyIs(key, "newerProperties")) continue;
    const why = `${newer.join(", ")} in ${key} needs Proxmox VE 9, but ${name} runs ${release}`;
    const older = newer.reduce((rest, property) => withProperty(rest, property, undefined), value);
    const fix = `upgrade ${name}, or ${context.set(`--${key}`, older)}`;
    context.changeHardware({ key, why, fix }, { without: `${newer.join(", ")} in ${key}` }, { [key]: older });
  }
}

/** HA keeps a guest off the nodes that its rules forbid, and moves it away from those that they do not prefer. */
export function checkHa(context: Context, source: Source): void {
  const { guest, node, cluster } = context;
  if (guest.ha === undefined || context.options.purpose === "restart") return;
  const refuse = (why: string, fix: string) => context.obstacles.push({ key: "ha", why, fix });
  const affinity = nodeAffinityOf(cluster.ha, guest.id);
  if (affinity) {
    const { title } = affinity;
    const fix = affinity.admit(node.name, guest.home);
    const isPreferred = preferredNodes(affinity, [guest.home, node.name]).includes(node.name);
    if (!affinity.allows(node.name)) refuse(`${title} does not allow ${node.name}`, fix);
    else if (context.isPlanned && affinity.failsBack && !isPreferred)
      refuse(`${title} prefers ${guest.home}, so HA would move it back at once`, fix);
  }
  for (const { guest: other, rule } of partnersOf(cluster.ha, guest.id, "negative"))
    if (cluster.ha.memory?.nodes.get(other) === node.name)
      refuse(
        `HA rule ${rule} keeps it apart from guest ${other}, which is on ${node.name}`,
        `ha-manager rules set resource-affinity ${rule} --disable 1`,
      );
  for (const { guest: other, rule } of partnersOf(cluster.ha, guest.id, "positive"))
    context.remarks.add(`HA rule ${rule} moves guest ${other} together with it`);
  if (cluster.ha.memory?.states.get(guest.id) === "error")
    refuse(
      "it is in HA's error state",
      `correct the cause, then: ha-manager set ${guest.id} --state disabled; ha-manager set ${guest.id} --state started`,
    );
  if (context.isPlanned) return;
  if (guest.ha === "disabled")
    refuse("it is disabled in HA", `if it is meant to run: ha-manager set ${guest.id} --state started`);
  if (isRecoveredByHa(cluster.ha, guest.id)) checkRecovery(context, source);
}

/** QEMU waits for a USB device that is named directly to be plugged in, and LXC needs no `optional` device. */
function startsAnyway({ settings }: Context, { key, kind, value }: Adjustment): boolean {
  const own = settings.get(key) ?? "";
  if (/^usb\d/.test(key)) return !own.includes("mapping=");
  const isKeptOrOptional = (line: string) =>
    value?.split("\n").includes(line) || unix(/[\s,]optional\b/).test(line);
  return key === "lxc.mount.entry" && kind === "device" && own.split("\n").every(isKeptOrOptional);
}

/** HA starts a guest with its configuration as it is, so whatever a failover would adjust or restore stops it. */
function checkRecovery(context: Context, source: Source): void {
  const { guest, cluster, obstacles } = context;
  const leave = `run tailmox failover ${guest.home} when its node fails`;
  if (source.kind === "replica" && guest.pools.some(isThin)) {
    context.remarks.add(`HA cannot use a replica on LVM-thin, so ${leave}`);
    return;
  }
  // No option of a failover reaches HA.
  obstacles.splice(
    0,
    Infinity,
    ...obstacles.map((one) =>
      one.key === "memory"
        ? one
        : { code: one.code, key: one.key, why: one.why, fix: one.fix, needsHome: one.override !== undefined },
    ),
  );
  for (const adjustment of context.adjustments.values()) {
    const { code, key, why, fix } = adjustment;
    if (startsAnyway(context, adjustment)) continue;
    context.adjustments.delete(key);
    obstacles.push({
      code,
      key,
      needsHome: true,
      why: `${why}, and HA does not adjust a guest`,
      fix: `${fix}; or ${leave}, which adjusts it`,
    });
  }
  if (source.kind === "backup")
    obstacles.push({ key: "ha", why: "HA does not restore backups", fix: `${leave}, which restores it` });
  if (cluster.ha.memory?.isDisarmed)
    obstacles.push({
      key: "ha",
      why: "HA is disarmed and recovers no guests",
      fix: "ha-manager crm-command arm-ha",
    });
  if (!cluster.ha.memory)
    context.unknowns.add(`${HA_MEMORY} cannot be read, so it is unknown whether HA will recover it`);
}
