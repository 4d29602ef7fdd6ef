/**
 * Decides who may read the dashboard and the metrics. Listening on the tailnet address is not enough, because Linux also
 * accepts packets for it from the LAN (docs/dev/facts/tailscale.md#packet-filter).
 */

import { createSocket } from "node:dgram";
import type { IncomingMessage } from "node:http";
import { isIPv4 } from "node:net";
import { isTailnetAddress } from "../ip.ts";

/** Whether a request comes from this node or through the tunnel. `own` are the addresses of the cluster's nodes. */
export async function isFromTailnet(
  { socket, headers }: IncomingMessage,
  own: readonly string[],
  sourceFor = kernelSourceFor,
): Promise<boolean> {
  const peer = socket.remoteAddress ?? "";
  // `tailscale serve` also accepts connections from the LAN. It passes them on over loopback, and names the client.
  const client = isLoopback(peer) ? String(headers["x-forwarded-for"] ?? peer) : peer;
  if (isLoopback(client) || own.includes(client)) return true;
  if (!isTailnetAddress(client)) return false;
  // Providers use the tailnet's IPv4 range too, so only the route of the reply shows that the client is a peer.
  return !isIPv4(client) || own.includes((await sourceFor(client)) ?? "");
}

export function isLoopback(address: string): boolean {
  return address === "::1" || (isIPv4(address) && address.startsWith("127."));
}

/** The address from which this host would send to another, if it has a route. Connecting a UDP socket sends nothing. */
function kernelSourceFor(address: string): Promise<string | undefined> {
  const socket = createSocket("udp4");
  return new Promise<string | undefined>((resolve) => {
    socket.once("error", () => resolve(undefined));
    socket.once("connect", () => resolve(socket.address().address));
    socket.connect(DISCARD_PORT, address);
  }).finally(() => socket.close());
}

const DISCARD_PORT = 9;
