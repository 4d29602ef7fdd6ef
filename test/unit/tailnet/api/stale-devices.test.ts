import { describe, expect, test } from "bun:test";
import { chooseDevices, staleDevices } from "../../../../src/tailnet/api/devices.ts";
import type { Device } from "../../../../src/tailnet/api/server.ts";

const NOW = Date.parse("2026-03-01T12:00:00Z");

describe("stale devices", () => {
  const old = device("pve2", { id: "old", online: false, lastSeen: "2026-01-05T00:00:00Z" });
  const made = device("pve2", { id: "new", created: "2026-01-06T00:00:00Z" });
  const ids = (devices: readonly Device[]) => staleDevices(devices, NOW).map((stale) => stale.device.id);

  test("a device is stale if it has not been seen since an online device with its hostname was added", () => {
    expect(ids([old, made])).toEqual(["old"]);
  });

  test("a device is not stale merely because it has been offline for a long time", () => {
    expect(ids([old])).toEqual([]);
  });

  test("a device is not stale if its successor is offline, has another tag, or was added while it was still seen", () => {
    expect(ids([old, { ...made, online: false, lastSeen: "2026-02-01T00:00:00Z" }])).toEqual([]);
    expect(ids([old, { ...made, tags: ["tag:tailmox-old"] }])).toEqual([]);
    expect(ids([old, { ...made, created: "2026-01-04T00:00:00Z" }])).toEqual([]);
  });

  test("a device is not stale if it was seen within the hour, is online, or is shared from another tailnet", () => {
    expect(
      ids([
        { ...old, lastSeen: "2026-03-01T11:30:00Z" },
        { ...made, created: "2026-03-01T11:40:00Z" },
      ]),
    ).toEqual([]);
    expect(ids([{ ...old, online: true }, made])).toEqual([]);
    expect(ids([{ ...old, external: true }, made])).toEqual([]);
  });

  test("a device is named in any letter case, by its full name or by its address, and never guessed", () => {
    const named = { ...old, name: "barn", dnsName: "barn.example.ts.net", addresses: ["100.64.0.7"] };
    const choose = (...wanted: string[]) =>
      chooseDevices([named, made], { wanted, nodeAddresses: [], acceptOnline: true }, NOW);
    expect(choose("BARN", "barn.example.ts.net.", "100.64.0.7")).toEqual([{ device: named, why: "named" }]);
    expect(() => choose("PVE2")).toThrow("2 devices are called");
    expect(() => choose("barn.example.org")).toThrow("no tagged device");
  });

  test("a node of this cluster is never chosen automatically, and by name only if the risk is accepted", () => {
    const options = { nodeAddresses: ["100.64.0.7"], acceptOnline: false };
    const member = { ...old, addresses: ["100.64.0.7"] };
    expect(chooseDevices([member, made], { ...options, wanted: [] }, NOW)).toEqual([]);
    const named = { ...options, wanted: ["old"] };
    expect(() => chooseDevices([member, made], named, NOW)).toThrow(
      expect.objectContaining({ code: "E_DEVICE_KEPT" }),
    );
    expect(chooseDevices([member, made], { ...named, acceptOnline: true }, NOW)).toHaveLength(1);
  });
});

function device(hostname: string, over: Partial<Device>): Device {
  return {
    id: hostname,
    hostname,
    name: hostname,
    addresses: ["100.64.0.1"],
    tags: ["tag:tailmox"],
    version: "1.102.3",
    online: true,
    lastSeen: undefined,
    created: "2026-01-01T00:00:00Z",
    keyExpires: undefined,
    authorized: true,
    external: false,
    ...over,
  };
}
