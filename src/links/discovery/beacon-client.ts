import { createSocket } from "node:dgram";
import { clock } from "../../host/clock.ts";
import type { Argv, Reader } from "../../host/host.ts";
import { UDP_ECHO } from "../../host/programs.ts";
import {
  BEACON_PORTS,
  type BeaconFacts,
  joinFacts,
  LINK0_PORT,
  LONGEST_PACKET,
  newNonce,
  type Packet,
  type Part,
  readPacket,
  writePacket,
} from "./beacon-protocol.ts";
import type { Channel, Responder } from "./beacon-responder.ts";

export interface BeaconAnswer {
  /** The result for each of the UDP ports 5405 to 5412. */
  readonly echoes: ReadonlyMap<number, Echo>;
  /** tailmox responds on the peer, although perhaps not to the local port that corosync uses. */
  readonly answers?: boolean;
  /** This is absent if tailmox does not respond on the peer, or is in the middle of a change. */
  readonly facts?: BeaconFacts;
  /** The peer's protocol version, if it differs from this one. */
  readonly otherVersion?: number;
}

interface AskOptions {
  /** The default is 3000. */
  readonly timeoutMs?: number;
  /**
   * This process's own responder. With it, each port is tested from the same local port, as corosync would use it, so
   * an echo proves both directions. Without it, replies go to a random port, which does not show whether 5405 to 5412
   * are open here.
   */
  readonly from?: Responder;
  /** Returns as soon as the facts have arrived. Ports without a reply by then count as silent. */
  readonly factsOnly?: boolean;
}

/** Tests all eight ports of a peer concurrently, and reads its facts if one responds. It never throws. */
export async function askBeacon(
  ownAddress: string,
  peerAddress: string,
  { timeoutMs = 3_000, from, factsOnly = false }: AskOptions = {},
): Promise<BeaconAnswer> {
  const ends = { own: ownAddress, peer: peerAddress };
  const deadline = clock.monotonic() + timeoutMs;
  let isRead = false;
  const isOver = () => (factsOnly && isRead) || clock.monotonic() >= deadline;
  const read = () => {
    isRead = true;
  };
  let reading: Promise<FactsAnswer> | undefined;
  let giveUpAt = Number.POSITIVE_INFINITY;
  const isLate = () => isOver() || (!reading && clock.monotonic() >= giveUpAt);
  // tailmox binds every port that corosync leaves free, so one refusal shows that it is not running. The other ports
  // may stay silent, because the kernel limits its refusals to one per second after a burst (icmp(7), icmp_ratelimit).
  const noneRuns = () => {
    if (!reading) giveUpAt = Math.min(giveUpAt, clock.monotonic() + AFTER_REFUSAL_MS);
  };
  const tries = BEACON_PORTS.map(async (port): Promise<[number, Echo]> => {
    // The first port that answers is enough.
    const answered = () => {
      reading ??= readFacts(ends, port, isOver).finally(read);
    };
    const echo = await tryPort(ends, port, { isOver: isLate, from, answered });
    if (echo === "refused" && port !== LINK0_PORT) noneRuns();
    return [port, echo];
  });
  const echoes = new Map(await Promise.all(tries));
  return { echoes, answers: reading !== undefined, ...(await reading) };
}

/** This leaves time for a reply that arrives shortly after a refusal. */
const AFTER_REFUSAL_MS = 300;

type FactsAnswer = Pick<BeaconAnswer, "facts" | "otherVersion">;

/** Requests the facts in parts. The first part says how many there are. */
async function readFacts(ends: Ends, port: number, isOver: () => boolean): Promise<FactsAnswer> {
  const nonce = newNonce();
  let pieces = new Map<number, Part>();
  let otherVersion: number | undefined;
  const channel = await connect(ends, port, (packet) => {
    if (packet === "refused" || packet.nonce !== nonce) return;
    if (packet.kind === "other version") otherVersion = packet.speaks;
    if (packet.kind !== "told") return;
    const [first] = pieces.values();
    if (first && (first.whole !== packet.whole || first.parts !== packet.parts)) pieces = new Map();
    pieces.set(packet.part, packet);
  });
  const wanted = () => missing([...pieces.values()]);
  const isSettled = () => isOver() || otherVersion !== undefined || wanted().length === 0;
  while (!isSettled()) {
    const whole = [...pieces.values()][0]?.whole;
    const asked = wanted();
    for (const part of asked) channel.send(writePacket({ kind: "ask", nonce, part, whole }, LONGEST_PACKET));
    // Once part 0 has given the number of parts, the others are requested without delay.
    await beforeNext(() => isSettled() || (asked.length === 1 && !wanted().includes(asked[0] ?? 0)));
  }
  channel.close();
  if (otherVersion !== undefined) return { otherVersion };
  const facts = joinFacts([...pieces.values()]);
  return facts ? { facts } : {};
}

function missing(pieces: readonly Part[]): number[] {
  const parts = pieces[0]?.parts ?? 1;
  const held = new Set(pieces.map(({ part }) => part));
  return Array.from({ length: parts }, (_, part) => part).filter((part) => !held.has(part));
}

/** The result for one UDP port of a peer. "refused" means that nothing listens there, but packets travel both ways. */
export type Echo = "echoed" | "silent" | "refused";

/** The tailnet addresses of this host and of a peer. */
export interface Ends {
  readonly own: string;
  readonly peer: string;
}

interface Trying {
  /** Returns true when sending should stop. */
  readonly isOver: () => boolean;
  /** This process's own responder, which holds the local ports. */
  readonly from: Responder | undefined;
  /** This is called when tailmox responds on the peer, even if only to a random local port. */
  readonly answered?: () => void;
  /** The peer's echo service is still starting, so a refusal does not count yet. */
  readonly isStarting?: boolean;
}

/**
 * Sends echo requests to one port until one is answered. If this process holds the same port locally, the echo must
 * travel between those two ports, as corosync's packets do. A local firewall that blocks 5405 to 5412 would let a reply
 * to a random port through.
 */
async function tryPort(
  ends: Ends,
  port: number,
  { isOver, from, answered, isStarting = false }: Trying,
): Promise<Echo> {
  const nonce = newNonce();
  const echo = writePacket({ kind: "echo", nonce }, ECHO_BYTES);
  let echoed = false;
  let answers = false;
  let refused = false;
  const mine = from?.channel(ends.peer, port, (packet) => {
    echoed ||= packet.nonce === nonce;
  });
  const channel = await connect(ends, port, (packet) => {
    refused = packet === "refused";
    if (packet === "refused" || packet.nonce !== nonce || answers) return;
    answers = true;
    answered?.();
  });
  const isSettled = () => isOver() || (refused && !isStarting) || (answers && (echoed || !mine));
  while (!isSettled()) {
    if (!echoed) mine?.send(echo);
    if (!answers) channel.send(echo);
    await beforeNext(isSettled);
  }
  mine?.close();
  channel.close();
  if (mine ? echoed : answers) return "echoed";
  return refused ? "refused" : "silent";
}

/** Waits until it is time to send again, or there is nothing left to send. */
async function beforeNext(isSettled: () => boolean): Promise<void> {
  const next = clock.monotonic() + AGAIN_MS;
  while (clock.monotonic() < next && !isSettled()) await clock.sleep(10);
}

/** Opens a connected socket, because only those report a refusal. If the local address is missing, it sends nothing. */
export function connect(
  ends: Ends,
  port: number,
  heard: (packet: Packet | "refused") => void,
): Promise<Channel> {
  return new Promise((resolve) => {
    const socket = createSocket("udp4");
    const close = () => socket.close();
    socket.on("message", (bytes) => {
      const packet = readPacket(bytes.toString());
      if (packet) heard(packet);
    });
    socket.on("error", (error: NodeJS.ErrnoException) => {
      if (error.code === "ECONNREFUSED") heard("refused");
      resolve({ send: () => undefined, close });
    });
    socket.bind({ address: ends.own, port: 0 }, () => {
      socket.connect(port, ends.peer, () => {
        resolve({ send: (packet) => socket.send(packet, () => undefined), close });
      });
    });
  });
}

/** A request must be at least as long as its reply. */
const ECHO_BYTES = 128;
const AGAIN_MS = 300;

interface ShellEchoOptions {
  /** The default is 5000. */
  readonly timeoutMs?: number;
  readonly from?: Responder | undefined;
  /** The ports to test. The default is 5405 to 5412. */
  readonly ports?: readonly number[];
}

/**
 * Tests UDP to a host without a running tailmox, by starting an echo service there over SSH for a few seconds. It
 * returns the ports that the service could bind, or none if it did not start. Port 5405 of a cluster node is not among
 * them, and is proven only when corosync connects to this host. It never throws.
 */
export async function echoByShell(
  shell: Reader,
  ends: Ends,
  { timeoutMs = 5_000, from, ports = BEACON_PORTS }: ShellEchoOptions = {},
): Promise<ReadonlyMap<number, Echo>> {
  let deadline = clock.monotonic() + timeoutMs;
  let ended = false;
  const seconds = String(Math.ceil(timeoutMs / 1000) + 1);
  const argv: Argv = [...UDP_ECHO, ends.peer, ends.own, seconds];
  const answerer = shell
    .run(argv, { timeoutMs: timeoutMs + 5_000 })
    .then(({ stdout }) => stdout)
    .catch(() => "")
    .finally(() => {
      ended = true;
    });
  const isOver = () => ended || clock.monotonic() >= deadline;
  const tried = new Map(
    await Promise.all(
      ports.map(async (port): Promise<[number, Echo]> => {
        const echo = await tryPort(ends, port, { isOver, from, isStarting: true });
        // The service starts answering on all of its ports at the same moment.
        if (echo === "echoed") deadline = Math.min(deadline, clock.monotonic() + OTHERS_MS);
        return [port, echo];
      }),
    ),
  );
  await sayBye(ends, tried);
  const held = new Set((await answerer).split("\n").map(Number));
  return new Map([...tried].filter(([port]) => held.has(port)));
}

/** This leaves time for three attempts and a long round trip. */
const OTHERS_MS = 1_500;

/** Stops the echo service now, instead of waiting for it to time out. */
async function sayBye(ends: Ends, tried: ReadonlyMap<number, Echo>): Promise<void> {
  const [port] = [...tried].find(([, echo]) => echo === "echoed") ?? [];
  if (port === undefined) return;
  const channel = await connect(ends, port, () => undefined);
  const bye = writePacket({ kind: "bye", nonce: newNonce() });
  for (let times = 3; times > 0; times--) channel.send(bye);
  channel.close();
}
