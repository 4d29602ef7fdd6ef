/** Counts the IP packets that a lab host sends and receives, inside the tunnel by their source, and outside it. */

import { MONITOR_PORT } from "../../src/monitor/peers.ts";
import type { Fixture } from "../../test/scenarios/fixture.ts";

/** The first match counts. DEVICE and PORT stand for both directions. */
const SOURCES = {
  corosync: 'DEVICE "tailscale0" udp PORT 5405',
  monitor: `DEVICE "tailscale0" tcp PORT ${MONITOR_PORT}`,
  "SSH and replication": 'DEVICE "tailscale0" tcp PORT 22',
  "the rest in the tunnel": 'DEVICE "tailscale0"',
  "uplink: the tunnel": 'DEVICE "vmbr0" udp PORT 41641',
  "uplink: the rest": 'DEVICE "vmbr0"',
};

function chain(hook: string, device: string): string {
  const rules = Object.entries(SOURCES).flatMap(([source, match]) =>
    ["sport", "dport"].map(
      (port) => `${match.replace("DEVICE", device).replace("PORT", port)} counter accept comment "${source}"`,
    ),
  );
  return [`chain ${hook} {`, `type filter hook ${hook} priority -400;`, ...rules, "}"].join("\n");
}

/** Starts counting, and returns a function that stops and prints the result. */
export async function countTraffic(lab: Fixture, node: string): Promise<() => Promise<void>> {
  const table = `table inet bench${process.pid}`;
  const chains = [chain("input", "iifname"), chain("output", "oifname")].join("\n");
  await lab.sh(node, `nft -f - <<'END'\n${table} {\n${chains}\n}\nEND`);
  const startedMs = performance.now();
  return async () => {
    const listing = await lab.sh(node, `nft list ${table}; nft delete ${table}`);
    const seconds = (performance.now() - startedMs) / 1000;
    const counters = [...listing.matchAll(/packets (\d+) bytes (\d+) accept comment "(.*)"/g)];
    console.log(`\n${`${node}, sent and received`.padEnd(26)} packets/s  GB in 30 days`);
    for (const [source, own] of Map.groupBy(counters, (match) => match[3] ?? "")) {
      const rate = (field: number) => own.reduce((sum, match) => sum + Number(match[field]), 0) / seconds;
      const monthGb = (rate(2) * 30 * 86_400) / 1e9;
      console.log(source.padEnd(26), rate(1).toFixed(1).padStart(9), monthGb.toFixed(2).padStart(14));
    }
  };
}
