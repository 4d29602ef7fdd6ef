import { expect, test } from "bun:test";
import {
  tailnetAccessOf,
  withoutTailnetRules,
  withTailnetRules,
} from "../../../../src/cluster/access/tailnet-rules.ts";
import { admits, parseFirewall, tailnetVerdicts } from "../../../../src/pve/firewall.ts";
import { needsOf, TUNNEL_PORT } from "../../../../src/tailnet/policy/needs.ts";

const ON = "[OPTIONS]\nenable: 1\n";
const NFTABLES = "[OPTIONS]\nnftables: 1\n";
const PEER = "100.64.0.2";

function firewallOf(cluster: string, host: string, tailscaleFirst = true) {
  return { cluster: parseFirewall(cluster), host: parseFirewall(host), tailscaleFirst };
}

function opened(cluster: string, host: string, tailscaleFirst = true): string {
  return withTailnetRules(host, tailnetAccessOf(firewallOf(cluster, host, tailscaleFirst), [PEER]).missing);
}

test.each([
  ["nftables", NFTABLES, true],
  ["iptables without Tailscale's rules", "", false],
])(
  "with %s, the rules admit all that the tailnet policy needs, and not the LAN",
  (_, host, tailscaleFirst) => {
    const firewall = firewallOf(ON, opened(ON, host, tailscaleFirst), tailscaleFirst);
    const needs = needsOf({
      ...{ tag: "tag:tailmox", admins: ["group:ops"], migration: true, console: true },
      ...{ qdevice: undefined, service: undefined, guests: { subnets: [], users: [] } },
    });
    const verdictOf = tailnetVerdicts(firewall);
    const closed = needs.filter(({ protocol, ports }) =>
      [ports.first, ports.last].some((port) => verdictOf(PEER, protocol, port) !== "accepted"),
    );
    expect(closed).toEqual([]);
    expect(firewall.host.acceptedPorts).toEqual([TUNNEL_PORT]);
    expect(admits(firewall, "192.168.1.0/24")).toBe(false);
    expect(tailnetAccessOf(firewall, [])).toEqual({ missing: [], restricted: [] });
  },
);

test.each([
  ["Tailscale accepts the packets first", ON, ""],
  ["the node's firewall is disabled", ON, `${NFTABLES}enable: 0\n`],
  ["the interface is open", `${ON}[RULES]\nIN ACCEPT -i tailscale0\nIN DROP\n`, NFTABLES],
  [
    "a group admits the nodes",
    `${ON}[RULES]\nGROUP a -i tailscale0\n[group a]\nIN ACCEPT -source ${PEER}\n`,
    NFTABLES,
  ],
  [
    "the usual ports are open",
    `${ON}[RULES]\nIN Ping(ACCEPT)\nIN ACCEPT -p tcp -dport 22,8006,8016,60050\n`,
    NFTABLES,
  ],
])("nothing is lacking if %s", (_, cluster, host) => {
  expect(tailnetAccessOf(firewallOf(cluster, host), [PEER])).toEqual({ missing: [], restricted: [] });
});

test.each([
  [`[IPSET management]\n${PEER}`, "management"],
  ["[IPSET management]\n!100.64.0.77", "management"],
  ["[RULES]\nIN SSH(DROP) -source 100.64.0.77", "management"],
  ["[RULES]\nIN SSH(DROP) -source fd7a:115c:a1e0::77", "management"],
  ["[RULES]\nIN DROP -source +sdn/unknown -p tcp -dport 5950", "management"],
  ["[RULES]\nIN Ping(REJECT)", "ping"],
])("the owner's %j is not overridden by a rule for %s", (settings, what) => {
  const text = opened(`${ON}${settings}\n`, NFTABLES);
  expect(text).toContain("monitor");
  expect(text).not.toContain(what);
});

test.each([
  "",
  `${ON}[RULES]\nIN DROP -i vmbr0\nIN DROP -source 10.0.0.0/8\n`,
  `${ON}[RULES]\nIN ACCEPT -i vmbr0\n|IN ACCEPT\nIN ACCEPT -p icmp -icmp-type echo-reply\n`,
])("a node with nftables gets all rules beside %j", (cluster) => {
  expect(opened(cluster, NFTABLES)).toBe(opened(ON, NFTABLES));
});

test("a disabled or edited rule is not added again, and only the edited one outlasts the removal", () => {
  const text = opened(ON, NFTABLES).replace("IN ", "|IN ").replace("-p tcp", "-source 100.64.0.9 -p tcp");
  expect(opened(ON, text)).toBe(text);
  expect(withoutTailnetRules(text).match(/IN .*/g)).toEqual([expect.stringContaining("100.64.0.9")]);
});

test.each([NFTABLES, NFTABLES.trim(), `[RULES]\nIN SSH(ACCEPT) # mine\n\n${NFTABLES}`])(
  "the removal restores %j",
  (host) => {
    expect(withoutTailnetRules(opened(ON, host))).toBe(host);
  },
);
