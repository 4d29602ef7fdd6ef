import type { InspectedCluster, InspectedNode } from "../../../src/cluster/inspection/inspected.ts";
import { parseFirewall } from "../../../src/pve/firewall.ts";
import { parseStatus, type TailnetStatus } from "../../../src/tailnet/cli/tailnet.ts";

/** The corosync.conf of three members. */
export function confOf(version: number, name = "tailmox"): string {
  const nodes = [1, 2, 3].map(
    (id) => `  node {\n    name: pve${id}\n    nodeid: ${id}\n    ring0_addr: 100.64.0.${id}\n  }\n`,
  );
  return `totem {\n  cluster_name: ${name}\n  config_version: ${version}\n}\nnodelist {\n${nodes.join("")}}\n`;
}

/** Three healthy members, and what is different about some of them. */
export function clusterOf(
  different: Readonly<Record<string, Partial<InspectedNode>>> = {},
): InspectedCluster {
  const members = [1, 2, 3].map((id): InspectedNode => {
    const name = `pve${id}`;
    return { ...healthy(name, id), ...different[name] };
  });
  return { name: "tailmox", members };
}

function healthy(name: string, id: number): InspectedNode {
  return {
    name,
    id,
    address: `100.64.0.${id}`,
    here: id === 1,
    silent: undefined,
    ageMs: 0,
    upMs: 86_400_000,
    isRead: true,
    conf: confOf(5),
    masterConf: confOf(5),
    keyDigest: "a1",
    units: new Map([
      ["corosync", "active"],
      ["pve-cluster", "active"],
    ]),
    quorum: votes([1, 2, 3]),
    group: [1, 2, 3],
    waitsForMs: undefined,
    hasLostLog: false,
    ownAddresses: [`100.64.0.${id}`],
    pveHangs: false,
    published: new Map([1, 2, 3].map((other) => [`pve${other}`, `100.64.0.${other}`])),
    links: new Map(),
    tailnet: undefined,
    prefs: undefined,
    packages: new Map(),
    clock: undefined,
    echoes: new Map(),
    pings: new Map(),
    lastHour: { linksDown: new Map(), ringsBroken: 0 },
    messages: undefined,
    unfitForGuests: [],
    lans: [],
    ports: new Map(),
    isLetIn: true,
    certificateDays: 700,
    failedCopies: [],
    lateCopies: [],
    usesHa: false,
    hasHaNote: false,
    awayAddresses: [],
    uplink: { known: undefined, shaping: "nothing", shaper: undefined, router: null },
    firewall: { cluster: parseFirewall(""), host: parseFirewall("") },
  };
}

/** What corosync says on a member that sees these. */
export function votes(presentIds: readonly number[], ringId = "1.5"): InspectedNode["quorum"] {
  return {
    quorate: presentIds.length >= 2,
    expectedVotes: 3,
    totalVotes: presentIds.length,
    neededVotes: 2,
    presentIds,
    votes: new Map(presentIds.map((id) => [id, 1])),
    ringId,
    device: undefined,
    devices: new Map(),
  };
}

/** A member that does not answer by ssh. */
export const OFF: Partial<InspectedNode> = {
  silent: "refused",
  conf: undefined,
  masterConf: undefined,
  keyDigest: undefined,
  units: new Map(),
  quorum: undefined,
  group: undefined,
  published: undefined,
  links: undefined,
};

/** Tailscale's status on a member, and what is different about it. */
export function tailnet(id: number, self: object = {}, more: object = {}): TailnetStatus | undefined {
  const Self = { Online: true, TailscaleIPs: [`100.64.0.${id}`], Tags: ["tag:tailmox"], ...self };
  return parseStatus(JSON.stringify({ Version: "1.90.1-t1", BackendState: "Running", Self, ...more }));
}
