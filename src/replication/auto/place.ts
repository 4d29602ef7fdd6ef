/** Chooses a target for each guest that needs one. It lists each node's datasets once, however many guests there are. */

import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { hasNoReplicaTag, predecessorOf } from "../../cluster/replicas/remembered.ts";
import { isSameSite, siteOf } from "../../cluster/sites/sites.ts";
import {
  assertSourceRoom,
  RoomError,
  snapshotNeeds,
  sourceIsFull,
  wouldGetFull,
} from "../../cluster/storages/space.ts";
import { UserError } from "../../errors.ts";
import { failsOverUnasked } from "../../placement/selection.ts";
import { ignoresFreezeOption } from "../../pve/guests/agent.ts";
import { isSet } from "../../pve/guests/config.ts";
import { byBootOrder } from "../../pve/guests/guest.ts";
import { datasetsIn } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { findJob, isSameReplica, kindOfJob } from "../../pve/replication/jobs.ts";
import { leftOutDisks, planReplica } from "../../replica-plan/plan.ts";
import { describeObstacles, MAY_HANG } from "../../replica-plan/wording.ts";
import { PLANNED_ABSENCE_FILE, parsePlannedAbsence } from "../../state/records/planned-absence.ts";
import type { ReplicaRecord } from "../../state/records/replicas.ts";
import {
  REPLICATE_RATE,
  REPLICATE_SCHEDULE,
  REPLICATE_THIN,
  REPLICATE_WINDOW,
} from "../../state/settings/keys.ts";
import type { Settings } from "../../state/settings/settings.ts";
import { driver } from "../../storage/disks.ts";
import { propertiesOf } from "../../storage/properties.ts";
import type { ReplicaFacts, ReplicaReader } from "../../storage/replicas.ts";
import { replicatedGuest } from "../../storage/replicated-guest.ts";
import type { Usages } from "../../storage-tools/pool.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { expectedMbit, type PlannedSync, planSync, type SyncSettings, withSettingsOf } from "../plan.ts";
import { type ClusterView, isRestorable, type Survey, type Surveyed } from "./survey.ts";
import { type ReplicaPurpose, Target } from "./target.ts";
import { notOptedIn } from "./thin.ts";

export interface Placement {
  /** Templates come before their clones. */
  readonly planned: readonly PlannedSync[];
  /** By VMID, why each node that was considered cannot take the guest. */
  readonly refused: ReadonlyMap<string, readonly UserError[]>;
}

/** The placements of several sources share `targets`, so that each counts what the others have planned. */
export async function placeReplicas(
  cluster: Cluster,
  view: ClusterView,
  survey: Survey,
  targets = new Map<string, Target>(),
): Promise<Placement> {
  const wanted = survey.guests.filter(isWanted);
  const facts = wanted.length > 1 && (await readClusterFacts(cluster.here));
  const first = ({ guest, missed }: Surveyed) =>
    2 * Math.sign(missed.length) + Number(facts && failsOverUnasked(facts, guest));
  const placer = new Placer(cluster, view, survey, targets);
  // If there is not room for all, those that were protected come first, and then those that a failover starts.
  for (const one of wanted.sort((a, b) => first(b) - first(a) || byBootOrder(a.guest, b.guest)))
    await placer.place(one);
  return placer;
}

export function isWanted({ needsOffsite, replacements, isQueued }: Surveyed): boolean {
  return !isQueued && (needsOffsite || replacements.length > 0);
}

interface Option {
  readonly target: Target;
  /** The guest's sync, after those of its templates. */
  readonly syncs: readonly (PlannedSync & Pick<Surveyed, "guest" | "busy">)[];
  readonly freeBytes: number;
  /** It is also true if there is no other node to choose. */
  readonly starts: boolean;
}

function byPreference(a: Option, b: Option): number {
  const lacking = ({ syncs }: Option) => syncs.flatMap(({ facts }) => leftOutDisks(facts.guest.plan)).length;
  return lacking(a) - lacking(b) || a.syncs.length - b.syncs.length || b.freeBytes - a.freeBytes;
}

class Placer implements Placement {
  readonly planned: PlannedSync[] = [];
  readonly refused = new Map<string, readonly UserError[]>();
  private readonly readReplica: ReplicaReader;
  private readonly rates = new Map<string, Promise<number>>();
  private readonly online = new Map<string, Promise<boolean>>();
  private away: Promise<string | undefined> | undefined;

  constructor(
    private readonly cluster: Cluster,
    private readonly view: ClusterView,
    private readonly survey: Survey,
    private readonly targets: Map<string, Target>,
  ) {
    const volumes = survey.guests
      .filter((one) => isWanted(one) || one.isQueued || isSet(one.guest, "template"))
      .filter((one) => this.isAgreed(one))
      .flatMap(({ guest }) => datasetsIn(view.config, guest));
    this.readReplica = driver.replicaReader(cluster, survey.source, volumes);
  }

  async place(one: Surveyed): Promise<void> {
    if (this.isPlanned(one.guest.id)) return;
    const errors: UserError[] = [];
    const options: Option[] = [];
    const groups = await this.candidatesOf(one);
    for (const names of groups) {
      const group: Option[] = [];
      for (const name of names) {
        try {
          group.push(await this.tryOn(one, name, groups.flat().length > 1));
        } catch (error) {
          if (!(error instanceof UserError)) throw error;
          // It is what an earlier sync with this VMID has sent, and is about to delete.
          if (error.code === "E_COPY_IN_THE_WAY" && (await this.targets.get(name)?.hasSyncOf(one.guest.id)))
            return;
          errors.push(error);
        }
      }
      options.push(...group.sort(byPreference));
      if (group.some(({ starts }) => starts)) break;
    }
    // A replica on a node that cannot start the guest as it is still keeps its data, and `doctor` says what to change.
    const best = options.find(({ starts }) => starts) ?? options[0];
    if (!best) this.refused.set(one.guest.id, errors.length > 0 ? errors : [noOtherSite(this.view, one)]);
    // A busy guest is checked all the same, so that a nightly backup does not end its finding and raise it again.
    if (!best || best.syncs.some(({ busy }) => busy !== undefined)) return;
    for (const { facts } of best.syncs) best.target.add(facts);
    this.planned.push(...best.syncs);
  }

  private isAgreed({ guest, record }: Surveyed): boolean {
    if (!guest.pools.some(isThin) || this.view.settings.get(REPLICATE_THIN)) return true;
    return record.lost.some((job) => job.isThin && isRestorable(job));
  }

  private isPlanned(guest: string): boolean {
    return this.planned.some(({ sync }) => sync.guest === guest);
  }

  /** The groups of nodes to try, best first. A replica on a node that is often off would often be outdated. */
  private async candidatesOf({ guest, record, replacements, needsOffsite }: Surveyed): Promise<string[][]> {
    const { config, settings } = this.view;
    this.away ??= config.here.text(PLANNED_ABSENCE_FILE);
    const marked = parsePlannedAbsence((await this.away) ?? "");
    const isAway = (name: string) => marked.some(({ link0 }) => link0 === config.members.get(name));
    const offsite = [...config.members.keys()].filter(
      (name) =>
        needsOffsite && !replacements.includes(name) && isSameSite(settings, guest.home, name) === false,
    );
    return [replacements, offsite.filter((name) => !isAway(name)), offsite.filter(isAway)].map((names) =>
      names.filter((name) => !isDeclined({ record }, name)),
    );
  }

  private async tryOn(one: Surveyed, name: string, hasChoice: boolean): Promise<Option> {
    const target = cached(this.targets, name, () => new Target(this.cluster, this.view, name));
    const own = await this.syncOf(one, name);
    const syncs = [own];
    for (const id of new Set(own.facts.missingTemplates())) {
      const coming = [...this.survey.queue, ...this.planned.map(({ sync }) => sync)];
      if (coming.some((sync) => !sync.cancelled && isSameReplica(sync, { guest: id, target: name })))
        continue;
      const template = this.survey.guests.find(({ guest }) => guest.id === id);
      if (!template || hasNoReplicaTag(template.guest) || isDeclined(template, name))
        throw noTemplate(id, name);
      syncs.unshift(await this.syncOf(template, name));
    }
    const all = syncs.map(({ facts }) => facts);
    const purpose = one.missed.length > 0 ? "replica" : "automatic replica";
    this.assertSourceRoom(all, own.facts.onSource, purpose);
    const freeBytes = await target.assertRoom(all, purpose);
    // The owner chose the node that this one replaces, and `doctor` reports it if the guest cannot start there.
    const starts =
      !hasChoice || one.replacements.includes(name) || (await target.starts(one.guest, own.facts));
    return { target, syncs, freeBytes, starts };
  }

  /** Counts the snapshots that the queued and planned syncs have yet to take, too. Throws E_COPY_ROOM. */
  private assertSourceRoom(all: readonly ReplicaFacts[], onSource: Usages, purpose: ReplicaPurpose): void {
    const { source, queue } = this.survey;
    const coming = [...queue, ...this.planned.map(({ sync }) => sync)].filter(({ cancelled }) => !cancelled);
    const names = [...new Set(coming.flatMap(({ datasets }) => datasets))];
    const others = snapshotNeeds(
      onSource,
      names.map((dataset) => ({ dataset })),
    );
    const own = snapshotNeeds(
      onSource,
      all.flatMap(({ disks }) => disks),
    );
    assertSourceRoom(source.name, onSource, own, others, purpose);
  }

  /** The checks that need no other node come first. */
  private async syncOf(one: Surveyed, name: string): Promise<Option["syncs"][number]> {
    const { config } = this.view;
    const { source } = this.survey;
    // The job that a replacement continues may have been created without the system disk.
    const obstacles =
      !one.replacements.includes(name) && describeObstacles(planReplica(one.guest, config, name));
    if (obstacles)
      throw new UserError("E_COPY_STORAGE", obstacles.why, {
        likely: "that disk has to be in the replica",
        fix: obstacles.fix,
      });
    const guest = replicatedGuest(one.guest, config, name);
    if (!this.isAgreed(one)) throw notOptedIn();
    // A guest whose job ended with its node has been replicated before, with the owner's knowledge.
    const isNew = !one.record.lost.some(isRestorable);
    if (isNew && guest.plan.mayHang) throw mayHang(name);
    if (
      isNew &&
      propertiesOf(guest.plan.kind).hasProxmoxJobs &&
      (await ignoresFreezeOption(source, one.guest))
    )
      throw wouldBeFrozen(name);
    if (!(await cached(this.online, name, () => this.cluster.isOnline(name)))) throw offline(name);
    const job = findJob(config, { guest: guest.id, target: name });
    if (job) throw unfinishedJob(job.id, source.name);
    const request = { ...settingsFor(this.view.settings, one.record, name), isAutomatic: true };
    const mbit = await cached(this.rates, `${name} ${request.limitMbit}`, () =>
      unattendedMbit(source, request),
    );
    const facts = await this.readReplica(guest, name);
    const { sync } = await planSync(facts, request, mbit).catch((error: unknown) => {
      if (!(error instanceof RoomError) || error.place.isOfList) throw error;
      const { node, pool } = error.place;
      throw node === source.name && !isThin(pool)
        ? sourceIsFull(node, snapshotNeeds(facts.onSource, facts.disks))
        : wouldGetFull(node, pool, error.likely);
    });
    return { facts, sync, guest: one.guest, busy: one.busy };
  }
}

function cached<T>(cache: Map<string, T>, key: string, make: () => T): T {
  const value = cache.get(key) ?? make();
  cache.set(key, value);
  return value;
}

function isDeclined({ record }: Pick<Surveyed, "record">, node: string): boolean {
  return record.lost.some((job) => job.target === node && !isRestorable(job));
}

/** A job that returns keeps its own settings. */
export function settingsFor(settings: Settings, record: ReplicaRecord, target: string): SyncSettings {
  return withSettingsOf(predecessorOf(record.lost, target, settings), {
    target,
    schedule: settings.get(REPLICATE_SCHEDULE),
    limitMbit: settings.get(REPLICATE_RATE),
    window: settings.get(REPLICATE_WINDOW),
  });
}

/** Like `expectedMbit`, but its advice names the setting instead of the flag. */
function unattendedMbit(source: PveNode, request: SyncSettings): Promise<number> {
  return expectedMbit(source, request).catch((error: unknown) => {
    if (!(error instanceof UserError) || error.code !== "E_BANDWIDTH_UNKNOWN") throw error;
    throw new UserError(error.code, error.message, { likely: error.likely, fix: RATE_ADVICE });
  });
}

export const RATE_ADVICE =
  "run tailmox bandwidth measure, then tailmox bandwidth apply. Or set a limit well below the link's speed, " +
  `such as: tailmox config set ${REPLICATE_RATE.key} 20mbit`;

function noOtherSite({ config, settings }: ClusterView, { guest: { home } }: Surveyed): UserError {
  const unknown = [home, ...config.members.keys()].find((name) => siteOf(settings, name) === undefined);
  const what = unknown ? `the site of ${unknown} is not known` : "no node at another site is available";
  return new UserError("E_NO_SUCH_NODE", what, {
    likely: "automatic replication chooses only a node that is known to be at another site",
    fix: unknown
      ? `name it: tailmox config set site.${unknown} NAME`
      : "run tailmox up on a host at another site, or correct the sites: tailmox config set site.NODE NAME",
  });
}

function offline(node: string): UserError {
  return new UserError("E_MEMBER_UNREACHED", `${node} is offline`, {
    likely: "an initial sync needs both nodes",
    fix: `bring ${node} back online`,
  });
}

function unfinishedJob(job: string, node: string): UserError {
  return new UserError("E_COPY_IN_THE_WAY", `replication job ${job} has not finished its work`, {
    likely: "the job is still being removed, or has not completed its first run",
    fix: kindOfJob(job) === "zfs" ? `on ${node}: pvesr status` : "tailmox replicate shows its state",
  });
}

/** The owner is meant to decide, so this is no reason for an alert. */
export class HarmfulFreeze extends UserError {}

function mayHang(node: string): UserError {
  return new HarmfulFreeze("E_COPY_GUEST", MAY_HANG, {
    likely: "Proxmox warns that freezing a container with a FUSE mount can deadlock",
    fix: `if it mounts nothing with FUSE, or if you accept that risk: tailmox replicate VMID ${node}`,
  });
}

function wouldBeFrozen(node: string): UserError {
  return new HarmfulFreeze(
    "E_COPY_GUEST",
    "each replication run would freeze it, although you have turned that off",
    {
      likely:
        "before Proxmox VE 9.2, the agent's option freeze-fs-on-backup does not apply to replication on ZFS",
      fix: `update its node to Proxmox VE 9.2, or if you accept the freezes: tailmox replicate VMID ${node}`,
    },
  );
}

function noTemplate(template: string, node: string): UserError {
  return new UserError("E_COPY_GUEST", `template ${template} has no replica on ${node}`, {
    likely: "a linked clone needs its template, which is excluded from replication or is on another node",
    fix: `tailmox replicate ${template} ${node}`,
  });
}
