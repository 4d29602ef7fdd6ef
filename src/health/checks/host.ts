/** Checks what a node needs from its operating system: free space, the units that start at boot, and its host key. */

import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { listed, size } from "../../format.ts";
import { type FileSystem, fileSystemOf } from "../../host/free-space.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { systemFillOf } from "../../space/limits.ts";
import { poolOf } from "../../storage-tools/volume-names.ts";
import type { Check, Finding } from "../finding.ts";
import { shortPoolsOf } from "./space.ts";

export const hostChecks: readonly Check[] = [fillingFileSystems, disabledUnits, newHostKeys];

export function fillingFileSystems({ members }: InspectedCluster): Finding[] {
  return members.flatMap((node) =>
    [...Map.groupBy(shortFileSystems(node), ({ fill }) => fill)].map(([fill, short]): Finding => {
      const { name } = node;
      const isCritical = short.some(({ mountPoint }) => holdsDatabase(node, mountPoint));
      return {
        id: `file-system-${fill}`,
        level: "danger",
        members: [name],
        subjects: short.map(({ mountPoint }) => `file:${mountPoint}` as const),
        what: short.map((one) => describe(name, one)).join(", and "),
        why: isCritical
          ? "Once it is full, /etc/pve accepts no changes on that node until pve-cluster is restarted. No guest starts there, and replication and backups fail."
          : "Once it is full, whatever writes there fails, such as services, updates or backups.",
        fix: short.map((one) => adviceFor(name, one)).join("\n"),
      };
    }),
  );
}

type Short = FileSystem & NonNullable<ReturnType<typeof systemFillOf>>;

/** The datasets of a ZFS pool share its free space, so each pool is reported once, unless it has its own finding. */
function shortFileSystems(node: InspectedNode): Short[] {
  const reported = [...shortPoolsOf(node).values()].flat().map(({ name }) => poolOf(name));
  const short = (node.condition?.fileSystems ?? []).flatMap((one) => {
    const shortage = systemFillOf(one);
    return shortage ? { ...one, ...shortage } : [];
  });
  return [...Map.groupBy(short, (one) => one.pool ?? one.mountPoint)]
    .filter(([key]) => !reported.includes(key))
    .flatMap(([, same]) => same.slice(0, 1));
}

function holdsDatabase({ condition }: InspectedNode, mountPoint: string): boolean {
  return mountPoint === fileSystemOf(condition?.fileSystems ?? [], "/var/lib/pve-cluster")?.mountPoint;
}

function describe(name: string, { mountPoint, lacks, ...space }: Short): string {
  const title = mountPoint === "/" ? "the root file system" : `the file system ${mountPoint}`;
  return lacks === "inodes"
    ? `${title} of ${name} has only ${space.freeInodes} of ${space.totalInodes} inodes free`
    : `${title} of ${name} has only ${size(space.freeBytes)} of ${size(space.totalBytes)} free`;
}

function adviceFor(name: string, { mountPoint, pool, lacks }: Short): string {
  if (lacks === "inodes")
    return `find the directory with many small files. On ${name}: du -x --inodes -t 10000 ${mountPoint}`;
  if (pool)
    return `free up space in its pool. To see what takes it, on ${name}: zfs list -r -o space ${pool}`;
  if (mountPoint.startsWith("/boot")) return `remove old kernels. On ${name}: apt autoremove`;
  const usual = mountPoint === "/" ? ", such as old backups and ISO images in the storage local" : "";
  const least = mountPoint === "/run" ? "10M" : "200M";
  return `delete what you no longer need${usual}. To find it, on ${name}: du -xh -t ${least} ${mountPoint}`;
}

/** A unit that is stopped as well was switched off on purpose, or has another finding. */
function disabledUnits({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, condition: { disabledUnits: units = [] } = {} }): Finding[] => {
    if (units.length === 0) return [];
    const isLockout = units.some((unit) => /^(?:tailscaled|ssh)\./.test(unit));
    return [
      {
        id: "unit-disabled",
        level: "danger",
        members: [name],
        subjects: units.map((unit) => `unit:${unit}` as const),
        what: `${listed(units)} will not start when ${name} boots`,
        why: `${units.length === 1 ? "It is" : "They are"} running, but disabled. ${isLockout ? "After a reboot, you could not log in to that node over the tailnet." : "The cluster relies on that after a reboot too."}`,
        fix: "tailmox doctor --fix",
        repair: {
          title: `${name}: enable ${listed(units)}`,
          usually: "usually 2 s",
          keepsHaArmed: true,
          do: async (shellOf) => {
            const [host, list] = [shellOf(name), units.join(" ")];
            await host.change({ what: `enable ${list}`, undo: `systemctl disable ${list}` }, (writer) =>
              runOrThrow(writer, ["systemctl", "enable", "--quiet", ...units], commandFailed(host)),
            );
            return "enabled";
          },
        },
      },
    ];
  });
}

/** Proxmox records the key when pveproxy starts (docs/dev/facts/proxmox.md#ssh-between-members). */
function newHostKeys({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ condition }) => condition?.hasNewHostKey)
    .map(({ name }) => ({
      id: "host-key",
      level: "broken",
      members: [name],
      what: `the SSH host key of ${name} is not the one that the cluster has recorded`,
      why: "The other nodes refuse to log in there, so replication, migration and a failback to it fail.",
      fix: `on ${name}: systemctl reload ssh; pvecm updatecerts`,
    }));
}
