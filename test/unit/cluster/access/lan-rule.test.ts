import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { lanAccessOf } from "../../../../src/cluster/access/lan-rule.ts";
import { ownLanOf } from "../../../../src/cluster/own-lan.ts";
import { admits, parseFirewall, withoutHostRules } from "../../../../src/pve/firewall.ts";

const LAN = "192.168.1.0/24";

function edited(host: string, network = LAN, cluster = ""): string {
  const access = lanAccessOf(network, [cluster], host);
  return access.kind === "outdated" ? access.text : host;
}

const kindWith = (cluster: string, host = "") => lanAccessOf(LAN, [cluster], host).kind;
const isOpen = (host: string, from = LAN, cluster = "") =>
  admits({ cluster: parseFirewall(cluster), host: parseFirewall(host) }, from);

describe("the rule for a node's LAN", () => {
  test("is added although the firewall is off, admits only that LAN, and is added once", () => {
    const text = edited("");
    expect(isOpen(text)).toBe(true);
    expect(isOpen(text, "192.168.2.7")).toBe(false);
    expect(kindWith("", text)).toBe("settled");
  });

  test("comes after the owner's rules, so that they still apply", () => {
    const lines = edited("[RULES]\nIN DROP -source 192.168.1.66\n\n[OPTIONS]\nenable: 1\n").split("\n");
    expect(lines.findIndex((line) => line.includes("tailmox"))).toBe(2);
  });

  test("leaves every other byte as it was, also after its removal (property)", async () => {
    const line = fc.constantFrom(
      "[RULES]",
      "[rules] ",
      "[OPTIONS]",
      "enable: 1",
      "",
      " ",
      "# é",
      "IN Ping(DROP)",
    );
    await fc.assert(
      fc.property(fc.array(line, { maxLength: 8 }), (lines) => {
        const before = lines.join("\n");
        const after = edited(before);
        expect(isOpen(after)).toBe(true);
        expect(withoutHostRules(after, (one) => one.includes("tailmox"))).toBe(before);
      }),
      { numRuns: 2_000 },
    );
  });

  test.each(["203.0.113.0/24", "100.72.0.0/16"])(
    "never admits a provider's network such as %s",
    (network) => {
      expect(edited("", network)).toBe("");
      expect(edited(edited(""), network)).toBe("");
    },
  );

  test("follows the node to another LAN", () => {
    expect(edited(edited(""), "10.1.0.0/16")).toBe(edited("", "10.1.0.0/16"));
  });

  test("stays as its owner has disabled or narrowed it", () => {
    const text = edited("");
    for (const own of [text.replace("IN ", "|IN "), text.replace(LAN, "192.168.1.5")])
      expect(lanAccessOf("10.1.0.0/16", [""], own).kind).toBe("settled");
  });

  test.each([
    "[IPSET management]\n192.168.0.0/16\n",
    `[ALIASES]\nlocal_network ${LAN}\n`,
    "[RULES]\nIN SSH(ACCEPT)\nIN ACCEPT -p tcp -dport 8000:8010\nIN DROP\n",
    `[IPSET office]\n${LAN}\n[group admin]\nIN ACCEPT -source +dc/office\n[RULES]\nGROUP admin\n`,
  ])("is not needed with %j", (cluster) => expect(kindWith(cluster)).toBe("settled"));

  test.each([
    "[ALIASES]\nlocal_network 10.9.0.0/24\n",
    "[IPSET management]\n!192.168.1.66\n",
    "[RULES]\nIN SSH(REJECT) -source 192.168.1.128/25\n",
    "[RULES]\nIN DROP -source 192.168.1.5-192.168.1.9\n",
    "[group shut]\nIN DROP -p tcp -dport 8006\n[RULES]\nGROUP shut -i vmbr0\n",
  ])("does not override the datacenter's restriction %j", (cluster) => {
    expect(kindWith(cluster)).toBe("restricted");
    expect(lanAccessOf(LAN, ["", cluster], "").kind).toBe("restricted");
  });

  test.each([
    "[RULES]\n|IN DROP\nOUT DROP\nIN DROP -p udp\nIN DROP -p tcp -dport 25\nIN DROP -source 10.0.0.0/8\n",
    "[RULES]\nIN SSH(ACCEPT)\n",
    "[RULES]\nIN ACCEPT -i vmbr9\n|IN ACCEPT\n",
  ])("is needed with %j", (cluster) => expect(kindWith(cluster)).toBe("outdated"));
});

test("a host's own LAN is that of its name, then that of its former address, then that of its router", () => {
  const lans = [
    { device: "vmbr1", address: "10.10.10.1", network: "10.10.10.0/24" },
    { device: "vmbr0", address: "192.168.1.11", network: LAN },
  ];
  const find = (hosts: string, gateway: string, among = lans) =>
    ownLanOf("pve1", hosts, among, [gateway])?.address;
  expect(find("10.10.10.1 pve1\n", "192.168.1.1")).toBe("10.10.10.1");
  expect(find("10.10.10.9 pve1.lan\n100.64.0.1 pve1\n", "192.168.1.1")).toBe("10.10.10.1");
  expect(find("172.16.0.9 pve1.lan\n100.64.0.1 pve1\n", "192.168.1.1")).toBe("192.168.1.11");
  // The bridge for the guests of a rented host is not its LAN.
  expect(find("100.64.0.1 pve1\n", "203.0.113.1", lans.slice(0, 1))).toBeUndefined();
});
