import { expect, test } from "bun:test";
import type { IncomingMessage } from "node:http";
import { isFromTailnet } from "../../../src/monitor/clients.ts";

const NODES = ["100.64.0.1", "100.64.0.2"];
const LAPTOP = "100.64.0.9";
/** The node is behind its provider's NAT, in whose network it has an address of the tailnet's range. */
const sourceFor = async (address: string) => (address === LAPTOP ? "100.64.0.1" : "100.100.3.4");

function request(remoteAddress: string | undefined, forwarded?: string): IncomingMessage {
  const headers = forwarded === undefined ? {} : { "x-forwarded-for": forwarded };
  return { socket: { remoteAddress }, headers } as IncomingMessage;
}

test.each([
  ["the node itself", request("127.0.0.1")],
  ["another node", request("100.64.0.2")],
  ["a laptop in the tailnet", request(LAPTOP)],
  ["that laptop over HTTPS", request("127.0.0.1", LAPTOP)],
  ["that laptop over HTTPS and IPv6", request("127.0.0.1", "fd7a:115c:a1e0::9")],
])("%s may read the dashboard", async (_, one) => {
  expect(await isFromTailnet(one, NODES, sourceFor)).toBe(true);
});

test.each([
  ["a device on the LAN", request("192.168.2.77")],
  ["that device over HTTPS", request("127.0.0.1", "192.168.2.77")],
  ["that device over HTTPS and IPv6", request("127.0.0.1", "fe80::1")],
  ["that device if it claims to forward for a node", request("192.168.2.77", "100.64.0.2")],
  ["another customer of the provider", request("100.100.3.5")],
  ["a client whose address is unknown", request(undefined)],
])("%s may not", async (_, one) => {
  expect(await isFromTailnet(one, NODES, sourceFor)).toBe(false);
});
