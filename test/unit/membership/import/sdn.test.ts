import { expect, test } from "bun:test";
import { mergeNetworks } from "../../../../src/membership/import/sdn.ts";

type Texts = Readonly<Record<string, string>>;

function merge(own: Texts, cluster: Texts) {
  const [mine, theirs] = [own, cluster].map((texts) => (path: string) => texts[path] ?? "");
  const merged = mergeNetworks(mine ?? String, theirs ?? String, {
    node: "pve3",
    withNames: (rules) => rules.replace("GROUP web", "GROUP web-pve3"),
  });
  return { ...merged, after: Object.fromEntries(merged.files) };
}

const OWN: Texts = {
  "sdn/controllers.cfg": "evpn: main\n\tasn 65000\n\tpeers 10.0.0.1\n\n",
  "sdn/dns.cfg": "powerdns: dns\n\tkey secret\n\turl http://10.0.0.1:8081/api/v1/servers/localhost\n\n",
  "sdn/ipams.cfg": "pve: pve\n\nnetbox: box\n\ttoken secret\n\turl https://netbox.example.org/api\n\n",
  "sdn/zones.cfg": "evpn: shop\n\tcontroller main\n\tipam box\n\tvrf-vxlan 10\n\n",
  "sdn/vnets.cfg": "vnet: shopnet\n\tzone shop\n\ttag 11\n\n",
  "sdn/subnets.cfg": "subnet: shop-10.10.0.0-24\n\tvnet shopnet\n\tgateway 10.10.0.1\n\n",
  "sdn/firewall/shopnet.fw": "[OPTIONS]\n\nenable: 1\n\n[RULES]\n\nGROUP web\n",
  "sdn/pve-ipam-state.json":
    '{"zones":{"shop":{"subnets":{"10.10.0.0/24":{"ips":{"10.10.0.5":{"vmid":"100"}}}}},"old":{}}}',
};

test("networks are imported with their controllers, IPAM, DNS, addresses and firewall", () => {
  const { after, comes, left } = merge(OWN, { "sdn/pve-ipam-state.json": '{"zones":{"a":{}}}' });
  expect(Object.keys(after).toSorted()).toEqual(Object.keys(OWN).toSorted());
  expect(after["sdn/firewall/shopnet.fw"]).toContain("GROUP web-pve3");
  expect(after["sdn/zones.cfg"]).toContain("\tnodes pve3\n");
  expect(JSON.parse(after["sdn/pve-ipam-state.json"] ?? "")).toEqual({
    zones: { a: {}, shop: { subnets: { "10.10.0.0/24": { ips: { "10.10.0.5": { vmid: "100" } } } } } },
  });
  expect(comes.join()).toMatch(/network controller "main".*IPAM "box".*network zone "shop"/);
  expect(left).toEqual([]);
});

test("a zone that is identical on both sides is extended to the joining host", () => {
  const zones = `${(OWN["sdn/zones.cfg"] ?? "").trimEnd()}\n\tnodes pve1,pve2\n`;
  expect(merge(OWN, { ...OWN, "sdn/zones.cfg": zones }).after).toEqual({
    "sdn/zones.cfg": zones.replace("pve1,pve2", "pve1,pve2,pve3"),
  });
});

test("the networks of a zone that differs in the cluster are not imported, and are reported", () => {
  const { after, left } = merge(OWN, { "sdn/zones.cfg": "simple: shop\n" });
  expect(after["sdn/vnets.cfg"]).toBeUndefined();
  expect(after["sdn/subnets.cfg"]).toBeUndefined();
  expect(left.join()).toMatch(/network zone "shop": .*virtual network "shopnet", whose zone is not imported/);
});
