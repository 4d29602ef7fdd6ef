import { expect, test } from "bun:test";
import { qdeviceAddress, withQdevice } from "../../../src/pve/corosync/conf.ts";
import { recordedHost } from "../../recordings/recorded.ts";

const confIn = async (state: string) =>
  (await recordedHost(`pve9/${state}`).text("/etc/pve/corosync.conf")) ?? "";
/** Of two members, as Proxmox wrote it; the same after `pvecm qdevice setup`. */
const TWO = await confIn("removed");
const VOTED = await confIn("third-vote");

test("a QDevice stands in corosync.conf as Proxmox writes it, byte for byte", () => {
  expect(qdeviceAddress(TWO)).toBeUndefined();
  expect(qdeviceAddress(VOTED)).toBe("192.168.1.14");
  const version = (text: string) => /config_version: (\d+)/.exec(text)?.[0] ?? "";
  const own = withQdevice(TWO, "192.168.1.14");
  expect(own.replace(version(own), "")).toBe(VOTED.replace(version(VOTED), ""));
});

test("taken away again it leaves all as it was but the version", () => {
  const back = withQdevice(withQdevice(TWO, "100.64.0.9"), undefined);
  const version = Number(/config_version: (\d+)/.exec(TWO)?.[1]);
  expect(back).toBe(TWO.replace(`config_version: ${version}`, `config_version: ${version + 2}`));
  expect(qdeviceAddress(back)).toBeUndefined();
});

test("one of another host is replaced, also where it was written by hand", () => {
  const device =
    "  device { # the router\n    votes: 1\n    model: net\n    net {\n      host: 10.0.0.1\n    }\n  }\n";
  const byHand = TWO.replace("quorum {\n", `quorum {\n${device}`);
  expect(qdeviceAddress(byHand)).toBe("10.0.0.1");
  expect(withQdevice(byHand, "100.64.0.9")).toBe(withQdevice(TWO, "100.64.0.9"));
});

test("a cluster that decides ties in another way is left alone", () => {
  const ties = TWO.replace("  provider:", "  two_node: 1\n  provider:");
  expect(() => withQdevice(ties, "100.64.0.9")).toThrow("the quorum section sets two_node");
});
