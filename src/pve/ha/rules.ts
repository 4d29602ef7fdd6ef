/** Where HA lets a guest run: by rules in Proxmox VE 9, and by groups in Proxmox VE 8 (pve-ha-manager, `PVE/HA/Rules`). */

import { isOn, listOf, type Section, setting } from "../files/section-file.ts";
import { type HaMemory, vmidOf } from "./memory.ts";

export interface HaConfig {
  readonly resources: readonly Section[];
  readonly rules: readonly Section[];
  readonly groups: readonly Section[];
  readonly memory: HaMemory | undefined;
}

/** A node affinity rule or a group. */
interface NodeAffinity {
  /** Such as "HA rule web". */
  readonly title: string;
  /** The priority of each of its nodes. */
  readonly priorities: ReadonlyMap<string, number>;
  /** The guest may run on no other node. */
  readonly isStrict: boolean;
  /** HA moves the guest to a node of higher priority as soon as there is one. */
  readonly failsBack: boolean;
  /** It applies to other guests as well. */
  readonly isShared: boolean;
  /** The command that gives it another list of nodes. */
  setNodes(priorities: ReadonlyMap<string, number>): string;
}

export function nodeAffinityOf(ha: HaConfig, id: string): NodeAffinity | undefined {
  const resource = ha.resources.find((one) => one.id === id);
  const [rule] = rulesOf(ha, "node-affinity", id);
  const section = rule ?? (resource && ha.groups.find((group) => group.id === setting(resource, "group")));
  if (!resource || !section) return undefined;
  const nodes = listOf(setting(section, "nodes")).map((entry) => entry.split(":"));
  return {
    title: `HA ${rule ? "rule" : "group"} ${section.id}`,
    priorities: new Map(nodes.map(([node = "", priority = 0]) => [node, Number(priority)])),
    isStrict: isOn(section, rule ? "strict" : "restricted"),
    failsBack: rule ? setting(resource, "failback") !== "0" : !isOn(section, "nofailback"),
    isShared: rule
      ? guestsOf(rule).length > 1
      : ha.resources.some((one) => one !== resource && setting(one, "group") === section.id),
    setNodes(priorities) {
      const list = [...priorities].map(([node, priority]) => (priority ? `${node}:${priority}` : node));
      return `ha-manager ${rule ? "rules set node-affinity" : "groupset"} ${section.id} --nodes ${list.join()}`;
    },
  };
}

/** Those of the nodes among which HA chooses. */
export function preferredNodes(affinity: NodeAffinity | undefined, nodes: readonly string[]): string[] {
  const priority = (node: string) => affinity?.priorities.get(node) ?? -1;
  const highest = Math.max(affinity?.isStrict ? 0 : -1, ...nodes.map(priority));
  return nodes.filter((node) => priority(node) === highest);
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
