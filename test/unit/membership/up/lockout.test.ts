import { describe, expect, test } from "bun:test";
import type { Peer } from "../../../../src/cluster/peers.ts";
import type { UserError } from "../../../../src/errors.ts";
import { closedGate } from "../../../../src/host/gate.ts";
import { type Host, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { unanswered } from "../../../../src/links/discovery/contact.ts";
import { assertNoLockout } from "../../../../src/membership/up/lockout.ts";
import type { Decision } from "../../../../src/membership/up/rules.ts";
import type { KnownPeer } from "../../../../src/membership/up/types.ts";
import { fakeHost } from "../../fake-host.ts";
import { known } from "./known-peer.ts";

const CLUSTER_FW = "/etc/pve/firewall/cluster.fw";
const ON = "[OPTIONS]\nenable: 1\n";
const MANAGED = `${ON}[IPSET management]\n192.168.1.0/24\n203.0.113.7\n`;
const ADDRESSES = JSON.stringify([
  { ifname: "vmbr0", addr_info: [{ family: "inet", local: "192.168.1.11", prefixlen: 24 }] },
  { ifname: "eno2", addr_info: [{ family: "inet", local: "198.51.100.2", prefixlen: 24 }] },
  { ifname: "tailscale0", addr_info: [{ family: "inet", local: "100.64.0.1", prefixlen: 32 }] },
]);
const STATUS = JSON.stringify({ Version: "1", BackendState: "Running", Self: {} });

const CREATE: Decision = { kind: "create", why: "it is the first", alone: false, without: [] };

function host(files: Record<string, string>): Host {
  const { transport } = fakeHost(
    { "/etc/hosts": "192.168.1.11 pve1\n", ...files },
    {
      "ip -json address show": ADDRESSES,
      "ip -json route show": JSON.stringify([{ gateway: "198.51.100.1" }]),
      who: "root pts/0 2026-11-23 08:48 (203.0.113.7)\n",
      "tailscale status": STATUS,
      "tailscale debug": '{"NetfilterMode":2}',
    },
  );
  return openHost(transport, closedGate, noJournal);
}

async function stopped(
  own: Record<string, string>,
  decision: Decision = CREATE,
  peers: readonly KnownPeer[] = [],
  resolvesTo: readonly string[] = ["192.168.1.11"],
): Promise<string | undefined> {
  return assertNoLockout(host(own), { node: "pve1", resolvesTo }, decision, peers).then(
    () => undefined,
    (error: UserError) => `${error.message}. ${error.fix}`,
  );
}

describe("before the node's name becomes its tailnet address", () => {
  test("a disabled firewall prevents nothing, whatever its rules are", async () => {
    expect(await stopped({})).toBeUndefined();
    expect(await stopped({ [CLUSTER_FW]: MANAGED.replace("enable: 1", "enable: 0") })).toBeUndefined();
  });

  test("a firewall that would lock out an administrator prevents creating a cluster, and names them", async () => {
    const error = await stopped({ [CLUSTER_FW]: ON });
    expect(error).toContain("lock out a logged-in administrator (203.0.113.7) from pve1");
    expect(error).toContain("pvesh create /nodes/pve1/firewall/rules");
    // This is the rule that the advice creates.
    const rule = "[RULES]\n\nIN ACCEPT -source 203.0.113.7 -p tcp -dport 22,8006\n";
    expect(await stopped({ [CLUSTER_FW]: ON, "/etc/pve/nodes/pve1/host.fw": rule })).toBeUndefined();
    expect(await stopped({ [CLUSTER_FW]: MANAGED })).toBeUndefined();
    const off = { [CLUSTER_FW]: ON, "/etc/pve/nodes/pve1/host.fw": "[OPTIONS]\nenable: 0\n" };
    expect(await stopped(off)).toBeUndefined();
  });

  test("a LAN that only DNS knows gets no rule, so it must be admitted first", async () => {
    const files = { [CLUSTER_FW]: MANAGED.replace("192.168.1.0/24\n", ""), "/etc/hosts": "" };
    expect(await stopped(files)).toContain("would lock out this host's LAN (192.168.1.0/24)");
    const rule = "[RULES]\n\nIN ACCEPT -source 192.168.1.0/24 -p tcp -dport 22,8006\n";
    expect(await stopped({ ...files, "/etc/pve/nodes/pve1/host.fw": rule })).toBeUndefined();
  });

  test("the provider's network of a rented host is never asked for", async () => {
    for (const resolvesTo of ["198.51.100.2", "100.64.0.1"]) {
      const error = await stopped(
        { [CLUSTER_FW]: `${ON}[RULES]\nIN DROP\n`, "/etc/hosts": `${resolvesTo} pve1\n` },
        CREATE,
        [],
        [resolvesTo],
      );
      expect(error).toContain("--source 203.0.113.7 ");
      expect(error).not.toMatch(/198\.51|management/);
    }
  });

  test("a join is checked with the cluster's configuration, and with what this host brings along", async () => {
    const join = (file: string) => {
      const member = known("pve2", "100.64.0.2", {
        contact: { ...unanswered(), shell: host({ [CLUSTER_FW]: file }) },
      });
      return { decision: joinThrough(member.peer), peers: [member] };
    };
    const shut = join(ON);
    expect(await stopped({}, shut.decision, shut.peers)).toContain(
      "would lock out a logged-in administrator",
    );
    // The host's own set is imported as a rule for that node.
    expect(await stopped({ [CLUSTER_FW]: MANAGED }, shut.decision, shut.peers)).toBeUndefined();
    const strict = join(`${ON}[ALIASES]\nlocal_network 203.0.113.0/24\n`);
    expect(await stopped({}, strict.decision, strict.peers)).toContain(
      "would lock out this host's LAN (192.168.1.0/24)",
    );
    const open = join(MANAGED);
    expect(await stopped({ [CLUSTER_FW]: ON }, open.decision, open.peers)).toBeUndefined();
  });

  test("an existing node's name does not change, so nothing is checked", async () => {
    const cluster = {
      name: "c",
      quorate: true,
      expectedVotes: 1,
      presentVotes: 1,
      members: [],
      qdevice: false,
    };
    expect(await stopped({ [CLUSTER_FW]: ON }, { kind: "already member", cluster })).toBeUndefined();
  });
});

function joinThrough(through: Peer): Decision {
  const cluster = {
    name: "c",
    quorate: true,
    expectedVotes: 1,
    presentVotes: 1,
    members: [],
    qdevice: false,
  };
  return { kind: "join", cluster, through, confirmed: true };
}
