import type { Inspection } from "../../cluster/inspection/inspect.ts";
import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { readUnreadable, type UnreadableFile } from "../../cluster/inspection/probed-state.ts";
import { reasonOf } from "../../errors.ts";
import { capitalized } from "../../format.ts";
import { withDeadline } from "../../host/run.ts";
import { isClusterWide } from "../../host/state-file.ts";
import { identityOf } from "../../state/problem.ts";
import type { Finding } from "../finding.ts";

/** A file in /etc/pve is the same on all nodes, and is reported once. */
export function unreadableFiles({ members }: InspectedCluster): Finding[] {
  const findings = members.flatMap(({ name, unreadableFiles = [] }) =>
    unreadableFiles.map((file) => findingOf(file, name)),
  );
  return [...new Map(findings.map((finding) => [identityOf(finding), finding])).values()];
}

/** Checks the files that no probe has printed, on the nodes in `shells`. Set `withCluster` only if /etc/pve responds. */
export async function readStateFindings(
  { facts, shells }: Inspection,
  withCluster: boolean,
  withinMs: number,
): Promise<Finding[]> {
  const known = unreadableFiles(facts).map(identityOf);
  const found = facts.members.map(async ({ name, here }): Promise<Finding[]> => {
    const shell = shells.get(name);
    if (!shell) return [];
    try {
      const reading = readUnreadable(shell, here && withCluster, name);
      const files = await withDeadline(reading, withinMs, () => new Error("it took too long"));
      return files.map((file) => findingOf(file, name)).filter((one) => !known.includes(identityOf(one)));
    } catch (error) {
      const what = `the state files of ${name} could not be read: ${reasonOf(error)}`;
      const why = "It is not known whether one is damaged.";
      const fix = "tailmox doctor --wait 30s";
      return [{ id: "state-unchecked", level: "advice", members: [name], what, why, fix }];
    }
  });
  return (await Promise.all(found)).flat();
}

export function findingOf({ path, message, likely, fix }: UnreadableFile, node?: string): Finding {
  const members = node === undefined || isClusterWide({ path }) ? [] : [node];
  const why = `${capitalized(likely)}. Commands that need it will fail.`;
  return { id: "state-file", level: "danger", members, subjects: [`file:${path}`], what: message, why, fix };
}
