import { homeOf, reach, readClusterFiles } from "../copies/facts.ts";
import { guestWords } from "../format.ts";
import type { ClusterFacts } from "../health/facts.ts";
import { offOnPurpose } from "../health/votes.ts";
import type { Host } from "../host/host.ts";
import { underJoinLock } from "../proxmox/join-lock.ts";
import { applySteps, type Step } from "../steps/step.ts";
import { agreed } from "../ui.ts";
import { VERSION } from "../version.ts";
import { findShelter, readRunning } from "./guests.ts";
import { assertVotes, quorumRisk, SETTLE_MS, type UpgradeUi, untilWell } from "./health.ts";
import { type HostEnd, updateHost } from "./one-host.ts";
import { anotherRun, noteTurn, readTurn, type Turn } from "./record.ts";
import { isKernel, readUpdates, type Update, type Updates } from "./updates.ts";

interface UpgradeOptions {
  /** As it was typed, without "tailmox". */
  readonly command: string;
  /** Guests that are not to be shut down for a reboot. */
  readonly move: readonly string[];
  readonly acceptsNoQuorum: boolean;
  readonly waitMs: number;
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox upgrade --json`. */
export interface UpgradeResult {
  /** "rebooting": this host, which comes last. The same command afterwards starts its guests, and ends the upgrade. */
  readonly outcome: "upgraded" | "rebooting" | "nothing to do" | "dry run";
  /** In their order. */
  readonly hosts: readonly {
    readonly name: string;
    readonly outcome: HostEnd | "planned";
    readonly packages: readonly Update[];
  }[];
  /** Members that are off on purpose, and were left out. */
  readonly away: readonly string[];
}

interface Due extends Updates {
  readonly name: string;
  /** What becomes of its guests in a reboot. */
  readonly guests: string;
  readonly moving: readonly string[];
}

/** Updates all members, one after the other, this one last. Run again, on any member, it goes on where it stopped. */
export async function upgradeCluster(
  here: Host,
  options: UpgradeOptions,
  ui: UpgradeUi,
): Promise<UpgradeResult> {
  const hosts: UpgradeResult["hosts"][number][] = [];
  const end = (outcome: UpgradeResult["outcome"], away: readonly string[] = []) => ({ outcome, hosts, away });
  const take = async (turn: Turn, packages: readonly Update[], doing: (words: string) => void) => {
    const mayCostQuorum = turn.mayCostQuorum || options.acceptsNoQuorum;
    const outcome = await updateHost({ here, ui, waitMs: options.waitMs, doing }, { ...turn, mayCostQuorum });
    hosts.push({ name: turn.node, outcome, packages });
    if (outcome === "rebooting") return "reboots in 10 s";
    await untilWell(here, ui, { waitMs: SETTLE_MS, code: "E_UPGRADE" }, doing);
    return outcome === "rebooted" ? "updated, rebooted, and back with its guests" : "updated; no reboot";
  };
  const isRebooting = () => hosts.at(-1)?.outcome === "rebooting";

  const files = await readClusterFiles(here);
  for (const id of options.move) homeOf(files, id);
  const open = await readTurn(here);
  // One that was removed since has no turn any more.
  if (open && files.members.has(open.node)) {
    const steps = [hostStep(open.node, resumeWords(open), (doing) => take(open, [], doing))];
    const plan = { command: options.command, title: "Plan: go on with the last upgrade", steps, losses: [] };
    if (!(await agreed(plan, options, ui))) return end("dry run");
    await applySteps(here, steps, ui.progress);
    if (isRebooting()) return end("rebooting");
  }

  const phase = ui.progress.phase("Cluster", "looking at all members");
  const facts = await untilWell(here, ui, { waitMs: 0, code: "E_UPGRADE_REFUSED" }, () => undefined);
  const away = offOnPurpose(facts).map(({ name }) => name);
  phase.ok(
    `"${facts.name}" is well${away.map((name) => `; ${name} is off on purpose, and is left out`).join("")}`,
  );
  const due = await findDue(here, facts, away, options, ui);
  if (due.length === 0) return end(hosts.length > 0 ? "upgraded" : "nothing to do", away);

  const steps = due.map((one) => ({
    ...hostStep(one.name, dueWords(one), async (doing) => {
      const mayCostQuorum = options.acceptsNoQuorum || quorumRisk(facts, one.name) !== undefined;
      return take(await beginTurn(here, one, mayCostQuorum, ui, doing), one.packages, doing);
    }),
    why: one.reboots ? `then a reboot${one.guests}` : `a reboot only if a package asks for it${one.guests}`,
  }));
  const risks = due.flatMap(({ name }) => quorumRisk(facts, name) ?? []);
  const plan = {
    command: options.command,
    title: `Plan: update "${facts.name}", one host after the other`,
    steps,
    losses: [
      "Each host is back with its guests and their copies before the next one begins. Updates cannot be taken back.",
      ...(due.some(({ name }) => name === here.name)
        ? [`If ${here.name} reboots, that ends this run: run it again afterwards, and it starts the guests.`]
        : []),
      ...(options.acceptsNoQuorum ? risks.map(({ message }) => `!! ${message}.`) : []),
    ],
    risks: options.acceptsNoQuorum ? [] : risks,
  };
  if (!(await agreed(plan, options, ui))) {
    hosts.push(...due.map(({ name, packages }) => ({ name, outcome: "planned" as const, packages })));
    return end("dry run", away);
  }
  await applySteps(here, steps, ui.progress);
  return end(isRebooting() ? "rebooting" : "upgraded", away);
}

function hostStep(
  name: string,
  words: string,
  work: (doing: (words: string) => void) => Promise<string>,
): Step {
  return {
    name,
    title: `${name}: ${words}`,
    usually: "usually 2-10 min",
    check: async () => false,
    do: (_, doing) => work(doing),
  };
}

async function findDue(
  here: Host,
  facts: ClusterFacts,
  away: readonly string[],
  { move }: UpgradeOptions,
  { progress }: UpgradeUi,
): Promise<Due[]> {
  const phase = progress.phase("Updates", "asking apt on all members");
  const files = await readClusterFiles(here);
  const members = facts.members
    .filter(({ name }) => !away.includes(name))
    .toSorted((a, b) => Number(a.here) - Number(b.here));
  const all = members.map(async ({ name }): Promise<Due[]> => {
    const host = await reach(files, name);
    const updates = await readUpdates(host);
    if (updates.packages.length === 0 && updates.oldTailmox === undefined && !updates.reboots) return [];
    const running = (await readRunning(here, host)).map(({ id }) => id);
    const moving = running.filter((id) => move.includes(id));
    const staying = running.filter((id) => !moving.includes(id));
    const moves = await Promise.all(moving.map((id) => findShelter(here, id)));
    const guests = [
      ...moves.map(
        ({ guest, target, way }) =>
          `; guest ${guest.id} moves to ${target.name} and back, ${way === "live" ? "live" : "by a restart"}`,
      ),
      ...(staying.length > 0 ? [`; shut down for it, and started again: ${guestWords(staying)}`] : []),
    ];
    return [{ ...updates, name, moving, guests: guests.join("") }];
  });
  const due = (await Promise.all(all)).flat();
  phase.ok(due.length === 0 ? "none" : `for ${due.map(({ name }) => name).join(", ")}`);
  return due;
}

/** By name what an administrator wants to know of: the rest is in --json. */
export function dueWords({ packages, oldTailmox }: Updates): string {
  const named = packages.filter(({ name, to }) => to !== null && NAMED.includes(name));
  const removed = packages.filter(({ to }) => to === null).map(({ name }) => name);
  const parts = [
    ...(packages.length > 0 ? [`${packages.length} ${packages.length === 1 ? "package" : "packages"}`] : []),
    ...named.map(({ name, from, to }) => `${name} ${from === null ? "" : `${from} to `}${to}`),
    ...(packages.some(isKernel) ? ["a new kernel"] : []),
    ...(removed.length > 0 ? [`removes ${removed.join(", ")}`] : []),
    ...(oldTailmox === undefined ? [] : [`tailmox ${oldTailmox} to ${VERSION}`]),
  ];
  return parts.join("; ") || "it still runs without what was installed earlier";
}

const NAMED = ["pve-manager", "corosync", "tailscale", "tailmox"];

function resumeWords({ reboot, moving }: Turn): string {
  if (reboot) {
    const guests = [...reboot.running, ...moving];
    const back = `, and bring back ${guestWords(guests)}, unless stopped since`;
    return `see it through its reboot${guests.length === 0 ? "" : back}`;
  }
  const moved = moving.length === 0 ? "" : `, with ${guestWords(moving)} moved away`;
  return `finish its updates, and reboot it if need be${moved}`;
}

/**
 * Notes that it is this member's turn, unless the cluster has changed for the worse since the plan, or another run has a
 * member down: two at once could cost the quorum.
 */
async function beginTurn(
  here: Host,
  { name, moving }: Due,
  mayCostQuorum: boolean,
  ui: UpgradeUi,
  doing: (words: string) => void,
): Promise<Turn> {
  const facts = await untilWell(here, ui, { waitMs: SETTLE_MS, code: "E_UPGRADE" }, doing);
  assertVotes(facts, { node: name, mayCostQuorum });
  const files = await readClusterFiles(here);
  const first = facts.members.find(({ silent }) => silent === undefined)?.name ?? here.name;
  const holder = {
    name: here.name,
    address: files.members.get(here.name) ?? "",
    work: "is updating the members",
  };
  return underJoinLock(await reach(files, first), holder, { waitMs: SETTLE_MS, doing }, async () => {
    const other = await readTurn(here);
    if (other && files.members.has(other.node)) throw anotherRun(other);
    const turn = { node: name, moving: [...moving], mayCostQuorum };
    await noteTurn(here, turn);
    return turn;
  });
}
