import type { Reach } from "../../../../src/links/check/probe.ts";
import { unanswered } from "../../../../src/links/discovery/contact.ts";
import type { KnownPeer } from "../../../../src/membership/up/types.ts";

/** A peer to which all works, and of whose cluster nothing is known. */
export function known(name: string, address: string, more: Partial<KnownPeer> = {}): KnownPeer {
  return {
    peer: {
      name,
      address,
      verdict: { kind: "unknown", tried: [] },
      obstacles: [],
      unproven: [],
      warnings: [],
      rttMs: 20,
      answered: false,
      named: false,
      shell: false,
    },
    reach: WELL,
    contact: unanswered(),
    ...more,
  };
}

/** All that is looked at works. */
export const WELL: Reach = {
  kind: "tried",
  path: { kind: "direct", via: "192.0.2.1:41641" },
  echoes: { sent: 20, rttMs: Array.from({ length: 20 }, (_, index) => 90 + (index % 3)) },
  packets: { largest: 1280, ownMtu: undefined },
  ports: new Map([
    [22, { kind: "open", ms: 90 }],
    [8006, { kind: "open", ms: 90 }],
    [443, { kind: "refused" }],
  ]),
  beacon: { echoes: new Map() },
  udp: { kind: "both ways", by: "tailmox" },
  knet: undefined,
  clock: { aheadMs: 300, accuracyMs: 600 },
  node: undefined,
  pve: "9.1.2",
  obstacles: [],
  unproven: [],
  warnings: [],
};
