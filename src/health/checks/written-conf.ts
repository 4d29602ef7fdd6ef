import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { newestConf } from "../../cluster/inspection/votes.ts";
import { parseCorosyncConf, parseSections, type Section, sharedIds } from "../../pve/corosync/conf.ts";
import { majorityOf } from "../../pve/quorum.ts";
import type { Check, Finding } from "../finding.ts";

/** Checks for common mistakes in a corosync.conf that was edited by hand. */
export const writtenConfChecks: readonly Check[] = [sameIds, tieKeys, strayKeys];

/** A running corosync refuses such a file, and keeps the configuration that it loaded last. */
function sameIds(facts: InspectedCluster): Finding[] {
  const nodes = parseCorosyncConf(newestConf(facts) ?? "")?.nodes ?? [];
  const shared = sharedIds(nodes);
  if (shared === undefined) return [];
  const runs = facts.members.some(({ quorum }) => quorum?.quorate);
  return [
    {
      id: "same-nodeid",
      level: runs ? "danger" : "broken",
      members: [],
      what: `in corosync.conf, ${shared}`,
      why:
        `corosync cannot start with this file${runs ? ", so any node that restarts will stay offline" : ""}. ` +
        "tailmox does not edit such a file.",
      fix:
        "in /etc/pve/corosync.conf, give each node a unique nodeid and increase config_version by 1. " +
        "If that file is read-only, write the same text to /etc/corosync/corosync.conf on every node, and run there: " +
        "systemctl restart corosync",
    },
  ];
}

/**
 * `two_node` is meant for nodes that can power each other off. Between sites it lets both keep quorum. A low
 * `expected_votes` does the same for a node that boots, although running nodes never lower theirs
 * (docs/dev/facts/corosync.md#votes).
 */
function tieKeys(facts: InspectedCluster): Finding[] {
  const text = newestConf(facts) ?? "";
  const keys = parseSections(text)?.sections.find(({ name }) => name === "quorum")?.keys;
  const votes = (parseCorosyncConf(text)?.nodes ?? []).reduce((sum, node) => sum + node.votes, 0);
  const expected = Number(keys?.get("expected_votes") ?? 0);
  const isFew = expected > 0 && majorityOf(expected) * 2 <= votes;
  if (keys?.get("two_node") !== "1" && !isFew) return [];
  const found = keys?.get("two_node") === "1" ? "two_node" : "expected_votes";
  return [
    {
      id: "two-node",
      level: "danger",
      members: [],
      what:
        found === "two_node"
          ? "two_node in corosync.conf allows a split brain: both nodes keep quorum when the link between them fails"
          : `expected_votes: ${expected} in corosync.conf allows a split brain: ` +
            "a node that boots while the link is down has quorum on its own",
      why:
        "Each side then changes /etc/pve independently, and may start the other side's guests. " +
        "When they reconnect, one side's changes are lost.",
      fix:
        `remove ${found === "two_node" ? "two_node and wait_for_all" : found} from /etc/pve/corosync.conf, ` +
        `and increase config_version by 1. ${INSTEAD}`,
    },
  ];
}

const INSTEAD =
  "One of two nodes can keep working alone (tailmox help primary-site). To survive the failure of either, add a QDevice: tailmox qdevice add HOST";

/** corosync reads a key only in its proper section, and silently ignores it elsewhere. */
function strayKeys(facts: InspectedCluster): Finding[] {
  const sections = parseSections(newestConf(facts) ?? "")?.sections ?? [];
  const all = [...sections, ...sections.flatMap((section) => section.sections)];
  return Object.entries(SECTION_KEYS).flatMap(([rightSection, keys]): Finding[] => {
    const has = (section: Section) => keys.filter((key) => section.keys.has(key));
    const strays = all.filter((section) => section.name !== rightSection && has(section).length > 0);
    return strays.map((section) => {
      const names = has(section);
      const isTie = names.includes("two_node");
      return {
        id: "stray-key",
        level: "advice",
        members: [],
        what: `corosync ignores ${names.join(" and ")} in the ${section.name} section of corosync.conf`,
        why: isTie
          ? "The cluster still needs both votes: while one node is offline, the other is read-only."
          : "The setting has no effect in that section.",
        fix: isTie
          ? `remove the setting. ${INSTEAD}`
          : `if you need the setting, move it to the ${rightSection} section and increase config_version by 1`,
      };
    });
  });
}

/** The keys that are often misplaced, by their proper section (corosync.conf(5), votequorum(5)). */
const SECTION_KEYS: Readonly<Record<string, readonly string[]>> = {
  quorum: ["two_node", "wait_for_all", "expected_votes", "auto_tie_breaker", "last_man_standing"],
  totem: ["token", "token_coefficient", "token_retransmits_before_loss_const", "consensus", "knet_mtu"],
  interface: ["knet_ping_interval", "knet_ping_timeout", "knet_link_priority"],
  node: ["quorum_votes"],
};
