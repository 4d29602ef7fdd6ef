/** Migrations between a node that keeps the guests' uids and an older one (docs/dev/facts/proxmox.md#guest-identity). */

import type { NodeFacts } from "../placement/node-facts.ts";
import { isPendingSection } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { keepsUids, UID_SINCE, uidOf } from "../pve/guests/uid.ts";
import { isLinkedClone } from "./live.ts";
import { refusal } from "./refusals.ts";
import type { Transport } from "./transport.ts";

type Version = Pick<NodeFacts, "name" | "version">;

/**
 * Returns what the plan has to say about the two versions. Throws E_MOVE if Proxmox would refuse the target, which it
 * does only after the guest has been shut down.
 */
export function checkVersions(
  guest: GuestSetup,
  { isHandover }: Transport,
  source: Version,
  target: Version,
): string[] {
  const [assigns, keeps] = [keepsUids(source.version), keepsUids(target.version)];
  const hasUid = uidOf(guest) !== undefined;
  if (isMovedByTailmox(guest, { isHandover }))
    return hasUid && keeps === false
      ? [`!! ${describeOlder(target)}, so it will drop the uid by which Proxmox recognizes ${guest.title}.`]
      : [];
  if (assigns === false && keeps)
    return [`!! ${guest.title} may be unable to migrate back, because ${describeOlder(source)}.`];
  if (keeps || !(assigns ?? hasUid) || !(hasUid || mayGetUid(guest))) return [];
  const rule = `Proxmox migrates a guest that has or gets a uid only to a node with ${UID_SINCE} or later`;
  throw keeps === false
    ? refusal(guest, `${target.name} runs Proxmox VE ${target.version}, and ${rule}`, upgradeAdvice(target))
    : refusal(
        guest,
        `the Proxmox VE version of ${target.name} could not be read, and ${rule}`,
        `check pveversion on ${target.name}, then run the same command again`,
      );
}

/** Proxmox has no say in these migrations (direct.ts). */
export function isMovedByTailmox(guest: GuestSetup, { isHandover }: Pick<Transport, "isHandover">): boolean {
  return isHandover === true || isLinkedClone(guest);
}

/**
 * A shutdown applies pending changes, and a migration removes the remains of a backup, so both write the configuration.
 * Some releases refuse every container.
 */
function mayGetUid({ tool, sections }: GuestSetup): boolean {
  const isWritten = (heading: string) => isPendingSection(heading) || heading === "special:fleecing";
  return tool === "pct" || [...sections].some(([heading, { size }]) => size > 0 && isWritten(heading));
}

function describeOlder({ name, version }: Version): string {
  return `${name} runs Proxmox VE ${version}, which is older than ${UID_SINCE}`;
}

function upgradeAdvice({ name, version }: Version): string {
  return version?.startsWith("9.")
    ? `install the updates of ${name} first: tailmox upgrade`
    : `upgrade ${name} first: https://pve.proxmox.com/wiki/Upgrade_from_8_to_9`;
}
