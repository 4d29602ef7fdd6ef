/** Decides which guests start without quorum. Such a guest is "covered" by the setting start-without-quorum. */

import { hasTag, isImage, isSet, tagsOf, volumesOf } from "../../pve/guests/config.ts";
import { type GuestSetup, haServiceId } from "../../pve/guests/guest.ts";
import { START_TAG, WAIT_TAG } from "../../state/records/no-quorum.ts";
import type { StartMode } from "../../state/settings/keys.ts";

type StartFacts = Pick<GuestSetup, "id" | "tool" | "settings" | "ha" | "sharedStorages">;

export interface StartObstacle {
  /** A clause about the guest, such as "HA manages it". */
  readonly why: string;
  readonly fix: string;
}

/** Combines obstacles for one message, and names each only once. */
export function joinObstacles(obstacles: readonly StartObstacle[]): StartObstacle {
  const all = (key: keyof StartObstacle) => [...new Set(obstacles.map((one) => one[key]))];
  return { why: all("why").join(", and "), fix: all("fix").join("; ") };
}

export function isCovered(mode: StartMode | undefined, guest: StartFacts): boolean {
  return whyNotCovered(mode, guest).length === 0;
}

/** Everything that keeps the guest from starting at a boot without quorum, apart from a passing state such as a lock. */
export function whyNotCovered(mode: StartMode | undefined, guest: StartFacts): StartObstacle[] {
  return [...whyNotChosen(mode, guest), ...whyNeverWithoutQuorum(guest)];
}

export function whyNotChosen(mode: StartMode = "off", guest: StartFacts): StartObstacle[] {
  const { id, tool } = guest;
  const others = tagsOf(guest).filter(
    (tag) => ![START_TAG, WAIT_TAG].includes(tag.toLowerCase()) && /^[\w+.-]+$/.test(tag),
  );
  const retag = `${tool} set ${id} --tags ${[...others, START_TAG].join(",")}`;
  const found: StartObstacle[] = [];
  if (mode === "off")
    found.push({ why: "start-without-quorum is off", fix: "tailmox config set start-without-quorum all" });
  if (!isSet(guest, "onboot"))
    found.push({ why: "it is not set to start at boot", fix: `${tool} set ${id} --onboot 1` });
  if (hasTag(guest, WAIT_TAG)) found.push({ why: `it has the tag ${WAIT_TAG}`, fix: retag });
  else if (mode === "tagged" && !hasTag(guest, START_TAG))
    found.push({ why: `it lacks the tag ${START_TAG}`, fix: retag });
  return found;
}

/** Another node may be writing to the same disks, or may start the guest without the owner's decision. */
export function whyNeverWithoutQuorum(guest: StartFacts): StartObstacle[] {
  const { id, tool } = guest;
  const shared = volumesOf(guest)
    .filter((volume) => volume.role !== "unused" && !isImage(volume))
    .filter(
      ({ storageId, options }) =>
        guest.sharedStorages.some((one) => one.id === storageId) || isSet({ settings: options }, "shared"),
    )
    .map(({ slot }) => slot)
    .join(", ");
  const found: StartObstacle[] = [];
  if (isSet(guest, "template")) found.push({ why: "it is a template", fix: "use a clone of it" });
  if (guest.ha !== undefined)
    found.push({ why: "HA manages it", fix: `ha-manager remove ${haServiceId({ tool, id })}` });
  if (shared)
    found.push({
      why: `it uses shared storage (${shared})`,
      fix: `move ${shared} of guest ${id} to a local storage`,
    });
  return found;
}

/** The passing state that keeps a guest from starting without quorum. Proxmox too ignores a backup's lock at boot. */
export function whyLocked({ settings }: Pick<GuestSetup, "settings">): string | undefined {
  const lock = /^[\w-]+/.exec(settings.get("lock") ?? "")?.[0];
  if (lock === "migrate") return "it was migrating";
  if (lock === "suspended" || settings.has("vmstate")) return "it is hibernated";
  return lock === undefined || lock === "backup" ? undefined : `it has the lock "${lock}"`;
}

/** What module.ts does to Proxmox, for wherever the owner chooses the setting. */
export const PATCHES_PROXMOX =
  "To start guests without quorum, tailmox replaces four of Proxmox's functions in memory. Proxmox's code on disk stays unchanged.";

/** The price of the setting, for every plan that switches it on. */
export const MAY_RUN_TWICE =
  "!! If you fail over a guest that starts without quorum, and its old node then boots without contact, it runs at both sites " +
  "until they meet. The failover then stands: the instance on the old node is stopped, and its changes are saved, but not merged.";
