import { z } from "zod";
import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import type { Gathered, Probe } from "../host/gather.ts";
import { line } from "../host/json.ts";
import { READ_GUESTS } from "../host/programs.ts";
import { unix } from "../host/unix-text.ts";
import { type Section, setting } from "../pve/files/section-file.ts";
import { isShared } from "../pve/guests/storage.ts";
import { folderOf } from "../pve/guests/storage-location.ts";
import { joinStates, parseReplicationState } from "../pve/replication/state.ts";
import { placeOf } from "../versions/backups.ts";
import { lastBackupOf } from "../versions/known-backups.ts";
import type { ClusterView } from "./view.ts";

/**
 * Lists a node's guests and the result of each one's last backup, from vzdump's logs (docs/dev/facts/proxmox.md#backups).
 * Templates are left out, because they do not change.
 */
export function guestsProbe(node: string): Probe {
  return { argv: [...READ_GUESTS, `/etc/pve/nodes/${node}`, "/var/log/vzdump"], seconds: 6 };
}

interface Backup {
  readonly guest: string;
  /** When it ended, or when a running backup last logged, in seconds since 1970. */
  readonly time: number;
  readonly state: "ok" | "failed" | "running";
  readonly place: string;
}

/** The guests and backups of one node. */
interface Guests {
  /** Maps each VMID to the guest's name, or to null if it has none. */
  readonly own: ReadonlyMap<string, string | null>;
  readonly backups: readonly Backup[];
}

function parseGuests(text: string): Guests {
  const own = [...text.matchAll(unix(/^guest (\d{1,9}) (.*)$/gm))].map(
    ([, id = "", name = ""]) => [id, name === "" ? null : line.parse(name)] as const,
  );
  const backups = [...text.matchAll(unix(/^backup (\d{1,9}) (\d{1,12}) (\S+) ([^|\n]*)\|(.*)$/gm))].flatMap(
    ([, guest = "", seconds, state, kind = "", archive = ""]): Backup[] => {
      const known = backupState.safeParse(state);
      if (!known.success) return [];
      return [{ guest, time: Number(seconds), state: known.data, place: targetOf(kind, archive) }];
    },
  );
  return { own: new Map(own), backups };
}

const backupState = z.enum(["ok", "failed", "running"]);

/** Network storage is mounted under its ID. The log of a backup to Proxmox Backup Server does not name the storage. */
function targetOf(kind: string, archive: string): string {
  const folder = archive.replace(/(?:\/dump)?\/[^/]*$/, "").replace(/^\/mnt\/pve\//, "");
  return line.parse(kind === "vzdump" ? folder : kind);
}

/** It is a label of the metrics, so it is what `targetOf` gives. Only a copy on another node has no log. */
function listedTarget({ storage, node }: { storage: Section; node: string }, home: string): string {
  if (storage.type === "pbs") return PBS;
  const folder = folderOf(storage, "backup");
  return folder && (node === home || isShared(storage))
    ? targetOf("vzdump", `${folder}/archive`)
    : placeOf(storage, node);
}

/**
 * Lists the replicas and the last backup of each guest, and the guests without a known backup. The log only says how the
 * last attempt has ended, unless no listing can have that backup.
 */
export function replicasOf(
  answers: ReadonlyMap<string, Pick<Gathered, "answers">>,
  cluster?: ClusterFacts,
): Pick<ClusterView, "copies" | "notSaved"> {
  const members = [...answers].map(([node, { answers: own }]) => ({
    node,
    replicas: parseReplicationState(joinStates(own.get("copies")?.stdout, own.get("thinCopies")?.stdout)),
    guests: parseGuests(own.get("guests")?.stdout ?? ""),
  }));
  // The last backup of a migrated guest may have been made by another node.
  const backups = new Map<string, Backup>();
  for (const backup of members.flatMap(({ guests }) => guests.backups)) {
    if (backup.time >= (backups.get(backup.guest)?.time ?? 0)) backups.set(backup.guest, backup);
  }
  const guests = members.flatMap(({ node, guests: { own } }) =>
    [...own].map(([guest, name]) => ({ guest, name, node })),
  );
  const names = new Map(guests.map(({ guest, name }) => [guest, name]));
  const replicas = members.flatMap(({ node, replicas }) =>
    replicas.map(({ guest, target: place, last_sync: last, fail_count: failed }): Row => {
      const time = last === 0 ? null : last;
      return { guest, name: names.get(guest) ?? null, node, kind: "replica", place, time, ok: failed === 0 };
    }),
  );
  const saved = guests.flatMap((guest): Row[] => {
    const backup = backups.get(guest.guest);
    const last = cluster && lastBackupOf(cluster, guest.guest);
    if (last)
      return [
        {
          ...guest,
          kind: "backup",
          place: listedTarget(last, guest.node),
          time: last.timeMs / 1000,
          ok: backup?.state !== "failed",
        },
      ];
    if (!backup || (backup.state === "ok" && cluster && wouldBeListed(cluster, guest.node, backup)))
      return [];
    const { place, state } = backup;
    const time = state === "ok" ? backup.time : null;
    return [{ ...guest, kind: "backup", place, time, ok: state !== "failed" }];
  });
  const savedIds = new Set(saved.map(({ guest }) => guest));
  return { copies: [...replicas, ...saved], notSaved: guests.filter(({ guest }) => !savedIds.has(guest)) };
}

/** A job may write into a directory that is no storage, and a node may not have recorded its backups yet. */
function wouldBeListed({ listings, storages }: ClusterFacts, node: string, { place }: Backup): boolean {
  const isPlace = (one: Section) =>
    [one.id, setting(one, "path")].includes(place) || (one.type === "pbs" && place === PBS);
  return listings.some(({ id }) => id === node) && storages.some(isPlace);
}

const PBS = "Proxmox Backup Server";

type Row = ClusterView["copies"][number];
