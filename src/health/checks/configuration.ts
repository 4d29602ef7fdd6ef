import { asRemoved, type InspectedCluster, type InspectedNode } from "../../cluster/inspection/inspected.ts";
import { configVersionOf, newestConf } from "../../cluster/inspection/votes.ts";
import { listed } from "../../format.ts";
import { backupPath, type Host, readBytes } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { parseSettingsFile, type TotemSettings } from "../../links/index.ts";
import { parseCorosyncConf, sharedIds } from "../../pve/corosync/conf.ts";
import { AUTHKEY, LOCAL_CONF, MASTER_CONF } from "../../pve/corosync/files.ts";
import { isQuorate, requestReload, restartCorosync } from "../../pve/corosync/runtime.ts";
import { describeGivenUp } from "../../pve/pmxcfs.ts";
import type { Check, Finding, Repair } from "../finding.ts";
import { removed } from "./names.ts";

/** Checks that all nodes have the same corosync.conf and key, and that /etc/pve works. */
export const configurationChecks: readonly Check[] = [
  frozen,
  hangs,
  givenUp,
  removedHosts,
  // The key is repaired first, because a reload of corosync also reads the key
  // (docs/dev/facts/corosync.md#reload-and-drift).
  otherKey,
  oldConf,
  otherConf,
];

/**
 * pmxcfs can wait forever for a node that corosync has already dropped. Nobody can write to /etc/pve then, although
 * every node reports quorum (docs/dev/facts/proxmox.md#after-a-split).
 */
function frozen(facts: InspectedCluster): Finding[] {
  const waiting = facts.members.filter(({ waitsForMs }) => waitsForMs !== undefined);
  const present = new Set(facts.members.flatMap(({ quorum }) => quorum?.presentIds ?? []));
  const departed = facts.members.filter(
    ({ id }) => !present.has(id) && waiting.some(({ group }) => group?.includes(id)),
  );
  // Every membership change makes pmxcfs wait for a few seconds.
  const isLong = waiting.some(({ waitsForMs = 0 }) => waitsForMs > LONGEST_SYNC_MS);
  const isStuck = departed.length > 0 || isLong || facts.members.some(({ pveHangs }) => pveHangs);
  if (waiting.length === 0 || !isStuck) return [];
  // sshd reads root's keys from /etc/pve, so a node on which it hangs is online but does not answer.
  const hanging = facts.members.filter(
    ({ id, pveHangs, silent }) => pveHangs || (silent !== undefined && present.has(id)),
  );
  const older = facts.members.filter((node) => isOlder(node, facts));
  const suspects = [departed, hanging, older].find((found) => found.length > 0) ?? [];
  const names = suspects.map(({ name }) => name);
  const [suspect] = suspects;
  const isHanging = suspect !== undefined && hanging.includes(suspect);
  const repair = suspect && (suspect.pveHangs ? restartPmxcfs(suspect) : confRepair(suspect, facts));
  return [
    {
      id: "frozen",
      level: "broken",
      members: names,
      what: `/etc/pve is frozen on all nodes: they are waiting for ${names.join(", ") || "a node that is offline"}`,
      why:
        "Nothing can be changed, started or migrated, even though every node reports quorum, " +
        "and this does not resolve itself. " +
        `${isHanging ? "pmxcfs on that node is not responding." : "Most likely that node booted with an outdated corosync.conf."}`,
      fix:
        repair || (suspect?.silent === "late" && !isHanging)
          ? "tailmox doctor --fix"
          : isHanging
            ? onHangingNode(suspect, "systemctl restart pve-cluster")
            : `power on ${names[0] ?? "that node"}, or run this on one of the other nodes, ` +
              "which interrupts quorum for about 5 s: systemctl restart corosync",
      ...(repair && { repair }),
    },
  ];
}

/** /etc/pve hangs on a single node, and the others are not waiting for it yet. */
export function hangs({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ pveHangs, loginStalls }) => pveHangs || loginStalls)
    .map((node) => ({
      id: "pve-hangs",
      level: "broken",
      members: [node.name],
      what: node.pveHangs
        ? `/etc/pve hangs on ${node.name}`
        : `/etc/pve probably hangs on ${node.name}: its SSH server responds, but root's login, whose keys are in /etc/pve, never completes`,
      why: "All Proxmox tools hang on that node. After the next membership change, they will hang on the other nodes too.",
      // The monitor's alerts are read elsewhere, so the text does not assume that the reader is on that node.
      fix: onHangingNode(node, "tailmox doctor --fix"),
      ...(node.pveHangs && { repair: restartPmxcfs(node) }),
    }));
}

/** A login with a password does not read /etc/pve (docs/dev/facts/proxmox.md#a-hanging-etcpve). */
function onHangingNode({ name, address }: InspectedNode, command: string): string {
  return (
    `on ${name}: ${command}. SSH keys do not work there, so log in at its console or with root's password: ` +
    `ssh -o PubkeyAuthentication=no root@${address || name}`
  );
}

/** Quorum and reads are not affected by this failure, so no other check shows it. */
export function givenUp({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ hasGivenUp }) => hasGivenUp)
    .map(({ name }) => ({ id: "pve-gave-up", level: "broken", members: [name], ...describeGivenUp(name) }));
}

/** The longest synchronization that was observed took a few seconds. */
const LONGEST_SYNC_MS = 60_000;

function removedHosts(facts: InspectedCluster): Finding[] {
  return facts.members
    .filter((node) => isOlder(node, facts) && !isListed(node, facts))
    .map((node) => removed(asRemoved(node)));
}

function isListed({ name, id }: InspectedNode, facts: InspectedCluster): boolean {
  const nodes = parseCorosyncConf(newestConf(facts) ?? "")?.nodes ?? [];
  return nodes.some((node) => node.id === id && node.name === name);
}

/** The node was offline while corosync.conf changed. */
function oldConf(facts: InspectedCluster): Finding[] {
  const newest = newestConf(facts);
  return facts.members
    .filter((node) => isOlder(node, facts) && isListed(node, facts))
    .map((node) => {
      const repair = confRepair(node, facts);
      return {
        id: "old-conf",
        level: isInRing(node, facts) ? "danger" : "broken",
        members: [node.name],
        what:
          `${node.name} has an outdated corosync.conf: version ${configVersionOf(node.conf)}, ` +
          `while the other nodes have ${configVersionOf(newest)}`,
        why: "Its corosync exits as soon as it contacts the other nodes. With unlucky timing, that freezes /etc/pve on all nodes.",
        fix: "tailmox doctor --fix",
        ...(repair && { repair }),
      };
    });
}

/** The node's file differs but has the same or a higher version, so pmxcfs will never replace it. */
function otherConf(facts: InspectedCluster): Finding[] {
  const newest = newestConf(facts);
  const [running, ...differing] = new Set(facts.members.map(({ conf }) => conf));
  if (newest !== undefined && differing.length === 0 && configVersionOf(running) > configVersionOf(newest)) {
    return [
      {
        id: "other-conf",
        level: "danger",
        members: facts.members.map(({ name }) => name),
        what: `all nodes have version ${configVersionOf(running)} of corosync.conf, but /etc/pve has ${configVersionOf(newest)}`,
        why: "A power failure right after a change can cause this. The next join or removal would start from the old file.",
        fix: `on one node: cp ${LOCAL_CONF} /etc/pve/corosync.conf.new && mv /etc/pve/corosync.conf.new /etc/pve/corosync.conf`,
      },
    ];
  }
  return facts.members
    .filter(({ conf }) => conf !== undefined && newest !== undefined && conf !== newest)
    .filter((node) => !isOlder(node, facts))
    .map((node) => {
      const [own, others] = [node.conf, newest].map((text) => parseCorosyncConf(text ?? "")?.clusterName);
      const repair = confRepair(node, facts);
      return {
        id: "other-conf",
        level: isInRing(node, facts) ? "danger" : "broken",
        members: [node.name],
        what:
          own === others
            ? `the corosync.conf of ${node.name} differs from that of the other nodes`
            : `the corosync.conf of ${node.name} belongs to cluster "${own}", not to "${others}"`,
        why: "After its next corosync restart, it may use different timeouts or a different node list, or fail to find the other nodes.",
        fix:
          `on ${node.name}, compare /etc/corosync/corosync.conf with /etc/pve/corosync.conf. ` +
          "To install the cluster's version: tailmox doctor --fix",
        ...(repair && { repair }),
      };
    });
}

/** A running corosync keeps using the key that it read last. */
function otherKey(facts: InspectedCluster): Finding[] {
  const known = facts.members.filter(({ keyDigest }) => keyDigest !== undefined);
  const count = (digest: string | undefined) => known.filter(({ keyDigest }) => keyDigest === digest).length;
  const most = Math.max(0, ...known.map(({ keyDigest }) => count(keyDigest)));
  const common = known.find(({ keyDigest }) => count(keyDigest) === most);
  if (!common) return [];
  if (most === 1 && known.length > 1) return [keysApart(known, facts)];
  return known
    .filter(({ keyDigest }) => keyDigest !== common.keyDigest)
    .map((node) => {
      const isOnline = isInRing(node, facts);
      return {
        id: "other-key",
        level: isOnline ? "danger" : "broken",
        members: [node.name],
        what: `${node.name} has a different corosync key than ${common.name}`,
        why: isOnline
          ? "Its next corosync restart, or the next change to corosync.conf, will cut it off from the other nodes."
          : "It cannot communicate with the other nodes.",
        fix: "tailmox doctor --fix",
        repair: {
          title: `${node.name}: install the cluster's corosync key${isOnline ? "" : ", and start corosync"}`,
          usually: "usually 10 s",
          do: (shellOf) => installKey(shellOf(node.name), shellOf(common.name), isOnline),
        },
      };
    });
}

/** If no two nodes share a key, nothing here tells which one has changed. */
function keysApart(nodes: readonly InspectedNode[], facts: InspectedCluster): Finding {
  const names = nodes.map(({ name }) => name);
  return {
    id: "other-key",
    level: nodes.every((node) => isInRing(node, facts)) ? "danger" : "broken",
    members: names,
    what: `${listed(names)} have different corosync keys`,
    why: "They cannot communicate once corosync has read those files, at its start or after a change to corosync.conf.",
    fix: `on each node, see when the key was changed: ls -l ${AUTHKEY}. Copy the oldest to the other nodes with scp, and there run: systemctl restart corosync`,
  };
}

/**
 * Returns the timeouts of the cluster's corosync.conf, or undefined if tailmox does not understand its links or keys.
 */
export function settingsOf(members: InspectedCluster["members"]): TotemSettings | undefined {
  const conf = members.map(({ masterConf }) => masterConf).find((text) => text !== undefined);
  if (conf === undefined) return undefined;
  try {
    return parseSettingsFile(conf, MASTER_CONF);
  } catch {
    return undefined;
  }
}

function isOlder({ conf }: InspectedNode, facts: InspectedCluster): boolean {
  return conf !== undefined && configVersionOf(conf) < configVersionOf(newestConf(facts));
}

/** Whether another node's corosync lists this one as online. */
function isInRing({ name, id }: InspectedNode, { members }: InspectedCluster): boolean {
  return members.some((other) => other.name !== name && other.quorum?.presentIds.includes(id));
}

/**
 * Installs the cluster's corosync.conf on a node. There is no repair for a node that is quorate on its own, because
 * both sides may have made changes, and a person has to choose between them.
 */
function confRepair(node: InspectedNode, facts: InspectedCluster): Repair | undefined {
  const newest = newestConf(facts);
  const isOnline = isInRing(node, facts);
  const source = facts.members.find(({ name, conf }) => name !== node.name && conf === newest);
  if (!source || newest === undefined || node.silent !== undefined) return undefined;
  if (sharedIds(parseCorosyncConf(newest)?.nodes ?? []) !== undefined) return undefined;
  if (!isListed(node, facts) || (node.quorum?.quorate && !isOnline)) return undefined;
  return {
    title: `${node.name}: install the cluster's corosync.conf, and ${isOnline ? "reload" : "start"} corosync`,
    usually: "usually 10 s",
    // The file is read again, because a host may have joined since the diagnosis.
    do: async (shellOf) =>
      installConf(shellOf(node.name), (await shellOf(source.name).text(LOCAL_CONF)) ?? newest, isOnline),
  };
}

async function installConf(host: Host, text: string, isOnline: boolean): Promise<string> {
  const backup = backupPath("corosync.conf");
  const undo = `cp ${backup} ${LOCAL_CONF}; systemctl restart corosync`;
  await host.change({ what: `replace ${LOCAL_CONF} with the cluster's version`, undo }, async (writer) => {
    const before = await writer.text(LOCAL_CONF);
    if (before !== undefined) await writer.write(backup, before, 0o600);
    await writer.write(LOCAL_CONF, text, 0o644);
    if (isOnline) await requestReload(writer);
    else await restartCorosync(writer);
  });
  return untilQuorate(host);
}

async function installKey(host: Host, from: Host, isOnline: boolean): Promise<string> {
  const key = await readBytes(from, AUTHKEY);
  const backup = backupPath("authkey");
  const undo = `cp ${backup} ${AUTHKEY}; systemctl restart corosync`;
  await host.change({ what: `replace ${AUTHKEY} with the cluster's version`, undo }, async (writer) => {
    await writer.run(["install", "-D", "-m", "600", AUTHKEY, backup]);
    await writer.write(AUTHKEY, key, 0o400);
    if (!isOnline) await restartCorosync(writer);
  });
  return untilQuorate(host);
}

/** Waits for the real result, because the exit status of systemctl only says that corosync was started. */
async function untilQuorate(host: Host): Promise<string> {
  const quorate = await waitFor(60_000, 500, () => isQuorate(host));
  return quorate ? `${host.name} is online and has quorum` : `${host.name} has no quorum yet`;
}

/** A restart loses nothing: the database is on disk, and the other nodes supply what this one has missed. */
export function restartPmxcfs({ name }: Pick<InspectedNode, "name">): Repair {
  return {
    title: `${name}: restart pve-cluster`,
    usually: "usually 15 s",
    do: async (shellOf) => {
      const host = shellOf(name);
      await host.change({ what: "restart pve-cluster", undo: "-" }, (writer) =>
        writer.run(["systemctl", "restart", "pve-cluster"], { timeoutMs: 60_000 }),
      );
      const answers = await waitFor(
        30_000,
        1_000,
        async () => (await host.run(["cat", "--", "/etc/pve/.members"], { timeoutMs: 5_000 })).exitCode === 0,
      );
      return answers ? `/etc/pve responds on ${name}` : `/etc/pve on ${name} is not responding yet`;
    },
  };
}

export function corosyncRepair(node: InspectedNode): Repair {
  return {
    title: `${node.name}: start corosync`,
    usually: "usually 10 s",
    do: async (shellOf) => {
      const host = shellOf(node.name);
      await host.change({ what: "start corosync", undo: "systemctl stop corosync" }, restartCorosync);
      return untilQuorate(host);
    },
  };
}
