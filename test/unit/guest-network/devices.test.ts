import { expect, test } from "bun:test";
import { readDevices, waysInto } from "../../../src/guest-network/learn/devices.ts";
import { plugsOf } from "../../../src/guest-network/learn/plugs.ts";
import { closedGate } from "../../../src/host/gate.ts";
import { type Argv, openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";

const NATIVE = { vlan: 1, flags: ["PVID", "Egress Untagged"] };
const PORTS = [
  { ifname: "eno1", vlans: [NATIVE, { vlan: 10, vlanEnd: 20 }] },
  { ifname: "fwpr100p0", vlans: [NATIVE, { vlan: 2, vlanEnd: 4094 }] },
  { ifname: "tap100i0", vlans: [NATIVE] },
];

/** Guest 100 has a card without a tag, behind Proxmox's firewall. */
async function waysFor(vlan: number, filtering: 0 | 1): Promise<string> {
  const links = [
    { ifname: "vmbr0", linkinfo: { info_kind: "bridge", info_data: { vlan_filtering: filtering } } },
    { ifname: "eno1", master: "vmbr0" },
    { ifname: "fwpr100p0", master: "vmbr0" },
    { ifname: "tap100i0", master: "fwbr100i0" },
  ];
  const run = async (argv: Argv) => {
    const stdout = JSON.stringify(argv[0] === "bridge" ? PORTS : links);
    return { argv, exitCode: 0, stdout, stderr: "", timedOut: false, durationMs: 0 };
  };
  const devices = await readDevices(openHost({ ...localTransport("pve1"), run }, closedGate, noJournal));
  const config = parseGuestConfig("net0: virtio=BC:24:11:00:01:00,bridge=vmbr0,firewall=1\n");
  const { ways } = waysInto(devices, plugsOf({ id: "100", tool: "qm", ...config }), {
    bridge: "vmbr0",
    vlan,
  });
  return ways.map((way) => `${way.device} ${way.vlan ?? "untagged"}`).join(", ");
}

test("a request leaves each port of a VLAN-aware bridge as a guest's frame would", async () => {
  expect(await waysFor(1, 1)).toBe("eno1 untagged, tap100i0 untagged");
  expect(await waysFor(20, 1)).toBe("eno1 20, tap100i0 20");
  expect(await waysFor(21, 1)).toBe("tap100i0 21");
});

test("any other bridge carries every tag", async () => {
  expect(await waysFor(21, 0)).toBe("eno1 21, tap100i0 21");
});
