import { createSocket, type RemoteInfo, type Socket } from "node:dgram";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { parseStatus, withTag } from "../../tailnet/cli/tailnet.ts";
import {
  BEACON_PORTS,
  type BeaconFacts,
  type Packet,
  type Part,
  readPacket,
  SPEAKS,
  splitFacts,
  writePacket,
} from "./beacon-protocol.ts";

/** Responds to peers while tailmox runs on this host. */
export interface Responder {
  /** The ports that it holds. The list is empty if other programs hold them all. */
  readonly ports: readonly number[];
  /**
   * Opens a channel from one of these ports to the same port of a peer, as corosync does. `heard` receives the replies.
   * Returns undefined for a port that it does not hold.
   */
  channel(peer: string, port: number, heard: (packet: Packet) => void): Channel | undefined;
  /** Releases a port, so that corosync can bind it. */
  release(port: number): void;
  close(): void;
}

/** Several listeners may wait on the same port of a peer. Each recognises its replies by their nonce. */
interface Listener {
  readonly peer: string;
  readonly port: number;
  readonly heard: (packet: Packet) => void;
}

/** A connection between a local socket and one on the peer. */
export interface Channel {
  send(packet: string): void;
  close(): void;
}

interface AnswerSpec {
  /** This host's tailnet address. */
  readonly address: string;
  readonly tag: string;
  readonly facts: () => Promise<BeaconFacts>;
}

/**
 * Serves echoes and this host's facts to tagged peers, on each of the UDP ports 5405 to 5412 that is free. No secret is
 * needed, because the tunnel authenticates the source address and the local tailscaled knows which addresses have the
 * tag. Tailscale drops packets from elsewhere that claim such a source (docs/dev/facts/tailscale.md#packet-filter). A reply
 * is never longer than its request, and untagged hosts get none.
 */
export async function startResponder(reader: Reader, spec: AnswerSpec): Promise<Responder> {
  const sockets = new Map<number, Socket>();
  const listeners = new Set<Listener>();
  const peers = taggedPeers(reader, spec.tag);
  const inBounds = rateLimit();
  const parts = freshParts(spec.facts);
  await Promise.all([
    peers.refresh(),
    ...BEACON_PORTS.map(async (port) => {
      const socket = await bind(spec.address, port);
      if (!socket) return;
      sockets.set(port, socket);
      socket.on("message", (bytes, from) => {
        hear(socket, port, bytes, from).catch(() => undefined);
      });
    }),
  ]);

  async function hear(socket: Socket, port: number, bytes: Uint8Array, from: RemoteInfo): Promise<void> {
    // This comes first, so that packets with forged source addresses cost nothing.
    if (!peers.has(from.address) || !inBounds(from.address)) return;
    const packet = readPacket(Buffer.from(bytes).toString());
    if (!packet) return;
    for (const { peer, heard, ...on } of listeners)
      if (peer === from.address && on.port === port && from.port === port) heard(packet);
    const answer = await answerTo(packet, parts);
    if (answer === undefined || answer.length > bytes.length || !sockets.has(port)) return;
    socket.send(answer, from.port, from.address, ignored);
  }

  const release = (port: number) => {
    sockets.get(port)?.close();
    sockets.delete(port);
  };
  return {
    get ports() {
      return [...sockets.keys()].sort();
    },
    channel(peer, port, heard) {
      if (!sockets.has(port)) return undefined;
      const listener: Listener = { peer, port, heard };
      listeners.add(listener);
      return {
        send: (packet) => sockets.get(port)?.send(packet, port, peer, ignored),
        close: () => listeners.delete(listener),
      };
    },
    release,
    close: () => {
      for (const port of [...sockets.keys()]) release(port);
    },
  };
}

/** Returns undefined if another program holds the port, or if the address does not exist. */
function bind(address: string, port: number): Promise<Socket | undefined> {
  return new Promise((resolve) => {
    const socket = createSocket("udp4");
    socket.once("error", () => {
      socket.close();
      resolve(undefined);
    });
    socket.bind({ address, port, exclusive: true }, () => {
      // Errors are ignored: if a peer has gone or the tunnel is restarting, the next packet may work.
      socket.removeAllListeners("error").on("error", ignored);
      socket.unref();
      resolve(socket);
    });
  });
}

function ignored(): void {}

async function answerTo(packet: Packet, parts: () => Promise<readonly Part[]>): Promise<string | undefined> {
  const { kind, nonce } = packet;
  if (kind === "echo") return writePacket({ kind: "echoed", nonce });
  if (kind === "other version" && packet.asks) return writePacket({ ...packet, speaks: SPEAKS, asks: false });
  if (kind !== "ask") return undefined;
  const all = await parts();
  // If the facts have changed during the transfer, it starts again with part 0.
  const wanted = packet.whole === undefined || packet.whole === all[0]?.whole ? packet.part : 0;
  const part = all[wanted] ?? all[0];
  return part && writePacket({ kind: "told", nonce, ...part });
}

/** Reads the facts at most once per second, however many peers ask. */
function freshParts(facts: AnswerSpec["facts"]): () => Promise<readonly Part[]> {
  let parts: Promise<readonly Part[]> | undefined;
  return () => {
    if (!parts) {
      parts = facts().then(splitFacts);
      setTimeout(() => {
        parts = undefined;
      }, 1_000).unref();
    }
    return parts;
  };
}

/**
 * Tracks the addresses that have the tag. An unknown address triggers a refresh, at most every 2 s, because its tag may
 * be new. Peers repeat requests that were not answered.
 */
function taggedPeers(reader: Reader, tag: string) {
  let addresses: ReadonlySet<string | undefined> = new Set();
  let notBefore = 0;
  let goodUntil = 0;
  const refresh = async () => {
    notBefore = Number.POSITIVE_INFINITY;
    const answer = await reader
      .run(["tailscale", "status", "--json"], { timeoutMs: 10_000 })
      .catch(() => undefined);
    const status = answer?.exitCode === 0 ? parseStatus(answer.stdout) : undefined;
    if (status) addresses = new Set(withTag(status.peers, tag).map(({ address }) => address));
    notBefore = clock.monotonic() + 2_000;
    goodUntil = clock.monotonic() + 60_000;
  };
  const has = (address: string) => {
    const now = clock.monotonic();
    if (now >= notBefore && (now >= goodUntil || !addresses.has(address))) refresh().catch(() => undefined);
    return addresses.has(address);
  };
  return { refresh, has };
}

/** A peer that tests all ports sends about 60 packets per second. */
const MOST_PER_SECOND = 200;

function rateLimit(): (address: string) => boolean {
  const counts = new Map<string, number>();
  let second = 0;
  return (address) => {
    const now = Math.floor(clock.monotonic() / 1000);
    if (now !== second) counts.clear();
    second = now;
    const count = (counts.get(address) ?? 0) + 1;
    counts.set(address, count);
    return count <= MOST_PER_SECOND;
  };
}
