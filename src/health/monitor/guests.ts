import { z } from "zod";
import type { Gathered, Probe } from "../../host/gather.ts";
import { line } from "../../host/json.ts";
import { READ_GUESTS } from "../../host/programs.ts";
import { parseReplicationState } from "../../pve/replication/state.ts";
import type { ClusterView } from "./view.ts";

/**
 * A member's own guests, and how the last backup of each went, by the log that vzdump keeps of it
 * (docs/facts/proxmox.md#backups). A template does not change, so it needs none.
 */
export function guestsProbe(node: string): Probe {
  return { argv: [...READ_GUESTS, `/etc/pve/nodes/${node}`, "/var/log/vzdump"], seconds: 6 };
}

interface Backup {
  readonly guest: string;
  /** When it ended, s since 1970; of one that still runs: its last word. */
  readonly time: number;
  readonly state: "ok" | "failed" | "running";
  readonly place: string;
}

/** Of one member. */
interface Guests {
  /** Names by number; a guest may have none. */
  readonly own: ReadonlyMap<string, string | null>;
  readonly backups: readonly Backup[];
}

function parseGuests(text: string): Guests {
  const own = [...text.matchAll(/^guest (\d{1,9}) (.*)$/gm)].map(
    ([, id = "", name = ""]) => [id, name === "" ? null : line.parse(name)] as const,
  );
  const backups = [...text.matchAll(/^backup (\d{1,9}) (\d{1,12}) (\S+) ([^|\n]*)\|(.*)$/gm)].flatMap(
    ([, guest = "", seconds, state, kind = "", archive = ""]): Backup[] => {
      const known = backupState.safeParse(state);
      if (!known.success) return [];
      return [{ guest, time: Number(seconds), state: known.data, place: placeOf(kind, archive) }];
    },
  );
  return { own: new Map(own), backups };
}

const backupState = z.enum(["ok", "failed", "running"]);

/** A storage of the network is mounted under its name; one of Proxmox Backup Server is not named. */
function placeOf(kind: string, archive: string): string {
  const folder = archive.replace(/(?:\/dump)?\/[^/]*$/, "").replace(/^\/mnt\/pve\//, "");
  return line.parse(kind === "vzdump" ? folder : kind);
}

/** Replicas and the last backup of each guest; and the guests of which no backup is known. */
export function replicasOf(
  answers: ReadonlyMap<string, Pick<Gathered, "answers">>,
): Pick<ClusterView, "copies" | "notSaved"> {
  const members = [...answers].map(([node, { answers: own }]) => ({
    node,
    replicas: parseReplicationState(own.get("copies")?.stdout ?? ""),
    guests: parseGuests(own.get("guests")?.stdout ?? ""),
  }));
  // A guest that has moved was saved by another member before.
  const backups = new Map<string, Backup>();
  for (const backup of members.flatMap(({ guests }) => guests.backups)) {
    if (backup.time >= (backups.get(backup.guest)?.time ?? 0)) backups.set(backup.guest, backup);
  }
  const guests = members.flatMap(({ node, guests: { own } }) =>
    [...own].map(([guest, name]) => ({ guest, name, node })),
  );
  const nameOf = (guest: string) => guests.find((one) => one.guest === guest)?.name ?? null;
  const replicas = members.flatMap(({ node, replicas }) =>
    replicas.map(({ guest, target: place, last_sync: last, fail_count: failed }): Copy => {
      const time = last === 0 ? null : last;
      return { guest, name: nameOf(guest), node, kind: "replica", place, time, ok: failed === 0 };
    }),
  );
  const saved = guests.flatMap((guest): Copy[] => {
    const backup = backups.get(guest.guest);
    if (!backup) return [];
    const { place, state } = backup;
    const time = state === "ok" ? backup.time : null;
    return [{ ...guest, kind: "backup", place, time, ok: state !== "failed" }];
  });
  return { copies: [...replicas, ...saved], notSaved: guests.filter(({ guest }) => !backups.has(guest)) };
}

type Copy = ClusterView["copies"][number];
