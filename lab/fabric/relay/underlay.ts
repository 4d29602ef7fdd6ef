import { UNDERLAY } from "../underlay.ts";
import { type Batch, batchesOf } from "./batches.ts";
import { descriptorOf, growBuffers, segmentInto } from "./socket-options.ts";

/** The relay's one UDP socket, towards the VXLAN ports in the fabric's namespace. */
export interface Underlay {
  /** Sends in order; what the kernel does not take now waits for it. */
  send(packets: Uint8Array[]): void;
  /** Packets given up because too many waited for the kernel. */
  readonly unsent: () => number;
  readonly receiveBufferBytes: number;
}

export async function openUnderlay(
  receive: (packet: Uint8Array, arrivedMs: number) => void,
): Promise<Underlay> {
  let backlog: Batch[] = [];
  let unsent = 0;
  /** As the kernel was told last. */
  let segmentedBy = 0;

  // Not connected: the kernel chooses the source port of each flow, and kernels differ in how they read a range for it.
  const socket = await Bun.udpSocket({
    hostname: UNDERLAY.relayAddress,
    port: UNDERLAY.port,
    socket: {
      data: gather(receive),
      drain: () => push(),
      error: (_socket, error) => console.error(`underlay: ${error.message}`),
    },
  });

  const fd = descriptorOf(socket);

  function send(packets: Uint8Array[]): void {
    backlog.push(...batchesOf(packets));
    push();
  }

  function push(): void {
    const taken = backlog.findIndex((batch) => !sendBatch(batch));
    backlog = taken === -1 ? [] : backlog.slice(taken);
    while (backlog.length > MOST_WAITING) unsent += backlog.pop()?.packets ?? 0;
  }

  function sendBatch({ bytes, segmentBytes, packets }: Batch): boolean {
    if (packets > 1 ? segmentedBy !== segmentBytes : segmentedBy < segmentBytes) {
      segmentInto(fd, segmentBytes);
      segmentedBy = segmentBytes;
    }
    return socket.send(bytes, UNDERLAY.port, UNDERLAY.fabricAddress);
  }

  return { send, unsent: () => unsent, receiveBufferBytes: growBuffers(fd) };
}

/** Batches. */
const MOST_WAITING = 2_000;

/**
 * Hands packets on, with the time at which they came. Where there are many it holds the program for a moment, so that the
 * next ones are read together, as from a network card: this program goes before all others, and would interrupt the host
 * that is sending for each single packet. What is read together has come evenly over that moment.
 */
function gather(receive: (packet: Uint8Array, arrivedMs: number) => void) {
  const never = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  let gathered: Uint8Array[] = [];
  let lastMs = performance.now();

  function handOn(): void {
    const packets = gathered;
    gathered = [];
    const now = performance.now();
    const passedMs = now - lastMs;
    const apartMs = Math.min(passedMs, PAUSE_MS) / packets.length;
    lastMs = now;
    for (const [place, packet] of packets.entries()) {
      receive(packet, now - (packets.length - 1 - place) * apartMs);
    }
    if (packets.length > BUSY_PACKETS_PER_MS * passedMs) Atomics.wait(never, 0, 0, PAUSE_MS);
  }

  return (_socket: unknown, packet: Uint8Array) => {
    if (gathered.push(packet) === 1) setImmediate(handOn);
  };
}

const BUSY_PACKETS_PER_MS = 4;
const PAUSE_MS = 1;
