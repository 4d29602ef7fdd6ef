import { clock } from "../../host/clock.ts";
import { BACKUPS, type Host, readBytes } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { parseSettingsFile, type TotemSettings } from "../../links/forecast/timers.ts";
import { parseCorosyncConf, sharedIds } from "../../pve/corosync/conf.ts";
import { describeGivenUp } from "../../pve/pmxcfs.ts";
import type { ClusterFacts, NodeFacts } from "../../pve/probes.ts";
import { configVersionOf, newestConf } from "../../pve/votes.ts";
import type { Check, Finding, Repair } from "../finding.ts";
import { removed } from "./names.ts";

/** Whether all members have the same corosync.conf and key, and whether that has stopped /etc/pve already. */
export const configurationChecks: readonly Check[] = [
  frozen,
  hangs,
  givenUp,
  removedHosts,
  // Before what reloads corosync, which reads the key anew, too: docs/facts/corosync.md#reload-and-drift
  otherKey,
  oldConf,
  otherConf,
];

/**
 * pmxcfs waits for a member that corosync has given up: nobody can write to /etc/pve, for good, while all say that they
 * are quorate (docs/facts/proxmox.md#after-a-split).
 */
function frozen(facts: ClusterFacts): Finding[] {
  const waiting = facts.members.filter(({ waitsForMs }) => waitsForMs !== undefined);
  const present = new Set(facts.members.flatMap(({ quorum }) => quorum?.presentIds ?? []));
  const ghosts = facts.members.filter(
    ({ id }) => !present.has(id) && waiting.some(({ group }) => group?.includes(id)),
  );
  // Each change of membership makes pmxcfs wait for some seconds.
  const isLong = waiting.some(({ waitsForMs = 0 }) => waitsForMs > LONGEST_SYNC_MS);
  const isStuck = ghosts.length > 0 || isLong || facts.members.some(({ pveHangs }) => pveHangs);
  if (waiting.length === 0 || !isStuck) return [];
  // Root's login reads its keys from /etc/pve: where that hangs, only the host itself can tell.
  const hanging = facts.members.filter(
    ({ id, pveHangs, silent }) => pveHangs || (silent !== undefined && present.has(id)),
  );
  const older = facts.members.filter((member) => isOlder(member, facts));
  const sleepers = [ghosts, hanging, older].find((found) => found.length > 0) ?? [];
  const names = sleepers.map(({ name }) => name);
  const [sleeper] = sleepers;
  const isHanging = sleeper !== undefined && hanging.includes(sleeper);
  const repair = sleeper && (sleeper.pveHangs ? restartPmxcfs(sleeper) : giveConf(sleeper, facts));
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
        repair || (sleeper?.silent === "late" && !isHanging)
          ? "tailmox doctor --fix"
          : isHanging
            ? `on ${sleeper.name} (use its console if SSH hangs too): systemctl restart pve-cluster`
            : `power on ${names[0] ?? "that node"}, or run this on one of the other nodes, ` +
              "which interrupts quorum for about 5 s: systemctl restart corosync",
      ...(repair && { repair }),
    },
  ];
}

/** Only there: the others do not wait for it. */
function hangs({ members }: ClusterFacts): Finding[] {
  return members
    .filter(({ pveHangs }) => pveHangs)
    .map((member) => ({
      id: "pve-hangs",
      level: "broken",
      members: [member.name],
      what: `/etc/pve hangs on ${member.name}`,
      why: "All Proxmox tools hang on that node. After the next membership change, they will hang on the other nodes too.",
      fix: "tailmox doctor --fix",
      repair: restartPmxcfs(member),
    }));
}

/** Quorum and reading go on, so nothing else tells of it. */
export function givenUp({ members }: ClusterFacts): Finding[] {
  return members
    .filter(({ hasGivenUp }) => hasGivenUp)
    .map(({ name }) => ({ id: "pve-gave-up", level: "broken", members: [name], ...describeGivenUp(name) }));
}

/** The longest exchange of states that was seen took some seconds. */
const LONGEST_SYNC_MS = 60_000;

function removedHosts(facts: ClusterFacts): Finding[] {
  return facts.members
    .filter((member) => isOlder(member, facts) && !isListed(member, facts))
    .map(({ name }) => removed(name));
}

function isListed({ name, id }: NodeFacts, facts: ClusterFacts): boolean {
  const nodes = parseCorosyncConf(newestConf(facts) ?? "")?.nodes ?? [];
  return nodes.some((node) => node.id === id && node.name === name);
}

/** It was off while corosync.conf changed. */
function oldConf(facts: ClusterFacts): Finding[] {
  const newest = newestConf(facts);
  return facts.members
    .filter((member) => isOlder(member, facts) && isListed(member, facts))
    .map((member) => {
      const repair = giveConf(member, facts);
      return {
        id: "old-conf",
        level: isInRing(member, facts) ? "danger" : "broken",
        members: [member.name],
        what:
          `${member.name} has an outdated corosync.conf: version ${configVersionOf(member.conf)}, ` +
          `while the other nodes have ${configVersionOf(newest)}`,
        why: "Its corosync exits as soon as it contacts the other nodes. With unlucky timing, that freezes /etc/pve on all nodes.",
        fix: "tailmox doctor --fix",
        ...(repair && { repair }),
      };
    });
}

/** Another text with the same version, or a higher one than the cluster's: nothing ever levels that. */
function otherConf(facts: ClusterFacts): Finding[] {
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
        fix: `on one node: cp ${CONF} /etc/pve/corosync.conf.new && mv /etc/pve/corosync.conf.new /etc/pve/corosync.conf`,
      },
    ];
  }
  return facts.members
    .filter(({ conf }) => conf !== undefined && newest !== undefined && conf !== newest)
    .filter((member) => !isOlder(member, facts))
    .map((member) => {
      const [own, others] = [member.conf, newest].map((text) => parseCorosyncConf(text ?? "")?.clusterName);
      const repair = giveConf(member, facts);
      return {
        id: "other-conf",
        level: isInRing(member, facts) ? "danger" : "broken",
        members: [member.name],
        what:
          own === others
            ? `the corosync.conf of ${member.name} differs from that of the other nodes`
            : `the corosync.conf of ${member.name} belongs to cluster "${own}", not to "${others}"`,
        why: "After its next corosync restart, it may use different timeouts or a different node list, or fail to find the other nodes.",
        fix:
          `on ${member.name}, compare /etc/corosync/corosync.conf with /etc/pve/corosync.conf. ` +
          "To install the cluster's version: tailmox doctor --fix",
        ...(repair && { repair }),
      };
    });
}

/** A member that runs goes on with the key that it read last. */
function otherKey(facts: ClusterFacts): Finding[] {
  const known = facts.members.filter(({ keyDigest }) => keyDigest !== undefined);
  const count = (digest: string | undefined) => known.filter(({ keyDigest }) => keyDigest === digest).length;
  const most = Math.max(0, ...known.map(({ keyDigest }) => count(keyDigest)));
  const common = known.find(({ keyDigest }) => count(keyDigest) === most);
  if (!common) return [];
  return known
    .filter(({ keyDigest }) => keyDigest !== common.keyDigest)
    .map((member) => {
      const isThere = isInRing(member, facts);
      return {
        id: "other-key",
        level: isThere ? "danger" : "broken",
        members: [member.name],
        what: `${member.name} has a different corosync key than ${common.name}`,
        why: isThere
          ? "Its next corosync restart, or the next change to corosync.conf, will cut it off from the other nodes."
          : "It cannot communicate with the other nodes.",
        fix: "tailmox doctor --fix",
        // Of two keys on two members nobody knows which one is right.
        ...(most > 1 && {
          repair: {
            title: `${member.name}: install the cluster's corosync key${isThere ? "" : ", and start corosync"}`,
            usually: "usually 10 s",
            do: (shellOf) => takeKey(shellOf(member.name), shellOf(common.name), isThere),
          },
        }),
      };
    });
}

/** The timers that the cluster's file asks for; undefined where it has links or keys that tailmox does not know. */
export function settingsOf(members: ClusterFacts["members"]): TotemSettings | undefined {
  const conf = members.map(({ masterConf }) => masterConf).find((text) => text !== undefined);
  if (conf === undefined) return undefined;
  try {
    return parseSettingsFile(conf, "/etc/pve/corosync.conf");
  } catch {
    return undefined;
  }
}

function isOlder({ conf }: NodeFacts, facts: ClusterFacts): boolean {
  return conf !== undefined && configVersionOf(conf) < configVersionOf(newestConf(facts));
}

/** Others hear it. */
function isInRing({ name, id }: NodeFacts, { members }: ClusterFacts): boolean {
  return members.some((other) => other.name !== name && other.quorum?.presentIds.includes(id));
}

/**
 * Brings the cluster's corosync.conf to a member. Not where that is quorate on its own: then there are two sides that
 * both wrote, and a person has to choose.
 */
function giveConf(member: NodeFacts, facts: ClusterFacts): Repair | undefined {
  const newest = newestConf(facts);
  const isThere = isInRing(member, facts);
  const source = facts.members.find(({ name, conf }) => name !== member.name && conf === newest);
  if (!source || newest === undefined || member.silent !== undefined) return undefined;
  if (sharedIds(parseCorosyncConf(newest)?.nodes ?? []) !== undefined) return undefined;
  if (!isListed(member, facts) || (member.quorum?.quorate && !isThere)) return undefined;
  return {
    title: `${member.name}: install the cluster's corosync.conf, and ${isThere ? "reload" : "start"} corosync`,
    usually: "usually 10 s",
    // Read anew: a host may have joined since.
    do: async (shellOf) =>
      takeConf(shellOf(member.name), (await shellOf(source.name).text(CONF)) ?? newest, isThere),
  };
}

const CONF = "/etc/corosync/corosync.conf";
const KEY = "/etc/corosync/authkey";

async function takeConf(host: Host, text: string, isThere: boolean): Promise<string> {
  const backup = backupOf("corosync.conf");
  const undo = `cp ${backup} ${CONF}; systemctl restart corosync`;
  await host.change({ what: `replace ${CONF} with the cluster's version`, undo }, async (writer) => {
    const before = await writer.text(CONF);
    if (before !== undefined) await writer.write(backup, before, 0o600);
    await writer.write(CONF, text, 0o644);
    if (isThere) await writer.run(["corosync-cfgtool", "-R"], { timeoutMs: 30_000 });
    else await startCorosync(writer);
  });
  return untilQuorate(host);
}

async function takeKey(host: Host, from: Host, isThere: boolean): Promise<string> {
  const key = await readBytes(from, KEY);
  const backup = backupOf("authkey");
  const undo = `cp ${backup} ${KEY}; systemctl restart corosync`;
  await host.change({ what: `replace ${KEY} with the cluster's version`, undo }, async (writer) => {
    await writer.run(["install", "-D", "-m", "600", KEY, backup]);
    await writer.write(KEY, key, 0o400);
    if (!isThere) await startCorosync(writer);
  });
  return untilQuorate(host);
}

function backupOf(file: string): string {
  return `${BACKUPS}/${file}-${new Date(clock.now()).toISOString().replace(/[:.]/g, "-")}`;
}

/** A unit that failed too often is not started before it is told so. */
async function startCorosync(writer: Parameters<Parameters<Host["change"]>[1]>[0]): Promise<void> {
  await writer.run(["systemctl", "reset-failed", "corosync"], { timeoutMs: 20_000 });
  await writer.run(["systemctl", "restart", "corosync"], { timeoutMs: 90_000 });
}

/** What came of it: an exit status of systemctl would only say that corosync was started. */
async function untilQuorate(host: Host): Promise<string> {
  const quorate = await poll(60_000, 500, async () =>
    (await host.run(["corosync-quorumtool", "-s"], { timeoutMs: 10_000 })).exitCode === 0 ? true : undefined,
  );
  return quorate ? `${host.name} is online and has quorum` : `${host.name} has no quorum yet`;
}

/** Nothing is lost by it: its database is on the disk, and what it missed comes from the others. */
export function restartPmxcfs({ name }: Pick<NodeFacts, "name">): Repair {
  return {
    title: `${name}: restart pve-cluster`,
    usually: "usually 15 s",
    do: async (shellOf) => {
      const host = shellOf(name);
      await host.change({ what: "restart pve-cluster", undo: "-" }, (writer) =>
        writer.run(["systemctl", "restart", "pve-cluster"], { timeoutMs: 60_000 }),
      );
      const answers = await poll(
        30_000,
        1_000,
        async () =>
          (await host.run(["cat", "--", "/etc/pve/.members"], { timeoutMs: 5_000 })).exitCode === 0 ||
          undefined,
      );
      return answers ? `/etc/pve responds on ${name}` : `/etc/pve on ${name} is not responding yet`;
    },
  };
}

/** Starts corosync where it does not run. */
export function corosyncRepair(member: NodeFacts): Repair {
  return {
    title: `${member.name}: start corosync`,
    usually: "usually 10 s",
    do: async (shellOf) => {
      const host = shellOf(member.name);
      await host.change({ what: "start corosync", undo: "systemctl stop corosync" }, startCorosync);
      return untilQuorate(host);
    },
  };
}
