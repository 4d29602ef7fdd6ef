/** Offers the setting start-without-quorum. The answer only goes into the plan, and a No is stored as "off". */

import { isNamedLikeService } from "../../cluster/guests/boot-needs.ts";
import { type NodeNeeds, readNeeds } from "../../cluster/guests/read-needs.ts";
import type { Reader } from "../../host/host.ts";
import type { Consent } from "../../host/ui.ts";
import { MAY_RUN_TWICE, PATCHES_PROXMOX } from "../../quorum/no-quorum/coverage.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { START_WITHOUT_QUORUM, type StartMode } from "../../state/settings/keys.ts";
import { parseSettings, type Settings } from "../../state/settings/settings.ts";
import type { UpUi } from "./types.ts";

export interface StartHost {
  readonly name: string;
  readonly host: Reader;
  /** This run makes its quorum depend on the tailnet. */
  readonly isNew: boolean;
}

export interface StartChoice {
  /** The value of --start-without-quorum, or the answer to the offer. */
  readonly startWithoutQuorum?: StartMode | undefined;
}

/** `member` has the settings of the cluster, if there is one. Returns undefined if they are to stay as they are. */
export async function chooseStartMode(
  hosts: readonly StartHost[],
  member: Reader | undefined,
  { startWithoutQuorum, yes, dryRun }: Consent & StartChoice,
  { ask, progress, offersStartLater }: UpUi,
): Promise<StartMode | undefined> {
  if (startWithoutQuorum !== undefined || yes || dryRun || !ask) return startWithoutQuorum;
  const { texts, error } = await readPublicSettings(member);
  const stored = texts.get(START_WITHOUT_QUORUM.key);
  if (error || (stored ?? "off") !== "off") return undefined;
  const found = await Promise.all(
    hosts.map(async (one) => ({ ...one, ...(await readNeeds(one.host, one.name)) })),
  );
  // The owner who declined did not know that a later host would depend on it.
  if (stored === "off" && !found.some(({ isNew, needs }) => isNew && needs.length > 0)) return undefined;
  const reasons = found.flatMap(recommendation);
  if (offersStartLater && reasons.length === 0) return undefined;
  progress.note(OFFER, PATCHES_PROXMOX, ...reasons, MAY_RUN_TWICE, LATER);
  return (await ask.goOn("Start guests without quorum?")) ? "all" : "off";
}

export async function readPublicSettings(member: Reader | undefined): Promise<Settings> {
  return parseSettings(await member?.text(SETTINGS_STATE.path));
}

const OFFER =
  "After a power failure, a node starts no guest until it has quorum, which may need the internet. tailmox can " +
  'start the guests with "Start at boot" anyway, on all nodes.';
const LATER = "To change this later, or to choose single guests: tailmox help start-without-quorum";

function recommendation({ name, needs, guests }: StartHost & NodeNeeds): string[] {
  const reasons = needs.map(({ reason }) => reason).join("; ");
  if (reasons) return [`Recommended, because ${name} may otherwise not come back from a reboot: ${reasons}.`];
  const named = guests.find((guest) => guest.home === name && isNamedLikeService(guest));
  return named
    ? [`Recommended, because ${named.title} on ${name} looks like a router, DNS or control server.`]
    : [];
}
