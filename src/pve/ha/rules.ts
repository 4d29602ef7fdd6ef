/** Where HA lets a guest run: by rules in Proxmox VE 9, and by groups in Proxmox VE 8 (pve-ha-manager, `PVE/HA/Rules`). */

import { isOn, listOf, type Section, setting } from "../files/section-file.ts";
import { type HaMemory, vmidOf } from "./memory.ts";

export interface HaConfig {
  readonly resources: readonly Section[];
  readonly rules: readonly Section[];
  readonly groups: readonly Section[];
  readonly memory: HaMemory | undefined;
}

/** A node affinity rule or a group. Only this file knows whether it lists the nodes to use or those to avoid. */
interface NodeAffinity {
  /** Such as "HA rule web". */
  readonly title: string;
  /** It is undefined for a node that the guest is meant to stay off. */
  priorityOf(node: string): number | undefined;
  /** Whether the guest may run on the node at all. */
  allows(node: string): boolean;
  /** HA moves the guest to a node of higher priority as soon as there is one. */
  readonly failsBack: boolean;
  /** It applies to other guests as well. */
  readonly isShared: boolean;
  /** The command that makes the node one of its nodes, with the priority of the node `like`. */
  admit(node: string, like?: string): string;
  /** The command after which it has only these nodes out of `among`. */
  confine(nodes: readonly string[], among: readonly string[]): string;
  /** The option of that command that forbids all other nodes. */
  readonly strictOption: string;
}

export function nodeAffinityOf(ha: HaConfig, id: string): NodeAffinity | undefined {
  const resource = ha.resources.find((one) => one.id === id);
  const [rule] = rulesOf(ha, "node-affinity", id);
  const section = rule ?? (resource && ha.groups.find((group) => group.id === setting(resource, "group")));
  if (!resource || !section) return undefined;
  const entries = listOf(setting(section, "nodes")).map((entry) => entry.split(":"));
  const listed = new Map(entries.map(([node = "", priority = 0]) => [node, Number(priority)]));
  const command = `ha-manager ${rule ? "rules set node-affinity" : "groupset"} ${section.id}`;
  const isNegative = avoidsNodes(section);
  // HA ignores such a rule.
  if (isNegative && [...listed.values()].some(Boolean)) return undefined;
  const nodes = isNegative ? avoiding([...listed.keys()], command) : preferring(listed, command);
  const strict = rule ? "strict" : "restricted";
  return {
    ...nodes,
    title: `HA ${rule ? "rule" : "group"} ${section.id}`,
    allows: (node) => !isOn(section, strict) || nodes.priorityOf(node) !== undefined,
    failsBack: rule ? setting(resource, "failback") !== "0" : !isOn(section, "nofailback"),
    isShared: rule
      ? guestsOf(rule).length > 1
      : ha.resources.some((one) => one !== resource && setting(one, "group") === section.id),
    strictOption: `--${strict} 1`,
  };
}

/** Whether a rule lists the nodes to stay off (docs/dev/facts/proxmox.md#node-affinity). */
export function avoidsNodes(rule: Section): boolean {
  return rule.type === "node-affinity" && setting(rule, "affinity") === "negative";
}

type NodeList = Pick<NodeAffinity, "priorityOf" | "admit" | "confine">;

function preferring(priorities: ReadonlyMap<string, number>, command: string): NodeList {
  const set = (changed: ReadonlyMap<string, number>) =>
    `${command} --nodes ${[...changed].map(([node, priority]) => (priority ? `${node}:${priority}` : node)).join()}`;
  return {
    priorityOf: (node) => priorities.get(node),
    admit: (node, like = "") => set(new Map(priorities).set(node, priorities.get(like) ?? 0)),
    confine: (nodes) => set(new Map(nodes.map((node) => [node, priorities.get(node) ?? 0]))),
  };
}

function avoiding(avoided: readonly string[], command: string): NodeList {
  // A rule needs at least one node.
  const set = (changed: readonly string[]) =>
    `${command} ${changed.length > 0 ? `--nodes ${changed.join()}` : "--disable 1"}`;
  return {
    priorityOf: (node) => (avoided.includes(node) ? undefined : 0),
    admit: (node) => set(avoided.filter((one) => one !== node)),
    confine: (nodes, among) =>
      set([...new Set([...avoided, ...among])].filter((one) => !nodes.includes(one))),
  };
}

/** Those of the nodes among which HA chooses. */
export function preferredNodes(affinity: NodeAffinity | undefined, nodes: readonly string[]): string[] {
  const priority = (node: string) => affinity?.priorityOf(node) ?? -1;
  const allowed = nodes.filter((node) => affinity?.allows(node) ?? true);
  const highest = Math.max(...allowed.map(priority));
  return allowed.filter((node) => priority(node) === highest);
}

/** The guests that HA keeps together with this one ("positive") or apart from it ("negative"), each with the rule. */
export function partnersOf(ha: HaConfig, id: string, affinity: "positive" | "negative") {
  return rulesOf(ha, "resource-affinity", id)
    .filter((rule) => setting(rule, "affinity") === affinity)
    .flatMap((rule) => guestsOf(rule).map((guest) => ({ guest, rule: rule.id })))
    .filter(({ guest }) => guest !== id && ha.memory?.nodes.has(guest));
}

/** Whether HA itself recovers the guest when its node fails. */
export function isRecoveredByHa({ resources, memory }: HaConfig, id: string): boolean {
  const resource = resources.find((one) => one.id === id);
  const states = [resource && setting(resource, "state"), memory?.states.get(id)];
  return resource !== undefined && !states.some((state = "") => LEFT_ALONE.includes(state));
}

const LEFT_ALONE = ["ignored", "disabled", "freeze", "error"];

function rulesOf({ rules }: HaConfig, type: string, id: string): Section[] {
  return rules.filter((rule) => rule.type === type && !isOn(rule, "disable") && guestsOf(rule).includes(id));
}

function guestsOf(rule: Section): string[] {
  return listOf(setting(rule, "resources")).map(vmidOf);
}
