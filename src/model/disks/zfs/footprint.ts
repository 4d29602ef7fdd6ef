/** Says for each dataset and snapshot of ours what it is, and how the owner frees it. */

import { basename, dirname } from "node:path/posix";
import { quote } from "../../../host/ssh.ts";
import { unix } from "../../../host/unix-text.ts";
import { readAttachedDatasets } from "../../../pve/guests/attached.ts";
import { configPath, readSetup } from "../../../pve/guests/guest.ts";
import { datasetsIn, otherPoolsOf } from "../../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { findJob, jobsOf } from "../../../pve/replication/jobs.ts";
import {
  guestOfDisk,
  isFileSystem,
  parseVolume,
  SAVED_PREFIX,
  TEST_INFIX,
  vmidIn,
} from "../../../storage/volume-names.ts";
import { isUnchangedReplica } from "../../../storage/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../../storage/zfs/datasets.ts";
import {
  HOLD_TAG,
  initialSyncPrefix,
  isBarrier,
  parseJobSnapshot,
  pointName,
  runTime,
} from "../../../storage/zfs/names.ts";
import type { Cluster } from "../../cluster.ts";
import { readFailovers } from "../../records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  isOpen,
  isWholeDisk,
  nameOf,
  oldDisksOf,
  waitsForSpace,
} from "../../records/failovers.ts";
import { type HeldGuest, readHolds } from "../../records/holds.ts";
import { COMPARE_UNIT, REPLICATED_FILE } from "../../records/protection.ts";
import { RESTORES_STATE, type RestoreRecord } from "../../records/restores.ts";
import { type DataSwitch, readOpenSwitches, undoCommand } from "../../records/switches.ts";
import { FOOTPRINT_KINDS, type FootprintAdvice, type FootprintItem } from "../footprint.ts";
import { isHeldBarrier } from "./volumes.ts";

export async function footprint(cluster: Cluster, node: PveNode): Promise<FootprintItem[]> {
  const facts = await readFootprintFacts(cluster, node);
  const parts = facts.volumes.flatMap((volume) => {
    const whole = adviceForVolume(facts, volume);
    const isSaved = whole?.kind === "saved";
    const snapshots = (isSaved ? [] : volume.snapshots).flatMap((one) => {
      const name = `${volume.name}@${one.name}`;
      const advice = adviceForSnapshot(facts, volume, one);
      return advice ? { advice, name, bytes: one.used ?? 0, isHeld: one.isHeld } : [];
    });
    const isHeld = isSaved && volume.snapshots.some((one) => one.isHeld);
    return whole
      ? [{ advice: whole, name: volume.name, bytes: volume.used, isHeld }, ...snapshots]
      : snapshots;
  });
  const items = new Map<string, FootprintItem>();
  for (const { advice, name, bytes, isHeld } of parts) {
    const key = JSON.stringify(advice);
    const sum = items.get(key) ?? { names: [], bytes: 0, isHeld: false };
    items.set(key, {
      ...advice,
      names: [...sum.names, name],
      bytes: sum.bytes + bytes,
      isHeld: sum.isHeld || isHeld,
    });
  }
  return [...items.values()].sort(
    (a, b) => FOOTPRINT_KINDS.indexOf(a.kind) - FOOTPRINT_KINDS.indexOf(b.kind) || b.bytes - a.bytes,
  );
}

function advice(
  kind: FootprintAdvice["kind"],
  what: string,
  effect: string,
  command: string,
): FootprintAdvice {
  return { kind, what, effect, command };
}

const COMPARE = `systemctl restart ${COMPARE_UNIT}`;

function adviceForVolume(facts: FootprintFacts, volume: Volume): FootprintAdvice | undefined {
  const { name, guest, role } = volume;
  const use = parseVolume(name)?.kind;
  if (use === "mounted")
    return advice(
      "mount",
      `the mounted restore points of guest ${guest}`,
      "unmount them",
      `tailmox restore ${guest} --unmount`,
    );
  if (use === "saved" || use === "restoring") return adviceForSaved(facts, volume);
  const restore = facts.restores.find((one) => one.vmid === guest && one.guest !== guest);
  if (restore) {
    const what = `the backup of guest ${restore.guest} that is being unpacked`;
    const command = `tailmox failover ${restore.from}${restore.isTest ? " --test" : ""}`;
    return advice("unfinished", what, "finish or delete it, if its command was interrupted", command);
  }
  if (role === "second guest" || (use === "disk" && basename(name).includes(TEST_INFIX))) {
    const what = `guest ${guest}, the clone from ${role ? "a restore point" : "a test failover"}`;
    if (facts.config.homes.get(guest) !== facts.node) return destroy("clone", what, volume);
    const tool = isFileSystem(name) ? "pct" : "qm";
    return advice("clone", what, "delete it permanently", `${tool} stop ${guest}; ${tool} destroy ${guest}`);
  }
  // Until it has been compared, it may have the guest's last changes.
  const isCompared =
    !volume.snapshots.some(isHeldBarrier) &&
    !facts.failovers.some((one) => one.guest === guest && one.fromNode === facts.node && isOpen(one));
  if (!role || !isCompared) return undefined;
  if (role === "orphan")
    return destroy(
      "former-replica",
      `an old disk of guest ${guest}, whose data may exist nowhere else`,
      volume,
    );
  if (role === "partial replica") return cancelSync(guest, facts.node);
  const kind = role === "replica" ? role : "former-replica";
  const effect = `delete it, so that the guest cannot fail over to ${facts.node}`;
  return advice(
    kind,
    `the ${role} of guest ${guest}`,
    effect,
    `tailmox replicate ${guest} ${facts.node} --remove`,
  );
}

function adviceForSaved({ switches, failovers }: FootprintFacts, volume: Volume): FootprintAdvice {
  const { name, guest } = volume;
  const change = switches.find((one) => one.guest === guest && one.stage === "switching");
  if (change)
    return advice("unfinished", `the unfinished restore of guest ${guest}`, "finish it", undoCommand(change));
  const record = failovers.find((one) => basename(name).startsWith(`${SAVED_PREFIX}${nameOf(one)}-`));
  if (record) return adviceForRecord(record);
  return parseVolume(name)?.savedMs
    ? advice(
        "saved",
        `saved data of guest ${guest} whose record is lost`,
        "record it again, after which this list says how to delete it",
        COMPARE,
      )
    : destroy(
        "former-replica",
        `a disk of guest ${guest} that was set aside, whose data may exist nowhere else`,
        volume,
      );
}

function adviceForRecord(record: FailoverRecord): FootprintAdvice {
  if (isOpen(record) && !waitsForSpace(record)) {
    const what = `the failover of guest ${record.guest}, which ends once its changes on ${record.fromNode} are saved`;
    return advice("unfinished", what, "see what it is waiting for", "tailmox failover");
  }
  const isWhole = record.savedDisks.some(isWholeDisk) || oldDisksOf(record).length > 0;
  const risk = isWhole ? " --accept-risk whole-disk" : "";
  const command = `tailmox failover --unreplicated ${nameOf(record)} --delete${risk}`;
  return advice("saved", formatSavedData(record), "delete this data permanently", command);
}

function adviceForSnapshot(
  facts: FootprintFacts,
  volume: Volume,
  snapshot: Snapshot,
): FootprintAdvice | undefined {
  const { node, config, failovers } = facts;
  const { guest } = volume;
  const { name, guid, isHeld } = snapshot;
  const path = `${volume.name}@${name}`;
  const record = failovers.find(
    (one) =>
      one.savedDisks.some(({ origin }) => origin === guid) || (isHeld && one.guest === guest && isOpen(one)),
  );
  if (record) return adviceForRecord(record);
  if (isHeld && isBarrier(snapshot)) {
    const reason = facts.holds.find((one) => one.guest === guest)?.reason;
    const what = `the protection of what guest ${guest} may not have replicated${reason ? `, which stays because ${reason}` : ""}`;
    return advice("hold", what, "release it safely, bring all nodes online, and run", COMPARE);
  }
  const isOwn = config.homes.get(guest) === node;
  const target = [...config.members.keys()].find((one) => name.startsWith(initialSyncPrefix(one)));
  if (isOwn && target && target !== node) return cancelSync(guest, target);
  const clone = facts.volumes.find(({ origin }) => origin === path);
  if (clone && parseVolume(clone.name)?.kind === "saved" && isHeld) return adviceForSaved(facts, clone);
  if (isHeld) {
    const command = `zfs release ${HOLD_TAG} ${quote(path)}`;
    return advice("hold", "a hold that no record explains", "let its snapshot be deleted", command);
  }
  if ((isOwn || volume.role === "replica") && /^auto-\d{8}-\d{4}$/.test(pointName(snapshot) ?? name)) {
    const what = `the scheduled restore points of guest ${guest}, as many as the setting restore-points keeps`;
    const effect = `delete them permanently${isOwn ? "" : " with the next sync"}`;
    return advice("snapshots", what, effect, `tailmox restore ${guest} scheduled --delete`);
  }
  const job = parseJobSnapshot(name)?.job;
  if (!isOwn || clone || job === undefined || jobsOf(config).some(({ id }) => id === job)) return undefined;
  const what = `the snapshot from which the removed replication job ${job} could resume`;
  return advice("snapshots", what, "delete it", `zfs destroy ${quote(path)}`);
}

function cancelSync(guest: string, target: string): FootprintAdvice {
  const what = `the initial sync of guest ${guest} to ${target}`;
  return advice(
    "initial-sync",
    what,
    "cancel it and delete that replica",
    `tailmox replicate ${guest} ${target} --remove`,
  );
}

/** For a dataset that no command of ours deletes. */
function destroy(kind: FootprintAdvice["kind"], what: string, { name }: Volume): FootprintAdvice {
  return advice(kind, what, "delete it permanently", `zfs destroy -r ${quote(name)}`);
}

/* What tailmox keeps in a node's pools. ZFS says what exists, and the records say only what it belongs to. */

interface Volume extends Dataset {
  /** The VMID in its name, also if the owner has renamed it. */
  readonly guest: string;
  /**
   * An "orphan" was replicated once, but `tailmox replicate --remove` would leave it, because it may have data of its own.
   * A "second guest" is from `tailmox restore --as`.
   */
  readonly role: "replica" | "former replica" | "partial replica" | "orphan" | "second guest" | undefined;
}

interface FootprintFacts {
  readonly node: string;
  readonly config: ClusterConfig;
  readonly volumes: readonly Volume[];
  readonly failovers: readonly FailoverRecord[];
  readonly switches: readonly DataSwitch[];
  readonly restores: readonly RestoreRecord[];
  readonly holds: readonly HeldGuest[];
}

/** Throws if ZFS or a record cannot be read, because the advice for data without a record would then be wrong. */
async function readFootprintFacts(cluster: Cluster, node: PveNode): Promise<FootprintFacts> {
  const config = await cluster.config();
  // A pool may still have holds after its storage was removed.
  const earlier = (await node.text(REPLICATED_FILE))?.match(unix(/(?<=^pool ).+/gm)) ?? [];
  const pools = [...otherPoolsOf(config, []), ...earlier];
  const names = (await node.zfs.names(pools)).filter((name) => pools.includes(dirname(name)));
  const [datasets, failovers, switches, restores, holds] = await Promise.all([
    node.zfs.selected(names),
    readFailovers(cluster.here),
    readOpenSwitches(config),
    cluster.state(RESTORES_STATE).read(),
    readHolds(node),
  ]);
  const volumes: Volume[] = [];
  for (const dataset of datasets.values()) {
    const guest = parseVolume(dataset.name)?.guest ?? vmidIn(dataset.name) ?? "";
    const isDisk = guestOfDisk(dataset.name) !== undefined;
    const role = isDisk ? await roleOf(cluster, config, node.name, guest, dataset) : undefined;
    volumes.push({ ...dataset, guest, role });
  }
  return {
    ...{ node: node.name, config, volumes, switches, holds, failovers },
    restores: restores?.restores ?? [],
  };
}

async function roleOf(
  cluster: Cluster,
  config: ClusterConfig,
  node: string,
  guest: string,
  volume: Dataset,
): Promise<Volume["role"]> {
  const home = config.homes.get(guest);
  if (home === node) {
    const text = volume.origin && (await config.here.text(configPath(await readSetup(config, guest), node)));
    return text?.startsWith("#Restore point ") ? "second guest" : undefined;
  }
  const wasSent = ({ name }: Snapshot) => name.startsWith(initialSyncPrefix(node));
  const isComplete = volume.snapshots.some(runTime);
  if (!isComplete && volume.token === undefined && !volume.snapshots.some(wasSent)) return undefined;
  if (home === undefined || !datasetsIn(config, await readSetup(config, guest)).includes(volume.name))
    // Another guest may use it under its old name.
    return (await readAttachedDatasets(config, guest)).has(volume.name) ? undefined : "orphan";
  if (findJob(config, { guest, target: node })) return "replica";
  if (!isComplete) return "partial replica";
  if (!(await cluster.isOnline(home))) return "former replica";
  const original = (await (await cluster.node(home)).zfs.selected([volume.name])).get(volume.name);
  // A guest whose node lacks the disk has no other.
  return original && (isUnchangedReplica(original, volume, wasSent) ? "former replica" : "orphan");
}
