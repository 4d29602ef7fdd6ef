import { UserError } from "../errors.ts";
import type { Host } from "../host/host.ts";
import { agreed, type Ui } from "../host/ui.ts";
import { must, replacePveFile } from "../pve/files/config-files.ts";
import { fencingWarnings, HA_RESOURCES, hasHaResources } from "../pve/ha/fencing.ts";
import { noCluster, readMembership } from "../pve/membership.ts";
import { catchUpFix, STAYS_BEHIND } from "../pve/planned-absence.ts";
import {
  formatPlannedAbsenceFile,
  PLANNED_ABSENCE_FILE,
  parsePlannedAbsence,
} from "../pve/planned-absence-file.ts";
import { reachHost } from "../pve/ssh.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../pve/types.ts";
import { currentVoters, formatVoters, votesOfVoters } from "./remove/plan.ts";
import { fetchesAtBoot } from "./steps/corosync-order.ts";

interface SpareOptions {
  readonly nodes: readonly string[];
  /** They are to be there again. */
  readonly undo: boolean;
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox away --json`. */
export interface PlannedAbsenceResult {
  readonly outcome: "changed" | "nothing to do" | "dry run";
  readonly cluster: string;
  /** All that may be off, afterwards. */
  readonly spare: readonly string[];
}

/** Notes in /etc/pve which members may be off: their absence is no fault then, as long as the others have a quorum. */
export async function setPlannedAbsence(
  here: Host,
  options: SpareOptions,
  ui: Ui,
): Promise<PlannedAbsenceResult> {
  const { undo } = options;
  const place = await readMembership(here);
  if (place.kind !== "member") throw noCluster(here.name);
  const { cluster } = place;
  const named = options.nodes.map((node) => memberOf(cluster, node));
  const known = parsePlannedAbsence((await here.text(PLANNED_ABSENCE_FILE)) ?? "");
  const before = cluster.members.flatMap(
    ({ name, link0 }) => known.filter((one) => one.link0 === link0).map((one) => ({ ...one, name }))[0] ?? [],
  );
  const own = (await here.run(["uname", "-n"])).stdout.trim().split(".")[0] ?? "";
  const after = await Promise.all(
    cluster.members.map(async (member) => {
      const noted = before.find(({ name }) => name === member.name);
      if (!named.includes(member)) return noted ?? [];
      if (undo) return [];
      const { name, link0 } = member;
      return {
        name,
        link0,
        catchesUp: (await lookAtBoot(here, own, member)) ?? noted?.catchesUp ?? false,
      };
    }),
  ).then((all) => all.flat());
  const result = { cluster: cluster.name, spare: after.map(({ name }) => name) };
  for (const { name } of after.filter(({ catchesUp }) => !catchesUp)) {
    ui.progress.note(
      `!! Joins, tune and remove will be refused while ${name} is offline: ${STAYS_BEHIND}. Fix: ${catchUpFix(name)}`,
    );
  }
  if (formatPlannedAbsenceFile(after) === formatPlannedAbsenceFile(before))
    return { outcome: "nothing to do", ...result };
  const names = named.map(({ name }) => name).join(" and ");
  const seats = currentVoters(cluster).map((seat) => ({
    ...seat,
    online: seat.online && !after.some(({ name }) => name === seat.name),
  }));
  const { present, quorum } = votesOfVoters(seats);
  const usesHa = !undo && hasHaResources(await here.text(HA_RESOURCES));
  const title = undo
    ? `expect ${names} to be online again, and raise an alert otherwise`
    : `mark ${names} as away: being offline raises no alert and is not reported as a problem`;
  const plan = {
    command: `${undo ? "back" : "away"} ${options.nodes.join(" ")}`,
    title: `Plan for "${cluster.name}"`,
    steps: [{ title }],
    forecast:
      after.length === 0
        ? undefined
        : `Votes while all nodes marked as away are offline: ${formatVoters(seats)}.`,
    losses:
      present < quorum
        ? [
            "The cluster then has no quorum and /etc/pve is read-only, which still raises an alert.",
            ...(usesHa ? [FENCED] : []),
          ]
        : fencingWarnings(usesHa, seats),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  const back = `tailmox ${undo ? "away" : "back"} ${named.map(({ name }) => name).join(" ")}`;
  await here.change({ what: `write ${PLANNED_ABSENCE_FILE}`, undo: back }, async (writer) => {
    if (after.length > 0) await replacePveFile(writer, PLANNED_ABSENCE_FILE, formatPlannedAbsenceFile(after));
    else await must(writer, ["rm", "-f", "--", PLANNED_ABSENCE_FILE]);
  });
  return { outcome: "changed", ...result };
}

const FENCED =
  "!! HA is in use: about a minute after quorum is lost, it fences (reboots) the remaining nodes that run HA resources.";

/** Whether it fetches the newest corosync.conf when it boots; undefined where it cannot be asked. */
async function lookAtBoot(here: Host, own: string, member: ClusterNode): Promise<boolean | undefined> {
  if (!member.online) return undefined;
  const host = { name: member.name, address: member.link0, here: sameName(member.name, own) };
  const reached = await reachHost(here, host);
  return reached.kind === "host" ? fetchesAtBoot(reached.host) : undefined;
}

function memberOf({ name, members }: ClusterStatus, wanted: string): ClusterNode {
  const found = members.find((member) => sameName(member.name, wanted) || member.link0 === wanted);
  if (found) return found;
  throw new UserError("E_NO_SUCH_NODE", `"${name}" has no node named ${wanted}`, {
    likely: `its nodes are ${members.map((member) => member.name).join(", ")}`,
    fix: "use one of these names",
  });
}
