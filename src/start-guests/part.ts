import { detail, type Loss } from "../host/plan.ts";
import type { Part, PartStep } from "../parts/part.ts";
import { hasTag } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import {
  isCovered,
  MAY_RUN_TWICE,
  PATCHES_PROXMOX,
  whyNotChosen,
  whyNotCovered,
} from "../quorum/no-quorum/coverage.ts";
import { describeInternetWait } from "../quorum/no-quorum/internet-wait.ts";
import { allowGuests, allowsExactly, whyModuleUnfit } from "../quorum/no-quorum/module.ts";
import {
  hasCurrentStartUnit,
  hasStartUnit,
  installStartUnit,
  removeStartUnit,
} from "../quorum/no-quorum/unit.ts";
import type { Problem } from "../state/problem.ts";
import { readNeeded, START_TAG, START_UNIT, UNFIT_PROBLEM, WAIT_TAG } from "../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM, type StartMode, WAIT_FOR_INTERNET } from "../state/settings/keys.ts";
import { QUORUM_WAIT_MS } from "./boot-order.ts";
import { CHECKED_FILE, readFingerprint, unfitError } from "./fit.ts";
import { readInternetWait } from "./internet.ts";

/** Installs the unit, and keeps the module ready, so that a covered guest can also reboot itself during an outage. */
export const startPart: Part = {
  id: "start-without-quorum",
  title: "starting guests without quorum",
  settings: [START_WITHOUT_QUORUM, WAIT_FOR_INTERNET],
  async plan({ cluster, node, settings }) {
    const { here } = cluster;
    const mode = settings.get(START_WITHOUT_QUORUM) ?? "off";
    const allowing = async (guests: readonly GuestSetup[]) =>
      (await allowsExactly(here, guests)) ? [] : [allow(guests)];
    if (mode === "off") {
      // The same unit makes a node that can have quorum without the other sites wait for internet.
      const waits = (await readInternetWait(here, settings)) !== undefined;
      if (waits && !(await hasCurrentStartUnit(here))) return { steps: [INSTALL] };
      const mustRemove = !waits && settings.texts.has(START_WITHOUT_QUORUM.key) && (await hasStartUnit(here));
      return mustRemove ? { steps: [REMOVE] } : { steps: await allowing([]), isBookkeeping: true };
    }
    if (!(await hasCurrentStartUnit(here))) return { steps: [INSTALL] };
    const fingerprint = await readFingerprint(here);
    const isChecked = fingerprint !== undefined && fingerprint === (await here.text(CHECKED_FILE));
    const unfit = isChecked ? undefined : await whyModuleUnfit(here);
    if (unfit)
      return { steps: await allowing([]), isBookkeeping: true, problems: [unfitProblem(node, unfit)] };
    const guests = await cluster.guests.list(node);
    return {
      steps: [
        ...(await allowing(guests.filter((guest) => isCovered(mode, guest)))),
        ...(isChecked || fingerprint === undefined ? [] : [noteCheck(fingerprint)]),
      ],
      isBookkeeping: true,
      problems: guests.flatMap((guest) => taggedInVain(mode, guest)),
    };
  },
  async preview({ cluster, settings }, before) {
    const mode = settings.get(START_WITHOUT_QUORUM) ?? "off";
    const { key } = WAIT_FOR_INTERNET;
    if (settings.texts.get(key) !== before.texts.get(key)) return [describeInternetWait(settings)];
    const patches = detail(
      PATCHES_PROXMOX,
      "For that, tailmox replaces four of Proxmox's functions in memory.",
    );
    const lines: Loss[] = mode === "off" ? [] : [detail(choice(mode)), patches];
    for (const node of (await cluster.config()).members.keys()) {
      const [guests, needed] = await Promise.all([cluster.guests.list(node), readNeeded(cluster.here, node)]);
      const covered = guests.filter((guest) => isCovered(mode, guest)).map(({ id }) => id);
      if (covered.length > 0) lines.push(detail(`On ${node}, that covers: ${covered.join(", ")}.`));
      for (const guest of guests) {
        const [obstacle] = whyNotCovered(mode, guest);
        if (obstacle && needed.includes(guest.id))
          lines.push(
            `!! ${node} needs ${guest.title} to reach the other nodes, and will not come back from a reboot while ${obstacle.why}.`,
          );
        else if (obstacle && whyNotChosen(mode, guest).length === 0)
          lines.push(`On ${node}, ${guest.title} still waits for quorum, because ${obstacle.why}.`);
      }
    }
    return mode === "off" ? lines : [...lines, describeInternetWait(settings), MAY_RUN_TWICE];
  },
};

function choice(mode: StartMode): string {
  const which = mode === "all" ? `, except those with the tag ${WAIT_TAG}` : ` and the tag ${START_TAG}`;
  return `A node that boots and gets no quorum within ${QUORUM_WAIT_MS / 1_000} s starts its guests that have "Start at boot"${which}.`;
}

function unfitProblem(node: string, reason: string): Problem {
  const { message, likely, fix } = unfitError(node, reason);
  return {
    id: UNFIT_PROBLEM,
    level: "danger",
    members: [node],
    what: message,
    why: likely,
    fix,
  };
}

function taggedInVain(mode: StartMode, guest: GuestSetup): Problem[] {
  const obstacles = hasTag(guest, START_TAG) ? whyNotCovered(mode, guest) : [];
  if (obstacles.length === 0) return [];
  return [
    {
      id: "start-without-quorum-tag",
      level: "advice",
      members: [guest.home],
      guest: guest.id,
      what: `${guest.title} does not start without quorum, despite its tag`,
      why: obstacles.map(({ why }) => why).join(", and "),
      fix: obstacles.map(({ fix }) => fix).join("; "),
    },
  ];
}

const INSTALL: PartStep = { title: `install ${START_UNIT}`, do: installStartUnit };
const REMOVE: PartStep = { title: `remove ${START_UNIT}`, do: removeStartUnit };

function allow(guests: readonly GuestSetup[]): PartStep {
  return {
    title: "update the list of guests that start without quorum",
    do: (here) => allowGuests(here, guests, { keepsOthers: false }),
  };
}

function noteCheck(fingerprint: string): PartStep {
  const title = "record that the installed Proxmox can start guests without quorum";
  return {
    title,
    do: (here) =>
      here.change({ what: title, undo: "nothing" }, (writer) =>
        writer.write(CHECKED_FILE, fingerprint, 0o644),
      ),
  };
}
