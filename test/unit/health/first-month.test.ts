import { describe, expect, mock, test } from "bun:test";
import type { InspectedNode } from "../../../src/cluster/inspection/inspected.ts";
import { factsOf } from "../../../src/cluster/inspection/node-facts.ts";
import { withControlServerTried } from "../../../src/health/checks/cut-off.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { AFTER_HEADSCALE_LOGOUT } from "../../../src/tailnet/cli/login.ts";
import { parsePrefs, parseStatus } from "../../../src/tailnet/cli/tailnet.ts";
import { clusterOf, OFF, votes } from "./cluster-of.ts";

const find = (...args: Parameters<typeof clusterOf>) => diagnose(clusterOf(...args));

function device(id: number, more: object = {}) {
  const name = `pve${id}`;
  const address = `100.64.0.${id}`;
  return {
    ID: `n${id}`,
    DNSName: `${name}.ts.net.`,
    HostName: name,
    TailscaleIPs: [address],
    Tags: ["tag:tailmox"],
    Online: true,
    ...more,
  };
}

function status(BackendState: string, Self: object = {}, peers: object[] = [device(2), device(3)]) {
  return parseStatus(JSON.stringify({ Version: "1", BackendState, Self, Peer: { ...peers } }));
}

/** The findings on pve1 while it reaches nobody. */
function alone(pve1: Partial<InspectedNode>) {
  return find({ pve1: { quorum: votes([1]), group: [1], ...pve1 }, pve2: OFF, pve3: OFF });
}

/** What pve1 knows from these answers alone. */
function factsFrom(texts: Record<string, string | number>) {
  const answers = Object.entries(texts).map(
    ([name, text]) =>
      [
        name,
        typeof text === "string" ? { exitCode: 0, stdout: text } : { exitCode: text, stdout: "" },
      ] as const,
  );
  const gathered = {
    answers: new Map(answers),
    late: new Set<string>(),
    clockMs: 0,
    clock: { aheadMs: 0, accuracyMs: 0 },
  };
  return factsOf({ name: "pve1", id: 1, address: "100.64.0.1", here: true }, gathered);
}

const ADDRESSES = JSON.stringify([
  { ifname: "vmbr0", addr_info: [{ local: "192.168.1.11", prefixlen: 24 }] },
]);

describe("a node that is logged out", () => {
  const fixWith = (more: Partial<InspectedNode>) =>
    alone({ tailnet: status("NeedsLogin"), ...more }).map(({ fix }) => fix);

  test("is told to log in with the server and the tag of its last login", () => {
    const { login } = factsFrom({ login: '{"loginServer":"https://hs.example.org","tag":"tag:pve"}' });
    expect(fixWith({ login, upMs: 1_000 })).toEqual([
      "on pve1: tailmox up --tag tag:pve --login-server https://hs.example.org (add --auth-key-file FILE to log in with a key). " +
        AFTER_HEADSCALE_LOGOUT,
    ]);
    expect(fixWith({ login: { tag: "tag:tailmox" } })).toEqual([
      "on pve1: tailmox up (add --auth-key-file FILE to log in with a key)",
    ]);
  });

  test("is reminded of both if they are unknown", () => {
    expect(fixWith({})).toEqual([expect.stringMatching(/^on pve1: tailmox up \(.*--login-server and --tag/)]);
    const prefs = parsePrefs('{"ControlURL": "https://hs.example.org"}');
    expect(fixWith({ prefs })[0]).toContain("tailmox up --login-server https://hs.example.org (");
  });
});

describe("a node without internet", () => {
  const ids = (pve1: Partial<InspectedNode>) => alone(pve1).map(({ id }) => id);

  test.each([1_000, 3_600_000])("names only that, %d ms after a boot without it", (upMs) => {
    const { unfitForGuests } = factsFrom({
      addresses: ADDRESSES,
      datacenter: "migration: type=insecure,network=100.64.0.0/10\n",
    });
    expect(unfitForGuests).toEqual([]);
    // corosync waits for the tailnet address, so there are no votes.
    expect(ids({ tailnet: status("NoState"), quorum: undefined, upMs })).toEqual(["no-internet"]);
  });

  test("is told that /etc/pve is read-only unless it has quorum alone", () => {
    const why = (quorate: boolean) =>
      alone({ tailnet: status("NoState"), quorum: votes(quorate ? [1, 2] : [1]) })[0]?.why;
    expect(why(false)).toContain("read-only");
    expect(why(true)).toContain("has quorum without them");
  });

  test("names only that after it has lost the connection", () => {
    expect(ids({ tailnet: status("Running", device(1, { Online: false })) })).toEqual(["no-internet"]);
  });

  test.each([
    [{ kind: "silent", afterMs: 3_000 }, "no-internet"],
    [{ kind: "open", ms: 20 }, "no-quorum"],
  ] as const)("tries the control server while tailscaled has noticed nothing: %j", async (answer, id) => {
    const prefs = parsePrefs('{"ControlURL": "https://hs.example.org"}');
    const pve1 = { tailnet: status("Running", device(1)), prefs, quorum: votes([1]), group: [1] };
    const tryTcp = mock(async () => answer);
    const facts = await withControlServerTried({ tryTcp }, clusterOf({ pve1, pve2: OFF, pve3: OFF }));
    expect(tryTcp).toHaveBeenCalledWith("hs.example.org", 443, 3_000);
    expect(diagnose(facts)[0]?.id).toBe(id);
  });

  test("is not suspected while it reaches the control server, or a node at another site", () => {
    expect(ids({ tailnet: status("Running", device(1)) })).toContain("no-quorum");
    const pve1 = { tailnet: status("Running", device(1, { Online: false })), quorum: votes([1, 2]) };
    expect(find({ pve1, pve2: { quorum: votes([1, 2]) }, pve3: OFF }).map(({ id }) => id)).toEqual([
      "member-away",
      "control-server",
    ]);
  });

  test("is told from one whose tailscaled has stopped", () => {
    const { isTailscaledDown = false } = factsFrom({ tailnet: 1 });
    expect(alone({ tailnet: undefined, isTailscaledDown })).toMatchObject([
      { what: "tailscaled is not running on pve1" },
    ]);
  });
});

test("the old device of a reinstalled node is named with its ID, and other offline devices are not", () => {
  const old = { Online: false, HostName: "pve3", DNSName: "pve3.ts.net." };
  const findWith = (other: object, third: object = {}) =>
    find({
      pve1: { tailnet: status("Running", device(1), [device(2), device(3, third), device(9, other)]) },
    });
  expect(findWith(old)).toMatchObject([
    {
      id: "stale-device",
      members: ["pve3"],
      fix: expect.stringMatching(/tailmox tailnet devices prune n9$/),
    },
  ]);
  expect(findWith({ Online: false })).toEqual([]);
  expect(findWith({ ...old, Online: true })).toEqual([]);
  expect(findWith({ ...old, Tags: [] })).toEqual([]);
  expect(findWith(old, { Online: false })).toEqual([]);
});

describe("a node without a firewall rule for its LAN", () => {
  const files = {
    members: '{"nodename":"pve1","version":1}',
    hosts: "192.168.1.11 pve1.lan\n",
    addresses: ADDRESSES,
    hostFirewall: 1,
  };
  const findWith = (more: Record<string, string | number>) => {
    const { lanAccess, firewall } = factsFrom({ ...files, ...more });
    return find({ pve1: { lanAccess, firewall } });
  };
  const ON = "[OPTIONS]\nenable: 1\n";

  test("can be repaired before and after the firewall is enabled", () => {
    expect(findWith({ firewall: 1 })).toMatchObject([
      { id: "lan-locked-out", what: expect.stringContaining("would block"), repair: {} },
    ]);
    expect(findWith({ firewall: ON })).toMatchObject([
      { what: expect.stringContaining("firewall blocks"), repair: {} },
    ]);
  });

  test("keeps its rule when /etc/hosts no longer names its LAN, and the router is in another network", () => {
    const { lanAccess } = factsFrom({ ...files, firewall: 1 });
    const hostFirewall = lanAccess?.kind === "outdated" ? lanAccess.text : "";
    const uplink = { ifname: "eno1", addr_info: [{ local: "10.66.0.2", prefixlen: 24 }] };
    const addresses = JSON.stringify([uplink, ...JSON.parse(ADDRESSES)]);
    const rewritten = { hosts: "100.64.0.1 pve1\n", addresses, routes: '[{"gateway":"10.66.0.1"}]' };
    expect(findWith({ firewall: ON, hostFirewall, ...rewritten })).toEqual([]);
  });

  test("only loses its old rule after a move to a provider's network", () => {
    const { lanAccess } = factsFrom({ ...files, firewall: 1 });
    const hostFirewall = lanAccess?.kind === "outdated" ? lanAccess.text : "";
    const addresses = ADDRESSES.replace("192.168.1.11", "203.0.113.9");
    expect(findWith({ firewall: ON, hostFirewall, addresses })).toMatchObject([
      { id: "former-lan-rule", repair: { title: expect.stringContaining("remove") } },
    ]);
  });

  test("is left to its owner if the datacenter restricts access", () => {
    const [found] = findWith({ firewall: `${ON}[RULES]\nIN DROP\n` });
    expect(found?.fix).toContain("pvesh create /nodes/pve1/firewall/rules");
    expect(found?.fix).toContain("overrides the datacenter's restrictions");
    expect(found?.repair).toBeUndefined();
  });

  test("is reported once its rule overrides a later restriction, until the owner has decided", () => {
    const { lanAccess } = factsFrom({ ...files, firewall: 1 });
    const hostFirewall = lanAccess?.kind === "outdated" ? lanAccess.text : "";
    const firewall = `${ON}[RULES]\nIN DROP -source 192.168.1.66\n`;
    for (const restricting of [firewall, `${ON}[ALIASES]\nlocal_network 10.9.0.0/24\n`]) {
      const found = findWith({ firewall: restricting, hostFirewall });
      expect(found.map(({ id, repair }) => [id, repair])).toEqual([["lan-rule-overrides", undefined]]);
    }
    for (const decided of [hostFirewall.replace("IN ", "|IN "), hostFirewall.replace(/#.*/, "# mine")])
      expect(findWith({ firewall, hostFirewall: decided })).toEqual([]);
    for (const harmless of [ON, firewall.replace(ON, ""), `${ON}[ALIASES]\nlocal_network 192.168.1.0/24\n`])
      expect(findWith({ firewall: harmless, hostFirewall })).toEqual([]);
  });

  test("is not reported if the files were not read, or the LAN is admitted", () => {
    expect(findWith({})).toEqual([]);
    expect(findWith({ firewall: 1, members: 1 })).toEqual([]);
    expect(findWith({ firewall: `${ON}[IPSET management]\n192.168.1.0/24\n` })).toEqual([]);
  });
});
