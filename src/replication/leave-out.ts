/** `tailmox replicate --leave-out` records that guests may fail over without the data that they lack at the other site now. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { formatGuests, listed } from "../format.ts";
import { itemsOf, prospectsOn } from "../health/index.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { formatItem } from "../placement/left-out.ts";
import { type GuestSetup, readSetups } from "../pve/guests/guest.ts";
import { haveSameMarks, marksOf } from "../pve/guests/identity.ts";
import { syncNode } from "../pve/publish-address.ts";
import { onlineNodes } from "../quorum/splits/online.ts";
import { LEFT_OUT_STATE, NOTHING_LEFT_OUT, unlessEmpty } from "../state/records/left-out.ts";
import { toldSteps } from "./left-out.ts";
import { readGuestFacts } from "./list.ts";
import type { Applied } from "./replicate.ts";

interface Request extends Consent {
  readonly guests: readonly string[];
  /** Withdraws the choices instead. */
  readonly stop?: boolean;
  readonly command: string;
}

const RISK =
  "!! That data is in no replica, so it needs its own backup at another site. A failover starts the guest without it, and does not ask. " +
  "A service that finds an empty directory may fill the system disk, or tell its clients that all files were deleted.";

export async function leaveOut(cluster: Cluster, request: Request, ui: Ui): Promise<Applied> {
  const guests = await readSetups(await cluster.config(), request.guests);
  const steps = await (request.stop ? withdrawSteps : chooseSteps)(cluster, guests);
  if (steps.length === 0) return { outcome: "nothing to do", warnings: [] };
  const plan = { command: request.command, title: "Plan", steps, losses: request.stop ? [] : [RISK] };
  if (!(await agreed(plan, request, ui))) return { outcome: "dry run", warnings: [] };
  await applySteps(cluster.here, steps, ui.progress);
  // pmxcfs does not flush its database, and the choice is for the time after a power failure.
  await Promise.all((await onlineNodes(cluster)).map(syncNode));
  return { outcome: "changed", warnings: [] };
}

async function chooseSteps(cluster: Cluster, guests: readonly GuestSetup[]): Promise<Step[]> {
  const [known, sites] = await Promise.all([readGuestFacts(cluster), cluster.sites()]);
  const prospects = prospectsOn(sites, known);
  const found = guests.map((guest) => {
    const { assessment } = prospects.get(guest.id) ?? {};
    const all = assessment && itemsOf(known.cluster, guest, assessment);
    if (!all) throw notKnown(guest);
    return { guest, plan: assessment.plan, items: all.filter((one) => !one.isChosen && !one.isAwaited) };
  });
  const open = found.filter(({ items }) => items.length > 0);
  const steps = open.map(({ guest, items }) => {
    const title = `let ${guest.title} fail over without ${listed(items.map(formatItem))}`;
    return choiceStep(cluster, guest, title, (ids) => [...new Set([...ids, ...items.map(({ id }) => id)])]);
  });
  const plans = open.flatMap(({ plan }) => plan ?? []);
  return [...steps, ...(await toldSteps(await cluster.config(), plans))];
}

async function withdrawSteps(cluster: Cluster, guests: readonly GuestSetup[]): Promise<Step[]> {
  const { choices } = (await cluster.state(LEFT_OUT_STATE).read()) ?? NOTHING_LEFT_OUT;
  return guests
    .filter(({ id }) => choices.some(({ guest }) => guest === id))
    .map((guest) => choiceStep(cluster, guest, `count all data of ${guest.title} again`, () => []));
}

export function choiceStep(
  cluster: Cluster,
  guest: GuestSetup,
  title: string,
  change: (ids: readonly string[]) => string[],
): Step {
  const undo = `tailmox replicate --leave-out --remove ${guest.id}`;
  return {
    name: `guest ${guest.id}`,
    title,
    usually: "usually under 1 s",
    async do() {
      await cluster.state(LEFT_OUT_STATE).update({ what: title, undo }, (now = NOTHING_LEFT_OUT) => {
        const marks = marksOf(guest);
        const before = now.choices.find((one) => one.guest === guest.id && haveSameMarks(one.marks, marks));
        const ids = change(before?.ids ?? []);
        const others = now.choices.filter((one) => one.guest !== guest.id);
        return unlessEmpty({
          ...now,
          choices: [...others, ...(ids.length > 0 ? [{ guest: guest.id, marks, ids }] : [])],
        });
      });
      return "recorded";
    },
  };
}

function notKnown({ id }: GuestSetup): UserError {
  return new UserError(
    "E_COPY_GUEST",
    `it is not known what a failover of ${formatGuests([id])} would leave out`,
    {
      likely: "it is a template, or no other node that answers has or can get its data",
      fix: "tailmox replicate says what the guest needs",
    },
  );
}
