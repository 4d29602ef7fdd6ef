/** A thing other than a node or a guest that a problem is about, such as "pool:pve/data". */
export type Subject = `${"pool" | "storage" | "file" | "unit" | "address"}:${string}`;

/**
 * A present or impending problem. Its kind and its typed fields identify it, and nothing is decided from its words. The
 * problems with the same `id`, `members` and `guest` share an alert, which is sent again when it gains one of `guests`
 * or `subjects`.
 */
export interface Problem {
  /** A stable identifier for scripts, which stays the same when the wording changes. */
  readonly id: string;
  /** "broken" means that something does not work now, and "danger" that it may fail at the next reboot or change. */
  readonly level: "broken" | "danger" | "advice";
  /** The names of the affected nodes. It is empty if the finding concerns the whole cluster. */
  readonly members: readonly string[];
  /** The VMID, if each guest has a finding of this kind and an alert of its own. */
  readonly guest?: string;
  /** The VMIDs, if the guests with this problem share an alert. */
  readonly guests?: readonly string[];
  readonly subjects?: readonly Subject[];
  /** The nodes besides `members` whose outage would explain it, such as the target of a job. */
  readonly dependsOn?: readonly string[];
  /** What was seen. */
  readonly what: string;
  /** Why it matters. */
  readonly why: string;
  readonly fix: string;
}

export function guestsOf({ guest, guests = [] }: Pick<Problem, "guest" | "guests">): readonly string[] {
  return guest === undefined ? guests : [guest];
}

/** It is the same for two reports of one problem, whatever their words. */
export function identityOf(problem: Problem): string {
  const { id, members, subjects = [] } = problem;
  return JSON.stringify([id, ...[members, guestsOf(problem), subjects].map((names) => names.toSorted())]);
}

/** Whether it is about one of these nodes, or their outage would explain it. */
export function involves({ members, dependsOn = [] }: Problem, nodes: readonly string[]): boolean {
  return [...members, ...dependsOn].some((name) => nodes.includes(name));
}

export function isSubject(text: string): text is Subject {
  return /^(?:pool|storage|file|unit|address):/.test(text);
}

const LEVELS = ["broken", "danger", "advice"];

export function worstFirst(a: Problem, b: Problem): number {
  return LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level);
}
