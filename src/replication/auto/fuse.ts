import { allowsFuse } from "../../pve/guests/fuse.ts";
import { replicatedDisks } from "../../replica-plan/plan.ts";
import type { Surveyed } from "./survey.ts";

/** The syncs of a container with FUSE and several volumes on LVM-thin promise less than others (quiesce.pl). */
export function unfrozenSyncs({ guest, plans }: Surveyed) {
  const hasSeveral = plans.some(
    (plan) => plan.kind === "thin" && replicatedDisks(plan).filter(({ use }) => use !== "unused").length > 1,
  );
  if (!hasSeveral || !allowsFuse(guest)) return [];
  return [
    {
      id: "replica-not-frozen",
      level: "advice" as const,
      what: (guests: string) => `the volumes in the replica of ${guests} may be a moment apart`,
      why:
        "A sync does not freeze a container while it uses FUSE, because it could hang. Each volume is consistent in " +
        "itself, but an application that writes to several of them may need a repair after a failover.",
      fix: "keep each application's data on one volume. If the container does not need FUSE, clear it under Options > Features",
    },
  ];
}
