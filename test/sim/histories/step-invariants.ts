import type { Finding } from "../../../src/health/finding.ts";
import { isOn } from "../../../src/pve/files/section-file.ts";
import { jobsOf as parseJobs } from "../../../src/pve/replication/jobs.ts";
import { CONFLICTS_STATE } from "../../../src/state/records/conflicts.ts";
import { FAILOVER_UNIT } from "../../../src/state/records/failovers.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { REPLICAS_STATE } from "../../../src/state/records/replicas.ts";
import { TEST_UNIT } from "../../../src/state/records/scheduled-tests.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { parseSettings } from "../../../src/state/settings/settings.ts";
import type { Database } from "../database.ts";
import { allJobsOf } from "../programs/replication.ts";
import { isApplying } from "../programs/settings.ts";
import { isActive } from "../programs/systemd.ts";
import type { Simulator } from "../simulator.ts";
import { keyOf } from "../storages.ts";
import type { SimNode, Volume } from "../world.ts";
import { hasReplicaOf } from "./thin-invariants.ts";
import { runStep } from "./timer.ts";
import { OUTDATED } from "./upkeep.ts";

const FORBIDDEN =
  /corosync\.conf|: (?:pvecm|corosync-|stop-instance|pvesm free|pvesr delete|ha-manager (?:set|migrate|relocate))|systemctl (?:stop|restart|kill) .*(?:corosync|pve-cluster)|(?:qm|pct) (?:stop|shutdown|reboot|destroy|migrate)|zfs (?:destroy|rollback|rec|rename|release)|lv(?:remove|rename) /;
const CLONE = /\b9999995\d\d\b/;

/**
 * What must hold for the step that applies the settings.
 *
 * 1. It never edits corosync.conf, changes votes, stops a guest, or destroys or overwrites a volume. A scheduled test does
 *    so only to its clone, which is gone in the end, and it reports no failure for a guest that would boot.
 * 2. Once the failures have ended it settles: no part fails, no file is outdated, and another run changes nothing.
 * 3. With automatic replication, each guest then has a replica at another site, or a finding says why not.
 * 4. A job that the owner has removed stays removed.
 * 5. A setting has a value that the owner gave it and has not replaced, even if that was on one side of a split.
 * 6. The detected sites are the real ones.
 */
export class StepInvariants {
  /** The guests of which the owner has removed a job, or accepted its loss. They need no replica. */
  readonly unwanted = new Set<string>();
  private changes: string[] = [];
  private readonly planted = new Map<Volume, readonly [SimNode, string]>();
  /** The pairs of nodes between which the owner has removed a job, by guest. */
  private readonly removedJobs = new Map<string, { pair: string; inSplitOn?: string | undefined }[]>();
  private readonly values = new Map<string, Set<string | undefined>>();

  constructor(private readonly sim: Simulator) {
    sim.onChange.push((line, node, process) => {
      const isTest = node.units.get(TEST_UNIT)?.process === process;
      if (!isApplying(node, process) && (!isTest || CLONE.test(line))) return;
      this.changes.push(line);
      if (FORBIDDEN.test(line)) sim.defects.push(new Error(`the step has made a forbidden change: ${line}`));
    });
  }

  /** Somebody else's volume, which has the name that a replica would get. */
  plantVolume(node: SimNode, name: string): void {
    const volume = { data: [FOREIGN], snapshots: [] };
    node.volumes.set(name, volume);
    this.planted.set(volume, [node, name]);
  }

  /** What only a removed node has known or stored is lost with it. */
  forgetNode(node: SimNode, remaining: SimNode): void {
    for (const [key, allowed] of this.values)
      if (settingOn(node, key) !== settingOn(remaining, key)) allowed.add(settingOn(remaining, key));
    for (const [volume, [on]] of this.planted) if (on === node) this.planted.delete(volume);
  }

  /** Call this before the owner removes a job, and the returned function afterwards. */
  watchRemoval(node: SimNode, id: string): () => void {
    const before = pairsOf(node, id);
    return () => {
      // tailmox cannot know of a job that was deleted before the step first ran in the cluster.
      if (node.read(REPLICAS_STATE.path) === undefined) return;
      const inSplitOn = isSplit(node) ? node.db.guests.get(id)?.node : undefined;
      const gone = before
        .filter((pair) => !pairsOf(node, id).includes(pair))
        .map((pair) => ({ pair, inSplitOn }));
      if (gone.length > 0) this.unwanted.add(id);
      this.removedJobs.set(id, [...(this.removedJobs.get(id) ?? []), ...gone]);
    };
  }

  /** A removal that the merge has ignored does not count again when the guest later returns to the node that it had. */
  followMerge(kept: Database): void {
    for (const [id, pairs] of this.removedJobs) {
      const isIgnored = ({ pair, inSplitOn }: (typeof pairs)[number]) =>
        inSplitOn !== undefined &&
        inSplitOn !== kept.guests.get(id)?.node &&
        pairsOf({ db: kept }, id).includes(pair);
      this.removedJobs.set(
        id,
        pairs.filter((one) => !isIgnored(one)),
      );
    }
  }

  /** The owner has accepted a plan that creates a job for this guest. */
  allowJobs(id: string): void {
    this.removedJobs.delete(id);
  }

  /** Call this before the owner changes a setting, and the returned function once that has succeeded. */
  watchSetting(node: SimNode, key: string, value: string | undefined): () => void {
    const before = settingOn(node, key);
    const allowed = (this.values.get(key) ?? new Set([before])).add(value);
    this.values.set(key, allowed);
    return () => void (before === value || allowed.delete(before));
  }

  /** Runs the step on all nodes until it has nothing left to do. */
  async settle(): Promise<void> {
    const { sim } = this;
    for (let round = 1; ; round++) {
      this.changes = [];
      const reports = (
        await Promise.all(sim.nodes.filter((node) => node.isOn).map((node) => runStep(sim, node)))
      ).flat();
      const [change] = this.changes.toReversed();
      const failed = reports.find(({ error }) => error);
      const isBusy = sim.nodes.some(
        (node) =>
          [TEST_UNIT, FAILOVER_UNIT].some((unit) => isActive(node, unit)) ||
          (node.isOn && node.files.has(QUEUE_FILE)),
      );
      if (round === MOST_ROUNDS && failed)
        throw new Error(`the part ${failed.id} keeps failing: ${failed.error?.what}`);
      if (round === MOST_ROUNDS && change) throw new Error(`the step does not settle: ${change}`);
      if (round === MOST_ROUNDS || !(change || failed || isBusy)) return;
      await sim.wait(isBusy ? 20_000 : 4_000);
    }
  }

  /** Throws what is wrong in the end. `diagnose` is slow, so it is called only for a guest that lacks a replica. */
  async check(ids: readonly string[], diagnose: () => Promise<readonly Finding[]>): Promise<void> {
    const members = this.sim.nodes.filter(({ canWrite, isStandalone }) => canWrite && !isStandalone);
    const problem = this.overwritten() ?? members.map((node) => this.problemOn(node)).find(Boolean);
    if (problem) throw new Error(problem);
    const isLacking = (id: string) =>
      !this.unwanted.has(id) && members.some((node) => lacksReplica(node, id));
    // A job that the step has just repaired runs with the next minute.
    if (ids.some(isLacking)) await this.sim.wait(70_000);
    const lacking = ids.filter(isLacking);
    const findings = lacking.length > 0 ? await diagnose() : [];
    // The owner can go back to an /etc/pve in which a failover had disabled the job.
    const isRolledBack = this.sim.logged(/^-- (?:restore config\.db|roll back a root)/).length > 0;
    const silent = lacking.find(
      (id) =>
        !findings.some(
          (one) =>
            (isExplanation(one, this.sim.logged(new RegExp(`^-- mv ${id} `)).length > 0) ||
              (isRolledBack && one.id === "replication-disabled")) &&
            one.what.includes(id),
        ),
    );
    if (silent)
      throw new Error(
        `guest ${silent} has no replica offsite, and doctor does not say so: it finds ${findings.map(({ id }) => id).join(", ")}`,
      );
  }

  /** What has happened without the owner, so that `hardlyCompleted` notices if it never works. */
  outcomes(): { what: string; end: string }[] {
    const ends = (what: string, pattern: RegExp, good: string) =>
      this.sim.log
        .flatMap((line) => pattern.exec(line)?.[1] ?? [])
        .map((end) => ({ what, end: end === good ? "completed" : end }));
    return [
      ...ends("a scheduled test", /^\(journal\) .*guest \d+ (passed|failed|skipped|has given way)/, "passed"),
      ...ends("an automatic sync", /^\(step\) \w+, replication: (queued|FAILED)/, "queued"),
    ];
  }

  private overwritten(): string | undefined {
    for (const [volume, [node, name]] of this.planted)
      if (![...node.volumes.values()].includes(volume) || volume.data[0] !== FOREIGN)
        return `somebody else's volume has been overwritten: ${name} on ${node.name}`;
    return undefined;
  }

  private problemOn(node: SimNode): string | undefined {
    const outdated = [...node.files].find(([, text]) => text.endsWith(OUTDATED));
    if (outdated) return `a file stays outdated: ${outdated[0]} on ${node.name}`;
    const own = [...node.db.guests].flatMap(([id, guest]) => (guest.node === node.name ? id : []));
    const clone = [...own, ...node.volumes.keys(), ...node.running.keys()].find((name) => CLONE.test(name));
    if (clone) return `a scheduled test has left its clone: ${clone} on ${node.name}`;
    const failed = this.sim.log.find((line) => /^\(journal\) guest \d+ failed: /.test(line));
    if (failed) return `a scheduled test has failed: ${failed}`;
    const siteOf = ({ name }: SimNode) => settingOn(node, `site.${name}`);
    const misplaced = node.ring.find(
      (one) => (siteOf(one) === siteOf(node)) !== (one.site.id === node.site.id),
    );
    if (misplaced)
      return `the sites are wrong: ${node.name} is at ${siteOf(node)}, and ${misplaced.name} at ${siteOf(misplaced)}`;
    // If both sides of a split have changed an entry, `doctor` asks the owner.
    const hasConflict = (file: string) => node.read(CONFLICTS_STATE.path)?.includes(file);
    // The merge ignores what one side has done to the jobs of a guest that the other side has failed over.
    const counts = (id: string, inSplitOn?: string) =>
      [undefined, node.db.guests.get(id)?.node].includes(inSplitOn);
    for (const [id, pairs] of this.removedJobs)
      if (
        pairs.some(({ pair, inSplitOn }) => counts(id, inSplitOn) && pairsOf(node, id).includes(pair)) &&
        !hasConflict("replication.cfg")
      )
        return `the removed job of guest ${id} is back`;
    for (const [key, allowed] of this.values)
      if (!allowed.has(settingOn(node, key)) && !hasConflict("tailmox-settings"))
        return `a change of a setting has been lost: ${key} is ${settingOn(node, key)}`;
    return undefined;
  }
}

const FOREIGN = "somebody else's data";
const MOST_ROUNDS = 10;

/** The findings that say that a guest has no usable replica. */
const EXPLANATIONS = ["not-replicated", "protection-lost", "takeover-stalled", "undo-unfinished"];

function isSplit({ ring, db }: SimNode): boolean {
  return ring.length < db.nodeNames.length;
}

export function settingOn({ db }: SimNode, key: string): string | undefined {
  return parseSettings(db.files.get(SETTINGS_STATE.path)).texts.get(key);
}

/** A job reverses when its guest moves, so its two nodes are sorted. */
function pairsOf({ db }: Pick<SimNode, "db">, id: string): string[] {
  const homes = new Map([[id, db.guests.get(id)?.node ?? ""]]);
  return parseJobs({ jobs: allJobsOf(db, id), homes }).map(({ source, target }) =>
    [source, target].sort().join(),
  );
}

/** It goes by where the nodes really are, and not by the sites that tailmox has detected. */
function lacksReplica(node: SimNode, id: string): boolean {
  const guest = node.db.guests.get(id);
  if (settingOn(node, "replicate-auto") !== "on" || guest?.node !== node.name) return false;
  const config = node.read(guest.path) ?? "";
  const disk = /^(?:scsi0|rootfs): (local-\w+:[\w-]+)/m.exec(config)?.[1];
  const hasReplica = (other: SimNode) =>
    other.site.id !== node.site.id &&
    pairsOf(node, id).some((pair) => pair.includes(other.name)) &&
    disk &&
    hasReplicaOf(other, keyOf(other, disk));
  const isPaused = allJobsOf(node.db, id).every((job) => isOn(job, "disable"));
  return !config.includes("scsi0: shared:") && (isPaused || !node.ring.some(hasReplica));
}

/** Only the owner may rename a disk that a failover has left out, and whose name a new disk has taken. */
function isExplanation({ id, what }: Finding, isMovedByHand: boolean): boolean {
  if (id === "guest-cannot-start" && what.includes("has not been replicated")) return isMovedByHand;
  return EXPLANATIONS.includes(id) || (id === "left-out" && what.includes("another disk of that name"));
}
