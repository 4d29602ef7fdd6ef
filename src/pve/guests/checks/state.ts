/** The checks of what a guest is and what is being done to it. */

import { isRecoveredByHa, nodeAffinityOf, partnersOf, preferredNodes } from "../../ha/rules.ts";
import { type GuestConfig, isSet } from "../config.ts";
import type { Check, Context } from "./context.ts";

/** The task that holds one of these locks dies with its node, and leaves whole disks. HA breaks the same locks. */
const BREAKABLE_LOCKS = "backup mounted migrate clone rollback snapshot snapshot-delete suspending".split(
  " ",
);

/** Whether a failover has to unlock the guest before it starts it. */
export function hasBreakableLock({ settings }: Pick<GuestConfig, "settings">): boolean {
  return BREAKABLE_LOCKS.includes(settings.get("lock") ?? "");
}

export const checkLock: Check = (context, key, lock) => {
  const { home, tool, id } = context.guest;
  const fix = `wait for the task that holds the lock. If there is none, on ${home}: ${tool} unlock ${id}`;
  const obstacle = { key, why: `it is locked (${lock})`, fix };
  if (context.isMigration)
    context.blockMigration(
      lock === "suspended" ? { ...obstacle, fix: `resume it, on ${home}: qm start ${id}` } : obstacle,
    );
  else if (lock !== "suspended" && !hasBreakableLock(context)) context.block(obstacle);
};

export const checkTemplate: Check = (context, key) => {
  if (isSet(context, key) && !context.isMigration)
    context.block({ key, why: "it is a template", fix: "clone it, and replicate the clone" });
};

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

/** HA keeps a guest off the nodes that its rules forbid, and moves it away from those that they do not prefer. */
export function checkHa(context: Context): void {
  const { guest, node, cluster } = context;
  if (guest.ha === undefined) return;
  const refuse = (why: string, fix: string) => context.obstacles.push({ key: "ha", why, fix });
  const affinity = nodeAffinityOf(cluster.ha, guest.id);
  if (affinity) {
    const { title, priorities } = affinity;
    const fix = affinity.setNodes(new Map(priorities).set(node.name, priorities.get(guest.home) ?? 0));
    const isPreferred = preferredNodes(affinity, [guest.home, node.name]).includes(node.name);
    if (affinity.isStrict && !priorities.has(node.name)) refuse(`${title} does not allow ${node.name}`, fix);
    else if (context.isMigration && affinity.failsBack && !isPreferred)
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
  if (!context.isMigration && isRecoveredByHa(cluster.ha, guest.id)) checkRecovery(context);
}

/** HA starts a guest with its configuration as it is, so what a failover would adjust stops it. */
function checkRecovery(context: Context): void {
  const leave = `or take it out of HA, so that tailmox failover can start it: ha-manager remove ${context.guest.id}`;
  for (const { key, why, fix } of context.adjustments.values()) {
    // QEMU starts without a USB device that is named directly, and waits for it to be plugged in.
    if (/^usb\d/.test(key) && !context.settings.get(key)?.includes("mapping=")) continue;
    context.adjustments.delete(key);
    context.obstacles.push({ key, why: `${why}, and HA does not adjust a guest`, fix: `${fix}; ${leave}` });
  }
}
