/** A present or impending problem. */
export interface Problem {
  /** A stable identifier for scripts, which stays the same when the wording changes. */
  readonly id: string;
  /** "broken" means that something does not work now, and "danger" that it may fail at the next reboot or change. */
  readonly level: "broken" | "danger" | "advice";
  /** The names of the affected nodes. It is empty if the finding concerns the whole cluster. */
  readonly members: readonly string[];
  /** The VMID, if each guest has a finding of this kind and an alert of its own. */
  readonly guest?: string;
  /** What was seen. */
  readonly what: string;
  /** Why it matters. */
  readonly why: string;
  readonly fix: string;
}

const LEVELS = ["broken", "danger", "advice"];

export function worstFirst(a: Problem, b: Problem): number {
  return LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level);
}
