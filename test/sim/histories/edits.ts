import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { type Change, hasConsent, type Splits } from "./splits.ts";

export const USERS = "/etc/pve/user.cfg";
export const PASSWORDS = "/etc/pve/priv/shadow.cfg";

type Edit = Extract<Change, { kind: "edit" }>;

/**
 * Watches the users and their passwords, which stand for all of the owner's files. tailmox may only repeat an edit that
 * pmxcfs has discarded in a split with a `failover` or `recover`, or one that the owner has asked it to apply.
 */
export class Edits {
  violation: string | undefined;
  private readonly made: Edit[] = [];
  private readonly mayRepeat = new Set<Change>();
  private isOwnerWriting = false;

  constructor(
    sim: Simulator,
    private readonly splits: Splits,
  ) {
    splits.onLoss.push((loss) => {
      if (loss.isRestore) this.mayRepeat.clear();
      if (hasConsent(loss)) for (const change of loss.lost) this.mayRepeat.add(change);
    });
    sim.onWrite.push((node, path, text) => {
      if ((path !== USERS && path !== PASSWORDS) || node.isStandalone || node.isLocalMode) return;
      for (const edit of editsBetween(node.read(path), text))
        if (this.isOwnerWriting) this.record(node, edit);
        else this.check(node, edit);
    });
  }

  /** The owner edits a file. */
  write(node: SimNode, path: string, change: (text: string) => string): void {
    this.isOwnerWriting = true;
    node.write(path, change(node.read(path) ?? ""));
    this.isOwnerWriting = false;
  }

  /** The owner has accepted a plan that applies discarded changes. */
  allowRepeats(): void {
    for (const edit of this.made) this.mayRepeat.add(edit);
  }

  private record({ db }: SimNode, edit: Edit): void {
    for (const earlier of this.made)
      if (earlier.line === edit.line && earlier.isAdded) this.mayRepeat.delete(earlier);
    this.made.push(edit);
    this.splits.note([db], edit);
  }

  private check({ name }: SimNode, { line, isAdded }: Edit): void {
    if (this.made.some((one) => one.line === line && one.isAdded === isAdded && this.mayRepeat.has(one)))
      return;
    this.violation ??= `tailmox has ${isAdded ? "brought back" : "deleted"} a user or password by itself: ${line} on ${name}`;
  }
}

function editsBetween(before = "", after = ""): Edit[] {
  const only = (text: string, other: string, isAdded: boolean) =>
    text
      .split("\n")
      .filter((line) => line !== "" && !other.split("\n").includes(line))
      .map((line) => ({ kind: "edit" as const, line, isAdded }));
  return [...only(after, before, true), ...only(before, after, false)];
}
