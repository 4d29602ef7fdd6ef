import type { Inspection } from "../../cluster/inspection/inspect.ts";
import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import type { Host } from "../../host/host.ts";
import { keepsUids, UID_SINCE } from "../../pve/guests/uid.ts";
import { readOffloadFault } from "../../tailnet/cli/offload.ts";
import type { Check, Finding } from "../finding.ts";
import { ifInTime } from "../finding.ts";

/** Checks the nodes' versions. */
export const versionChecks: readonly Check[] = [oldCorosync, apart, uidsApart, tailscaleApart];

/**
 * The newest corosync of each Proxmox VE release, and the problem of older ones
 * (docs/dev/facts/corosync.md#packages-and-security).
 */
const COROSYNC = [
  {
    release: "9",
    newest: "3.1.10-pve3",
    why: "With this version, a node that boots with an outdated configuration can freeze /etc/pve on all nodes.",
  },
  {
    release: "8",
    newest: "3.1.10-pve2",
    why: "It has two known vulnerabilities, CVE-2026-35091 and CVE-2026-35092.",
  },
] as const;

function oldCorosync({ members }: InspectedCluster): Finding[] {
  return COROSYNC.flatMap(({ release, newest, why }) => {
    const old = members
      .filter(({ packages }) => packages.get("pve-manager")?.split(".")[0] === release)
      .filter(({ packages }) => isOlder(packages.get("corosync") ?? "", newest))
      .map(({ name }) => name);
    if (old.length === 0) return [];
    return [
      {
        id: "old-corosync",
        level: "advice",
        members: old,
        what: `corosync on ${old.join(", ")} is older than ${newest}`,
        why,
        fix: "tailmox upgrade",
      },
    ];
  });
}

/** Compares versions such as "3.1.9-2+deb13u1", "3.1.10-pve3" and "3.1.10-pve2~bpo12+1". */
function isOlder(version: string, than: string): boolean {
  const [own, other] = [version, than].map((text) =>
    (/^(\d+)\.(\d+)\.(\d+)(?:-pve(\d+))?/.exec(text)?.slice(1) ?? []).map((part = "0") => Number(part)),
  );
  if (!own?.length || !other) return false;
  const firstDifference = own.findIndex((part, index) => part !== other[index]);
  return firstDifference >= 0 && (own[firstDifference] ?? 0) < (other[firstDifference] ?? 0);
}

/** Proxmox supports different major versions only during an upgrade. */
function apart({ members }: InspectedCluster): Finding[] {
  const known = members.flatMap(({ name, packages }) => {
    const version = packages.get("pve-manager");
    return version === undefined ? [] : [{ name, version }];
  });
  if (new Set(known.map(({ version }) => version.split(".")[0])).size < 2) return [];
  return [
    {
      id: "versions-apart",
      level: "advice",
      members: known.map(({ name }) => name),
      what: `the nodes run different versions of Proxmox VE: ${known.map(({ name, version }) => `${name} ${version}`).join(", ")}`,
      why: "Proxmox supports this only during an upgrade, and guests cannot migrate back to the older version.",
      fix: "upgrade the older nodes, one at a time: https://pve.proxmox.com/wiki/Upgrade_from_8_to_9",
    },
  ];
}

/** A failover to the newer node works, so without this the owner would learn of it only at the failback. */
function uidsApart({ members }: InspectedCluster): Finding[] {
  const versionOf = ({ packages }: (typeof members)[number]) => packages.get("pve-manager");
  const newer = members.filter((one) => keepsUids(versionOf(one))).map(({ name }) => name);
  // `apart` reports an older major version.
  const older = members.filter(
    (one) => keepsUids(versionOf(one)) === false && versionOf(one)?.startsWith("9."),
  );
  if (newer.length === 0 || older.length === 0) return [];
  return [
    {
      id: "migration-one-way",
      level: "advice",
      members: older.map(({ name }) => name),
      what: `Proxmox refuses to migrate guests from ${newer.join(", ")} to ${older.map((one) => `${one.name} (${versionOf(one)})`).join(", ")}`,
      why: `A node before ${UID_SINCE} drops the uid by which newer ones recognize a guest. A failover still works, but a failback to that node is refused, except with a replica on LVM-thin.`,
      fix: "tailmox upgrade",
    },
  ];
}

/** Only the major and minor versions are compared, because patch versions differ during every upgrade. */
function tailscaleApart({ members }: InspectedCluster): Finding[] {
  const known = members.flatMap(({ name, tailnet }) => {
    const version = tailnet?.version.split("-")[0];
    return version === undefined ? [] : [{ name, version }];
  });
  if (new Set(known.map(({ version }) => version.split(".").slice(0, 2).join("."))).size < 2) return [];
  return [
    {
      id: "tailscale-apart",
      level: "advice",
      members: known.map(({ name }) => name),
      what: `the nodes run different versions of Tailscale: ${known.map(({ name, version }) => `${name} ${version}`).join(", ")}`,
      why: "This works, but a bug in an old version would affect only some links and be hard to find.",
      fix: "tailmox upgrade",
    },
  ];
}

/** Only `doctor` asks for these. They are advice, because they rest on other users' reports. */
export async function readOffloadFindings(
  { facts, shells }: Inspection,
  withinMs: number,
): Promise<Finding[]> {
  const read = async (host: Host): Promise<Finding[]> => {
    const fault = await readOffloadFault(host);
    return fault ? [{ ...fault, level: "advice", members: [host.name] }] : [];
  };
  const found = facts.members.map(({ name, isRead }) => {
    const host = shells.get(name);
    return host && isRead ? ifInTime(read({ ...host, name }), withinMs) : [];
  });
  return (await Promise.all(found)).flat();
}
