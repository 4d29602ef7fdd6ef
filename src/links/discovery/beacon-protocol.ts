import { createHash, randomBytes } from "node:crypto";
import { z } from "zod";
import { parseJson } from "../../host/json.ts";
import { membershipJson, nodeName, printable } from "../../pve/membership.ts";
import type { Membership } from "../../pve/types.ts";

/**
 * The beacon uses the ports of corosync's links 0 to 7, which a cluster's tailnet policy allows anyway
 * (docs/dev/facts/proxmox.md#ports-and-services).
 */
export const BEACON_PORTS = [5405, 5406, 5407, 5408, 5409, 5410, 5411, 5412] as const;

/** The port of link 0, which corosync holds on a cluster node. */
export const LINK0_PORT = 5405;

/** One JSON datagram. `tailmox`, `nonce` and the request kinds must keep their meaning in all future versions. */
export type Packet =
  | z.output<typeof packetJson>
  /** A packet of another protocol version is parsed as this kind, and is answered with it. */
  | {
      readonly kind: "other version";
      readonly nonce: string;
      readonly speaks: number;
      readonly asks: boolean;
    };

/** One part of a host's facts. Node lists and keys do not fit into a single datagram. */
export interface Part {
  readonly part: number;
  readonly parts: number;
  /** The digest of the complete text. */
  readonly whole: string;
  readonly text: string;
}

export const SPEAKS = 1;

/** With the IP and UDP headers, this fits into the tunnel's 1280 bytes (docs/dev/facts/tailscale.md#paths). */
export const LONGEST_PACKET = 1_190;

/**
 * Serialises a packet. `padTo` makes a request as long as its longest reply, so that no host can serve as an amplifier.
 */
export function writePacket(packet: Packet, padTo = 0): string {
  const bare = JSON.stringify({ tailmox: SPEAKS, ...packet });
  const missing = padTo - bare.length - ',"pad":""'.length;
  return missing <= 0 ? bare : JSON.stringify({ tailmox: SPEAKS, ...packet, pad: " ".repeat(missing) });
}

/** Parses a datagram. Returns undefined if it is not from tailmox. */
export function readPacket(text: string): Packet | undefined {
  if (text.length > LONGEST_PACKET) return undefined;
  const json = parseJson(text);
  const head = headJson.safeParse(json).data;
  if (!head) return undefined;
  const { tailmox: speaks, nonce, kind } = head;
  if (speaks === SPEAKS) return packetJson.safeParse(json).data;
  // Only requests are answered, so that two hosts cannot keep answering each other's replies.
  return { kind: "other version", nonce, speaks, asks: kind === "echo" || kind === "ask" };
}

/** A nonce cannot be guessed without seeing the packets, so a reply that contains it is genuine. */
export function newNonce(): string {
  return randomBytes(16).toString("hex");
}

/** Splits the facts into parts that each fit into a datagram. */
export function splitFacts(facts: BeaconFacts): readonly Part[] {
  const bytes = Buffer.from(JSON.stringify(facts));
  const whole = createHash("sha256").update(bytes).digest("hex").slice(0, 16);
  const parts = Math.max(1, Math.ceil(bytes.length / PART_BYTES));
  return Array.from({ length: parts }, (_, part) => ({
    part,
    parts,
    whole,
    text: bytes.subarray(part * PART_BYTES, (part + 1) * PART_BYTES).toString("base64"),
  }));
}

/** Reassembles the facts from parts in any order. Returns undefined if a part is missing or the result is invalid. */
export function joinFacts(pieces: readonly Part[]): BeaconFacts | undefined {
  const sorted = [...pieces].sort((a, b) => a.part - b.part);
  if (sorted.length !== pieces[0]?.parts) return undefined;
  const text = Buffer.concat(sorted.map((piece) => Buffer.from(piece.text, "base64"))).toString();
  return parseFacts(parseJson(text));
}

/** In base64 and with the other fields, a part stays below LONGEST_PACKET. */
const PART_BYTES = 750;
/** A cluster of 64 nodes needs ten parts. */
const MOST_PARTS = 32;

const nonce = z.string().regex(/^[0-9a-f]{32}$/);
const whole = z.string().regex(/^[0-9a-f]{16}$/);
const part = z
  .int()
  .min(0)
  .max(MOST_PARTS - 1);

const headJson = z.object({ tailmox: z.int().min(1).max(1_000), nonce, kind: z.string() });

const packetJson = z.discriminatedUnion("kind", [
  // "bye" stops the echo service that `echoByShell` has started.
  z.object({ kind: z.enum(["echo", "echoed", "bye"]), nonce }),
  // `whole` is the digest of the text that the client has begun to read. It is absent for part 0.
  z.object({ kind: z.literal("ask"), nonce, part, whole: whole.optional() }),
  z.object({
    kind: z.literal("told"),
    nonce,
    part,
    parts: z.int().min(1).max(MOST_PARTS),
    whole,
    text: z.base64().max(LONGEST_PACKET),
  }),
]);

/** What a host tells its peers while tailmox runs on it. Peers may run another release, so their names must stay. */
export type BeaconFacts = Readonly<z.output<typeof factsJson>>;

/** Validates the facts that a peer sent. Returns undefined if they are invalid. */
export function parseFacts(json: unknown): BeaconFacts | undefined {
  return factsJson.safeParse(json).data;
}

const membership: z.ZodType<Membership> = membershipJson;

const factsJson = z.object({
  /** The host's Proxmox node name. */
  node: nodeName,
  /** The versions of tailmox and of Proxmox VE. */
  tailmox: printable,
  pve: printable,
  /** The host's cluster membership. It is absent while the host is creating or joining a cluster. */
  place: membership.optional(),
  /** The tailnet address of the host that it elects to create the cluster. It is absent until it has decided. */
  elects: z.ipv4().optional(),
  /** `tailmox admit` is running on this node. */
  admits: z.boolean().optional(),
  /** The tailnet address of the host that it is authorizing at this moment. */
  admitted: z.ipv4().optional(),
  /**
   * The type and key of root's public SSH key, while the host waits to be authorized. It is copied into authorized_keys
   * unchanged, so it must have no options, no second line and no comment.
   */
  rootKey: z
    .string()
    .max(1_000)
    .regex(/^(ssh-rsa|ssh-ed25519|ecdsa-sha2-nistp(256|384|521)) AAAA[A-Za-z0-9+/]+={0,2}$/)
    .optional(),
});
