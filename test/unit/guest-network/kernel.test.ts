import { expect, test } from "bun:test";
import { dhcpConfig } from "../../../src/guest-network/kernel/dhcp.ts";
import type { Link } from "../../../src/guest-network/kernel/facts.ts";
import { lansWithBridge } from "../../../src/guest-network/kernel/gateway.ts";
import { socketOf } from "../../../src/guest-network/kernel/proxy-port.ts";

const lan = {
  id: 2,
  subnet: "10.20.4.0/22",
  gateway: "10.20.7.254",
  gatewayMac: "02:aa:00:00:00:01",
  bridges: {},
};

function devices(...links: (Partial<Link> & Pick<Link, "ifname">)[]) {
  return {
    namespaces: [],
    links: new Map(links.map((link) => [link.ifname, { flags: [], mtu: 9000, ...link }])),
  };
}

test("the proxy's port joins its VLAN as a guest's port would", () => {
  const socket = (info_kind: string, vlan_filtering: number) =>
    socketOf(devices({ ifname: "vmbr0", linkinfo: { info_kind, info_data: { vlan_filtering } } }), {
      lan: { ...lan, vlan: 20 },
      bridge: "vmbr0",
      guests: [],
    });
  expect(socket("bridge", 0)).toEqual({ master: "vmbr0v20", mtu: 9000, vlans: [] });
  expect(socket("bridge", 1)).toEqual({
    master: "vmbr0",
    mtu: 9000,
    vlans: ["vlan del dev vethtmx2 vid 1-4094", "vlan add dev vethtmx2 vid 20 pvid untagged"],
  });
  expect(socket("openvswitch", 0)).toBeUndefined();
});

test("a user's device is not taken for an isolated bridge", () => {
  const own = { ifname: "tmx1", address: "02:74:6d:78:00:01" };
  const others = [{ ifname: "tmx2", address: "3c:ec:ef:00:00:01" }, { ifname: "tmx3x" }, { ifname: "vmbr4" }];
  expect(lansWithBridge(devices(own, ...others))).toEqual([1]);
});

test("DHCP serves a subnet whose router is not at its start", () => {
  expect(dhcpConfig(lan, [])).toContain("dhcp-range=10.20.4.0,static,255.255.252.0,10m");
});
