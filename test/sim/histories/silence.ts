import { PLANNED_ABSENCE_STATE } from "../../../src/state/records/planned-absence.ts";
import { Routine } from "../days.ts";
import { backUp, backupsOf } from "../programs/backups.ts";
import { allJobsOf } from "../programs/replication.ts";
import type { SimNode } from "../world.ts";
import { hasDisks } from "./invariants.ts";
import type { Played } from "./play.ts";
import type { Setup } from "./setup.ts";

/**
 * Silence means protected. The owner walks away from whatever a history has left, and only reads the messages.
 *
 * 1. A guest that has been worse protected than promised for a day has been named in a message. A replication job is
 *    that promise, and the disks decide whether it was kept. While it has a current replica at another site, it is
 *    enough to name the node of a further replica that is off.
 * 2. Once the cluster is healthy again, no alert stays open, and one node sends the weekly report and nothing else.
 */
export class Silence {
  private readonly routine: Routine;

  constructor(private readonly setup: Setup) {
    this.routine = new Routine(setup.sim, PERIOD_MINUTES);
  }

  /** Lets a day pass while the failures last. */
  async assertNamed({ outcomes }: Played): Promise<void> {
    const { sim, ids } = this.setup;
    const writes = new Map(ids.map((id) => [id, sim.write(id)]));
    const before = ids.filter((id) => this.targetsOf(id).length > 0);
    await this.routine.passDays(1);
    // Only a heartbeat helps if no node is left.
    if (!sim.nodes.some(isMember)) return;
    const told = this.routine.monitors.sent.map(({ title, text }) => `${title}\n${text}`).join("\n");
    for (const id of before) {
      const shortfall = this.shortfallOf(id, writes.get(id) ?? [], told);
      if (shortfall === undefined) continue;
      if (!new RegExp(`(?<![\\w.-])${id}(?![\\w-]|\\.\\d| %)`).test(told))
        throw new Error(`no message names guest ${id}, although ${shortfall}:\n${told}`);
      outcomes.push({ what: NAMED, end: "completed" });
    }
  }

  /** `isHealthy` is asked after the jobs have had time to catch up. */
  async assertQuiet({ outcomes }: Played, isHealthy: () => Promise<boolean>): Promise<void> {
    const { sim } = this.setup;
    const { monitors } = this.routine;
    await this.routine.passDays(0.5, () => this.backUpAgain());
    if (!sim.nodes.some(isMember) || !(await isHealthy())) return;
    const known = monitors.sent.length;
    await this.routine.passDays(9, () => this.backUpAgain(), 2 * PERIOD_MINUTES);
    const sent = monitors.sent.slice(known);
    const other = sent.find(({ kind }) => kind !== "weekly");
    if (other) throw new Error(`a healthy cluster has sent a message:\n${other.title}\n${other.text}`);
    const members = sim.nodes.filter(isMember);
    const [open] = members.flatMap((node) => monitors.messengerOn(node).open);
    if (open) throw new Error(`a healthy cluster has an open alert: ${open.what}`);
    const [first, second] = sent;
    if (!first) throw new Error("a healthy cluster has sent no weekly report");
    // A host that has left may be a cluster of its own.
    if (
      second &&
      new Set(members.map(({ ring }) => ring[0])).size === 1 &&
      second.atMs - first.atMs < 6 * DAY_MS
    )
      throw new Error(`the weekly report has come twice: from ${first.node} and ${second.node}`);
    outcomes.push({ what: QUIET, end: "completed" });
  }

  /** The owner's own backups go on, because a cluster in which they have ended is not healthy. */
  private backUpAgain(): void {
    const { sim, ids } = this.setup;
    for (const id of ids) {
      const owner = this.ownerOf(id);
      if (backupsOf(sim, id).length > 0 && owner?.isOn && hasDisks(owner, id)) backUp(sim, id, owner);
    }
  }

  private ownerOf(id: string): SimNode | undefined {
    const members = this.setup.sim.nodes.filter(isMember);
    const view =
      members.find(({ running }) => running.has(id)) ??
      members.find(({ canWrite }) => canWrite) ??
      members[0];
    return this.setup.sim.nodes.find(({ name }) => name === view?.db.guests.get(id)?.node);
  }

  private targetsOf(id: string): SimNode[] {
    const owner = this.ownerOf(id);
    const jobs = (owner ? allJobsOf(owner.db, id) : []).map(({ settings }) => new Map(settings));
    // After a move, a job that has yet to run still names the guest's new node.
    const names = jobs
      .filter((job) => !job.has("remove_job"))
      .map((job) => job.get(job.get("target") === owner?.name ? "source" : "target"));
    return this.setup.sim.nodes.filter(({ name }) => names.includes(name));
  }

  private shortfallOf(id: string, writes: readonly string[], told: string): string | undefined {
    const { sim } = this.setup;
    const owner = this.ownerOf(id);
    const absences = sim.nodes.filter(isMember).map((node) => node.db.files.get(PLANNED_ABSENCE_STATE.path));
    const isAway = ({ name }: SimNode) => absences.some((text) => text?.includes(`"${name}"`));
    const targets = this.targetsOf(id).filter((node) => !isAway(node));
    if (!owner || isAway(owner) || targets.length === 0) return undefined;
    if (!owner.isOn) return `its node ${owner.name} is off`;
    const [first] = writes.filter((write) => write.endsWith(owner.name));
    const has = ({ name }: SimNode) => sim.whereIs(first).some((place) => place.startsWith(`${name}:`));
    const isCurrent = (node: SimNode) => first === undefined || !has(owner) || has(node);
    const isSafeOffsite = targets.some(
      (node) => node.isOn && node.site.id !== owner.site.id && isCurrent(node),
    );
    const lacking = targets.find((node) =>
      node.isOn ? !isCurrent(node) : !(isSafeOffsite && told.includes(`${node.name} is unreachable`)),
    );
    return lacking && `${lacking.name} ${lacking.isOn ? "lacks its data of a day ago" : "is off"}`;
  }
}

const PERIOD_MINUTES = 360;
const DAY_MS = 86_400_000;

/** The outcomes that show how often each rule has applied. */
export const NAMED = "a guest without protection was named";
export const QUIET = "a healthy cluster was quiet";

function isMember({ isOn, isStandalone }: SimNode): boolean {
  return isOn && !isStandalone;
}
