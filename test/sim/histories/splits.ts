import type { Database } from "../database.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";

/** Something that has happened to one /etc/pve, and that another one may lack. */
export type Change =
  /** The owner has accepted the plan of `failover` or `recover`. */
  | { readonly kind: "consent" }
  /** A guest's configuration has appeared on a node, or the owner has chosen its history with tailmox. */
  | { readonly kind: "move" | "decision"; readonly guest: string }
  /** A line has been added to a file or removed from it. */
  | { readonly kind: "edit"; readonly line: string; readonly isAdded: boolean };

/** pmxcfs has replaced one database with another, or the owner has restored a backup of it. */
export interface Loss {
  readonly kept: Database;
  readonly lost: readonly Change[];
  /** What either side has done since they parted. It is empty after a restore, which is meant to revert everything. */
  readonly inSplit: readonly Change[];
  readonly isRestore: boolean;
}

/** Knows what plain Proxmox keeps and discards. It follows the databases themselves, and never reads tailmox's copies. */
export class Splits {
  readonly onLoss: ((loss: Loss) => void)[] = [];
  private readonly changes: (Change | undefined)[] = [];

  constructor(sim: Simulator) {
    sim.onMerge = (kept, others) => {
      for (const other of others) this.replace(other, kept, false);
    };
    sim.onWrite.push(({ db }, path, text) => {
      const guest = /\/(?:qemu-server|lxc)\/(\d+)\.conf$/.exec(path)?.[1];
      if (guest && text !== undefined && !db.files.has(path)) this.note([db], { kind: "move", guest });
    });
  }

  note(databases: readonly Database[], change: Change): void {
    const label = this.changes.push(change) - 1;
    for (const db of databases) db.labels = [...db.labels, label];
  }

  /** What the owner has decided stays decided after a power failure. */
  noteForGood({ db, ring }: SimNode, change: Change): void {
    this.note([db, ...ring.map(({ durable }) => durable)], change);
  }

  /** Returns a function that takes back each consent that is noted from now on. */
  checkpoint(): () => void {
    const { length } = this.changes;
    return () => {
      for (const [label, change] of this.changes.entries())
        if (label >= length && change?.kind === "consent") this.changes[label] = undefined;
    };
  }

  replace(discarded: Database, kept: Database, isRestore: boolean): void {
    const only = (one: Database, other: Database) =>
      one.labels.filter((label) => !other.labels.includes(label));
    const read = (labels: readonly number[]) => labels.flatMap((label) => this.changes[label] ?? []);
    const lost = only(discarded, kept);
    const inSplit = isRestore ? [] : read([...lost, ...only(kept, discarded)]);
    // A node that returns later with the same changes does not lose them a second time.
    kept.labels = [...kept.labels, ...lost];
    for (const listener of this.onLoss) listener({ kept, lost: read(lost), inSplit, isRestore });
  }
}

export function hasConsent({ inSplit }: Loss): boolean {
  return inSplit.some(({ kind }) => kind === "consent");
}
