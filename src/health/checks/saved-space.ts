/** Asks the owner to delete saved data before it fills a pool. src/restore/saved-space.ts measures it. */

import {
  failoversOf,
  type InspectedCluster,
  type InspectedNode,
} from "../../cluster/inspection/inspected.ts";
import { size } from "../../format.ts";
import { type FailoverRecord, formatSavedData, isWholeDisk, nameOf } from "../../state/records/failovers.ts";
import { deletionCommand, type SavedInPool } from "../../state/records/saved-space.ts";
import { shownName } from "../../storage-tools/volume-names.ts";
import type { Finding } from "../finding.ts";

/** A longer list would bury the other findings. */
const MOST_NAMED = 3;

export function savedSpaceFindings({ members }: InspectedCluster): Finding[] {
  const records = new Map(failoversOf(members).map((one) => [nameOf(one), one]));
  return members.flatMap(({ name: node, savedSpace }): Finding[] => {
    const { pools = [], error } = savedSpace ?? {};
    const costly = pools.filter(({ isCostly }) => isCostly);
    const findings = costlyData(node, costly, records);
    if (error === undefined || !savedSpace?.records.some((name) => records.has(name))) return findings;
    return findings.concat({
      ...{ id: "saved-data-unmeasured", level: "advice", members: [node] },
      what: `the saved data on ${node} could not be measured`,
      why: `It takes more space as its guest changes. The error was: ${error}`,
      fix: `correct the cause; tailmox tries again within six hours. To measure it now, on ${node}: tailmox doctor --space`,
    });
  });
}

function costlyData(
  node: string,
  pools: readonly SavedInPool[],
  records: ReadonlyMap<string, FailoverRecord>,
): Finding[] {
  const [largest, ...others] = pools
    .flatMap(({ saved }) => saved)
    .flatMap((one) => [records.get(one.record) ?? []].flat().map((data) => ({ ...one, data })))
    .sort((a, b) => b.keptBytes - a.keptBytes);
  if (!largest) return [];
  const command = ({ data, point }: typeof largest) => deletionCommand(data, point);
  const amounts = pools.map(
    ({ name, keptBytes, totalBytes }) =>
      `${size(keptBytes)} of ${shownName(name)} (${Math.round((100 * keptBytes) / totalBytes)} %)`,
  );
  const files = largest.data.savedDisks.every(isWholeDisk) ? "its files" : "only the changed files";
  return [
    {
      ...{ id: "saved-data-costly", level: "danger", members: [node] },
      subjects: pools.map(({ name }) => `pool:${name}` as const),
      what: `saved data takes ${amounts.join(" and ")} on ${node}`,
      why:
        "Saved data keeps a whole earlier state of its disks, including all that the guest has overwritten since. " +
        "tailmox does not delete it to make room, so it displaces restore points and syncs, and can fill the pool. " +
        `The largest is ${formatSavedData(largest.data)}, with ${size(largest.keptBytes)}.`,
      fix: [
        `to keep ${files} in an archive, and then delete the data permanently: ${command(largest)} --keep-files /root`,
        "If you need nothing of it, leave out --keep-files.",
        ...others
          .slice(0, MOST_NAMED - 1)
          .map((one) => `The same for ${size(one.keptBytes)} more: ${command(one)} --keep-files /root`),
        ...(others.length >= MOST_NAMED ? [`For the rest, on ${node}: tailmox doctor --space`] : []),
      ].join("\n"),
    },
  ];
}

/** What deleting the data of these records frees, such as "31 GB on pve1". It is undefined until all are measured. */
export function formatMeasured(records: readonly FailoverRecord[], members: readonly InspectedNode[]) {
  const names = records.map(nameOf);
  const found = members.flatMap(({ name: node, savedSpace }) =>
    (savedSpace?.pools ?? []).flatMap(({ saved }) =>
      saved.flatMap((one) => (names.includes(one.record) ? { ...one, node } : [])),
    ),
  );
  const isMeasured = (one: FailoverRecord) =>
    one.savedDisks.every((disk) =>
      found.some(({ record, node }) => record === nameOf(one) && node === disk.node),
    );
  if (found.length === 0 || !records.every(isMeasured)) return undefined;
  const nodes = [...new Set(found.map(({ node }) => node))].sort();
  return `${size(found.reduce((sum, one) => sum + one.freedBytes, 0))} on ${nodes.join(", ")}`;
}
