/** Says what a node loses by each unit that the owner has masked. */

import { isMasked, listMasked, unmaskAdvice } from "../host/mask.ts";
import { hasStartUnit } from "../quorum/no-quorum/unit.ts";
import { identityOf, type Problem } from "../state/problem.ts";
import type { PartReport } from "../state/records/applied.ts";
import { GUESTS_UNIT } from "../state/records/no-quorum.ts";
import { TEMPORARY_UNITS } from "../state/registry/units.ts";
import type { Part } from "./part.ts";

interface Loss {
  readonly why: string;
  /** A mask is the owner's choice, so it raises an alert only if data or the other alerts depend on the unit. */
  readonly isDanger?: true;
  /** What installs the unit again, unless the settings step does. */
  readonly restore?: string;
}

/** By the unit's name without its prefix and its type. */
const LOSSES: Readonly<Record<string, Loss>> = {
  config: {
    why: "That node no longer notices new guests, changed settings and updates of tailmox by itself, and runs no scheduled restore points or tests.",
    isDanger: true,
  },
  protect: {
    why: "If a guest is moved to another node, replication can erase the changes that exist only on this one. It also keeps no copy of /etc/pve during a split.",
    isDanger: true,
  },
  compare: {
    why: "The ZFS holds there are never released, so replication to that node can fail. After a split, it neither puts a failover back nor stops a second instance of a guest.",
    isDanger: true,
    restore: "tailmox config apply; systemctl start tailmox-compare",
  },
  takeover: {
    why: "That node cannot run a failover, and does not finish an earlier one or save its unreplicated changes.",
    isDanger: true,
    restore: "systemctl restart tailmox-compare",
  },
  "start-guests": { why: "After a boot, all guests there wait for quorum, even a router." },
  "stop-guests": {
    why: "If that node shuts down before it has had quorum, its VMs are killed.",
    restore: "tailmox config apply; systemctl start tailmox-stop-guests",
  },
  snippets: { why: "Nothing is lost, because only earlier releases used it." },
  house: {
    why: "When its site loses the internet, that node does not fall back to the LAN to reach its neighbours.",
    restore: "tailmox up",
  },
  bandwidth: {
    why: "Traffic shaping is not kept up there, so a large transfer can delay corosync.",
    restore: "tailmox bandwidth apply",
  },
  network: { why: "No guest keeps its address when it moves to or from that node." },
  "network-boot": { why: "A guest whose move was interrupted may start on the wrong bridge after a boot." },
  monitor: { why: "That node serves no dashboard, and sends no alerts." },
  actions: {
    why: "The dashboard of that node cannot run commands, so a failover there needs SSH.",
    restore: "tailmox config apply; systemctl start tailmox-actions.socket",
  },
  "monitor-reader": {
    why: "The monitor gets no status from that node, for either the dashboard or the alerts.",
  },
  certificate: {
    why: "The certificate of its web interface is not renewed, and expires within 90 days.",
    restore: "tailmox up --web cert",
  },
  "certificate-set": {
    why: "Its web interface does not get the renewed certificate, and the old one expires within 90 days.",
    restore: "tailmox up --web cert",
  },
  thin: {
    why: "That node no longer replicates its guests on LVM-thin, and tailmox's snapshots can fill its thin pools unnoticed.",
    isDanger: true,
  },
  copy: { why: "That node sends no initial syncs, so its guests get no new replicas." },
  "restore-points": { why: "No scheduled restore points are taken or pruned there." },
  "test-failover": { why: "No scheduled test failovers run there." },
  "pve-guests": {
    why: 'Neither Proxmox nor tailmox starts the guests with "Start at boot" there, not even a router.',
  },
};

export const masksPart: Part = {
  id: "masks",
  title: "the list of masked units",
  isLocal: true,
  async plan({ cluster: { here }, node }) {
    const units = await listMasked(here);
    if ((await hasStartUnit(here)) && (await isMasked(here, GUESTS_UNIT))) units.push(GUESTS_UNIT);
    const problems = units.map(async (unit) => maskProblem(node, unit, await unmaskAdvice(here, [unit])));
    return { steps: [], problems: await Promise.all(problems) };
  },
};

export function maskProblem(node: string, unit: string, unmask = `systemctl unmask ${unit}`): Problem {
  const { why, isDanger, restore = "tailmox config apply" } = lossOf(unit);
  return {
    id: "unit-masked",
    level: isDanger ? "danger" : "advice",
    members: [node],
    subjects: [`unit:${unit}`],
    what: `${node} has masked ${unit}`,
    why,
    fix: `unless you want that, on ${node}: ${unmask}; ${restore}`,
  };
}

function lossOf(unit: string): Loss {
  const purpose = TEMPORARY_UNITS.find(({ names }) => names.includes(unit))?.purpose.replaceAll("`", "");
  const why = `Whatever needs that unit fails there.${purpose ? ` Its purpose is: ${purpose}` : ""}`;
  return LOSSES[unit.replace(/^tailmox-|\.\w+$/g, "")] ?? { why };
}

/** Whether a node's last run of the settings step has found this mask. */
export function reportsMask(node: string, parts: readonly PartReport[], unit: string): boolean {
  const mask = maskProblem(node, unit);
  return parts.some(({ problems }) => problems.some((one) => identityOf(one) === identityOf(mask)));
}
