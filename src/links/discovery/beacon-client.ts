import { createSocket } from "node:dgram";
import { clock } from "../../host/clock.ts";
import { type Argv, type Reader, UDP_ECHO } from "../../host/host.ts";
import {
  BEACON_PORTS,
  type BeaconFacts,
  joinFacts,
  LONGEST_PACKET,
  newNonce,
  type Packet,
  type Part,
  readPacket,
  writePacket,
} from "./beacon-protocol.ts";
import type { Line, Responder } from "./beacon-responder.ts";

export interface BeaconAnswer {
  /** Each of UDP 5405 to 5412. */
  readonly echoes: ReadonlyMap<number, Echo>;
  /** A tailmox answers there, if only to another port here than corosync uses. */
  readonly answers?: boolean;
  /** Absent when no tailmox answers there, or one in the middle of a change. */
  readonly facts?: BeaconFacts;
  /** A tailmox answers there with this other version of the protocol. */
  readonly otherVersion?: number;
}

interface AskOptions {
  /** Default 3000. */
  readonly timeoutMs?: number;
  /**
   * Where this process answers itself: its ports are then tried from the same port on this side, the very pair that
   * corosync uses, so that an echo proves both directions. Without it the answers come to a random port, which does not
   * show whether 5405 to 5412 are open here.
   */
  readonly from?: Responder;
  /** Called once it is known whether a tailmox answers there, seconds before silent ports have timed out. */
  readonly heard?: (somebody: boolean) => void;
}

/** Tries all eight ports of a peer at once, and reads its facts where one answers. Never throws. */
export async function askBeacon(
  ownAddress: string,
  peerAddress: string,
  { timeoutMs = 3_000, from }: AskOptions = {},
): Promise<BeaconAnswer> {
  const ends = { own: ownAddress, peer: peerAddress };
  const deadline = clock.monotonic() + timeoutMs;
  return ask(ends, from, () => clock.monotonic() >= deadline);
}

/** Reads a peer's facts, and ends when they are there. Ports that have not answered by then count as silent. */
export async function askFacts(
  ownAddress: string,
  peerAddress: string,
  timeoutMs = 3_000,
): Promise<BeaconAnswer> {
  const ends = { own: ownAddress, peer: peerAddress };
  const deadline = clock.monotonic() + timeoutMs;
  let isRead = false;
  return ask(
    ends,
    undefined,
    () => isRead || clock.monotonic() >= deadline,
    () => {
      isRead = true;
    },
  );
}

async function ask(
  ends: Ends,
  from: Responder | undefined,
  isOver: () => boolean,
  read?: () => void,
): Promise<BeaconAnswer> {
  let reading: Promise<FactsAnswer> | undefined;
  let lastWordBy = Number.POSITIVE_INFINITY;
  const isLate = () => isOver() || (!reading && clock.monotonic() >= lastWordBy);
  // A tailmox uses all ports that corosync leaves free, so none runs where one of those is refused. The others may stay
  // silent: a kernel sends a few refusals at once, and then one a second (icmp(7), icmp_ratelimit).
  const noneRuns = () => {
    if (!reading) lastWordBy = Math.min(lastWordBy, clock.monotonic() + LAST_WORD_MS);
  };
  const tries = BEACON_PORTS.map(async (port): Promise<[number, Echo]> => {
    // The first port that answers is enough.
    const answered = () => {
      reading ??= readFacts(ends, port, isOver).finally(read);
    };
    const echo = await tryPort(ends, port, { isOver: isLate, from, answered });
    if (echo === "refused" && port !== LINK0) noneRuns();
    return [port, echo];
  });
  const echoes = new Map(await Promise.all(tries));
  return { echoes, answers: reading !== undefined, ...(await reading) };
}

/** Room for an answer that comes a little after a refusal. */
const LAST_WORD_MS = 300;
/** Link 0's, which a member's corosync holds. */
const LINK0 = 5405;

type FactsAnswer = Pick<BeaconAnswer, "facts" | "otherVersion">;

/** Asks part after part; the first one says how many there are. */
async function readFacts(ends: Ends, port: number, isOver: () => boolean): Promise<FactsAnswer> {
  const nonce = newNonce();
  let pieces = new Map<number, Part>();
  let otherVersion: number | undefined;
  const line = await connect(ends, port, (packet) => {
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
    for (const part of asked) line.send(writePacket({ kind: "ask", nonce, part, whole }, LONGEST_PACKET));
    // Part 0 brings the number of the others: they are asked for at once.
    await beforeNext(() => isSettled() || (asked.length === 1 && !wanted().includes(asked[0] ?? 0)));
  }
  line.close();
  if (otherVersion !== undefined) return { otherVersion };
  const facts = joinFacts([...pieces.values()]);
  return facts ? { facts } : {};
}

function missing(pieces: readonly Part[]): number[] {
  const parts = pieces[0]?.parts ?? 1;
  const held = new Set(pieces.map(({ part }) => part));
  return Array.from({ length: parts }, (_, part) => part).filter((part) => !held.has(part));
}

/** The result for one UDP port of a peer. "refused": nothing listens there, but packets travel to the peer and back. */
export type Echo = "echoed" | "silent" | "refused";

/** Two ends in the tailnet. */
export interface Ends {
  readonly own: string;
  readonly peer: string;
}

interface Trying {
  /** True when no more is to be sent. */
  readonly isOver: () => boolean;
  /** Holds the ports on this side, where this process answers itself. */
  readonly from: Responder | undefined;
  /** Called when a tailmox answers there, if only to another port here than corosync uses. */
  readonly answered?: () => void;
  /** What answers is still being started there: a refusal does not count yet. */
  readonly isStarting?: boolean;
}

/**
 * Sends echoes to one port until one came back. Where this process holds the same port on this side, the echo must come
 * from there and back to there, as corosync's packets do: a firewall here that blocks 5405 to 5412 would let an answer
 * to a random port pass.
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
  const mine = from?.line(ends.peer, port, (packet) => {
    echoed ||= packet.nonce === nonce;
  });
  const line = await connect(ends, port, (packet) => {
    refused = packet === "refused";
    if (packet === "refused" || packet.nonce !== nonce || answers) return;
    answers = true;
    answered?.();
  });
  const isSettled = () => isOver() || (refused && !isStarting) || (answers && (echoed || !mine));
  while (!isSettled()) {
    if (!echoed) mine?.send(echo);
    if (!answers) line.send(echo);
    await beforeNext(isSettled);
  }
  mine?.close();
  line.close();
  if (mine ? echoed : answers) return "echoed";
  return refused ? "refused" : "silent";
}

/** Waits until it is time to send again, or there is nothing left to send. */
async function beforeNext(isSettled: () => boolean): Promise<void> {
  const next = clock.monotonic() + AGAIN_MS;
  while (clock.monotonic() < next && !isSettled()) await clock.sleep(10);
}

/** A connected socket: only those get an error when the peer refuses. Without the own address nothing is sent. */
export function connect(
  ends: Ends,
  port: number,
  heard: (packet: Packet | "refused") => void,
): Promise<Line> {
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

/** At least as long as its answer. */
const ECHO_BYTES = 128;
const AGAIN_MS = 300;

interface ShellEchoOptions {
  /** Default 5000. */
  readonly timeoutMs?: number;
  readonly from?: Responder | undefined;
  /** Those to try: default 5405 to 5412. */
  readonly ports?: readonly number[];
}

/**
 * Tries UDP to a host on which no tailmox runs, with an echo service that is started there over ssh for some seconds.
 * Gives the ports that could be tried, none where it did not start: a port that corosync uses there (5405 on a member)
 * is not among them, and is proven only once corosync connects to this host. Never throws.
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
        // It answers on all of its ports from the same moment on.
        if (echo === "echoed") deadline = Math.min(deadline, clock.monotonic() + OTHERS_MS);
        return [port, echo];
      }),
    ),
  );
  await sayBye(ends, tried);
  const held = new Set((await answerer).split("\n").map(Number));
  return new Map([...tried].filter(([port]) => held.has(port)));
}

/** Room for three tries and a long round trip. */
const OTHERS_MS = 1_500;

/** The echo service would end by itself; this ends it at once. */
async function sayBye(ends: Ends, tried: ReadonlyMap<number, Echo>): Promise<void> {
  const [port] = [...tried].find(([, echo]) => echo === "echoed") ?? [];
  if (port === undefined) return;
  const line = await connect(ends, port, () => undefined);
  const bye = writePacket({ kind: "bye", nonce: newNonce() });
  for (let times = 3; times > 0; times--) line.send(bye);
  line.close();
}
