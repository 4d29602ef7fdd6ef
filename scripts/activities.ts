import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { Activity } from "../src/activity/activity.ts";
import { OPERATIONS, type Operation, type Verdict, verdictFor } from "../src/activity/rules.ts";

/** docs/dev/mechanisms.md, with its table of activities written again from the rules. */
export function mechanismsPage(): string {
  const rows = (Object.keys(ACTIVITIES) as Activity["kind"][]).map((kind) => {
    const named = (verdict: Verdict) =>
      OPERATIONS.filter((one) => verdictFor(one, kind) === verdict).map((one) => NAMES[one]);
    const refused = [
      ...named("refused"),
      ...named("not to that node").map((name) => `${name} ${name === NAMES.remove ? "on" : "to"} that node`),
    ];
    return `| ${[[ACTIVITIES[kind]], refused, named("waits"), named("takes over")].map((cell) => cell.join(", ") || "-").join(" | ")} |\n`;
  });
  const page = readFileSync(join(import.meta.dir, "../docs/dev/mechanisms.md"), "utf8");
  return page.replace(/(?<=Takes over \|\n[|-]+\n)(?:\|.*\n)*/, () => rows.join(""));
}

const NAMES: Record<Operation, string> = {
  failover: "failover",
  migrate: "migration",
  undo: "undo",
  restore: "restore",
  inspect: "using saved data",
  forget: "`--keep-settings`",
  replicate: "`replicate`",
  stop: "`--remove --keep`",
  remove: "deleting a replica",
  leave: "`leave`",
  reboot: "upgrade's reboot",
  save: "saving changes",
  sync: "initial sync",
  auto: "automatic replication",
  points: "restore points",
  test: "scheduled test",
  rewire: "bridge repair",
};

const ACTIVITIES: Record<Activity["kind"], string> = {
  "preparing restore": "A restore is being prepared",
  "preparing undo": "An undo is being prepared",
  exchanging: "Either one exchanges the disks",
  restarting: "A restore restarts the guest",
  finishing: "Only its replicas are left to update",
  "lending a point": "A deleted guest with its VMID is restored under another",
  "failing over": "A failover from a node has yet to start it",
  "awaiting node": "That node is still away",
  saving: "Its changes there are being saved",
  comparing: "Its volumes are held after an outage",
  migrating: "`migrate` is unfinished",
  syncing: "An initial sync is queued",
  upgrading: "`upgrade` is unfinished",
  "moving in HA": "HA migrates it",
  "in a task": "A task deletes, renames or migrates its disks",
  hibernated: "It is hibernated",
  rewriting: "Lock `migrate` or `rollback`",
  snapshotting: "Lock `snapshot`",
  locked: "Lock `backup`, `clone`, `mounted`, `snapshot-delete` or `suspending`",
  incomplete: "Any other lock",
  unknown: "A record that matters is unreadable",
};
