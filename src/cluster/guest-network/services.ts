/** Checks that every node has a network service that works. */

import { formatAgo } from "../../ages.ts";
import { NETWORK_COPY, NETWORK_FILE, type NetworkTable, TUNNEL_PORT } from "../../state/records/network.ts";
import { NETWORK_UNIT } from "../../state/records/network-status.ts";
import { isStarting } from "../inspection/node-facts.ts";
import { currentStatus, type NetworkProblem } from "./context.ts";
import { hasService, type NetworkFacts, type NetworkNode } from "./facts.ts";

/** The command is too long for one line, and must still work when it is pasted. */
export const OPEN_TUNNEL = [
  "pvesh create /cluster/firewall/rules --type in --action ACCEPT",
  `--proto udp --dport ${TUNNEL_PORT} --source 100.64.0.0/10 --enable 1`,
].join(" \\\n");

export function deletedTable({ nodes }: NetworkFacts): NetworkProblem {
  const holder = nodes.find(hasService)?.name;
  return {
    id: "network-table-missing",
    level: "danger",
    members: [],
    what: `${NETWORK_FILE} has been deleted`,
    why: "Offsite guests keep their network for now, but tailmox refuses to fail over or migrate a guest that needs the table.",
    fix: `restore the service's copy, on ${holder}: cp ${NETWORK_COPY} ${NETWORK_FILE}`,
  };
}

export function serviceProblems({ nodes }: NetworkFacts, table: NetworkTable): NetworkProblem[] {
  return nodes.flatMap((node) =>
    Object.hasOwn(table.nodes, node.name) ? [...checkService(node), ...checkFirewall(node)] : leftOut(node),
  );
}

function leftOut({ name, isOnline }: NetworkNode): NetworkProblem {
  return {
    id: "network-node-missing",
    level: isOnline ? "danger" : "advice",
    members: [name],
    what: `${name} is not part of the guest network`,
    why: "No guest keeps its address when it moves to or from that node.",
    fix: isOnline
      ? "it adds itself within minutes if its tailmox is up to date. To add it now: tailmox network enable"
      : `bring ${name} online, and it adds itself`,
  };
}

function checkFirewall({ name, dropsTunnel }: NetworkNode): NetworkProblem[] {
  if (!dropsTunnel) return [];
  return [
    {
      id: "tunnel-blocked",
      level: "danger",
      members: [name],
      what: `the Proxmox firewall of ${name} drops UDP ${TUNNEL_PORT}`,
      why: "Offsite guests and their home LAN reach each other through that port.",
      fix: OPEN_TUNNEL,
    },
  ];
}

function checkService(node: NetworkNode): NetworkProblem[] {
  const { name, isOnline, service } = node;
  // A node that is offline or does not answer is a finding of its own.
  if (!isOnline || !service) return [];
  const { state, status, nowMs } = service;
  const isNeeded = status !== undefined && status.routes.length + status.proxied.length > 0;
  const about = { level: isNeeded ? "broken" : "danger", members: [name] } as const;
  const log = `journalctl -u ${NETWORK_UNIT} -n 30`;
  const why =
    "Until it works, guests cannot keep their address there, and its routes do not follow guests that move.";
  const current = currentStatus(service);
  if (current?.error !== undefined) {
    const what = `the network service on ${name} reports: ${current.error}`;
    const fix = `remove the cause, and the service tries again by itself. For details, on ${name}: ${log}`;
    return [{ ...about, id: "network-service-error", what, why, fix }];
  }
  const mayBeStarting = isStarting(node) && !status && ["active", "activating", "inactive"].includes(state);
  if (current || mayBeStarting) return [];
  const silence = status ? `last reported ${formatAgo(status.atMs, nowMs)}` : "has not reported";
  const trouble = { active: silence, "not-found": "is not installed" }[state] ?? `is not running (${state})`;
  const unmask = state === "masked" ? `systemctl unmask ${NETWORK_UNIT} && tailmox config apply && ` : "";
  const restart = `on ${name}: ${unmask}systemctl restart ${NETWORK_UNIT}; if that does not help: ${log}`;
  const fix = state === "not-found" ? "tailmox network enable" : restart;
  return [
    { ...about, id: "network-service-down", what: `the network service on ${name} ${trouble}`, why, fix },
  ];
}
