/** The files with which transfers announce themselves (src/storage/admission/board.ts). */

import { z } from "zod";
import type { Probe } from "../../host/gather.ts";
import { line, parseJson } from "../../host/json.ts";

/** In the order in which they are served. Somebody is waiting for a "command", "backup" is an archive, and "history" is restore points. */
export const TRANSFER_KINDS = ["command", "current", "backup", "history"] as const;
export type TransferKind = (typeof TRANSFER_KINDS)[number];

export const TICKETS_DIR = "/run/tailmox/transfers";

/** What one new volume takes in a thin pool. The names are LVM's. */
const claimJson = z.object({
  vg: line,
  pool: line,
  /** Its names once it is complete, and before. */
  name: line,
  partial: line,
  bytes: z.number(),
});
export type SpaceClaim = z.output<typeof claimJson>;

const ticketJson = z.object({
  id: line,
  guest: line,
  /** It is missing if the data comes from a seed disk. */
  from: line.optional(),
  to: line,
  kind: z.enum(TRANSFER_KINDS).catch("current"),
  leftBytes: z.number(),
  /** What was left when it began. Earlier releases do not write it. */
  totalBytes: z.number().optional(),
  ownMbit: z.number().positive().optional(),
  needsMbit: z.number().positive().optional(),
  claims: z.array(claimJson),
});
export type Ticket = z.output<typeof ticketJson>;

/** It counts from the boot of the node that has the file, because the time of day may be wrong or jump. */
export const storedTicket = ticketJson.extend({ untilMs: z.number() });

/** Prints each ticket as one line. */
export const TICKETS_PROBE = {
  argv: ["grep", "-E", "-rhs", "--include=*.json", "^", TICKETS_DIR],
  seconds: 5,
} as const satisfies Probe;

/** The monitor reads the tickets up to this long before the uptime. */
const READ_APART_MS = 90_000;

/** What a node is sending, from the output of TICKETS_PROBE and the text of /proc/uptime. */
export function ticketsFrom(node: string, output = "", uptime = ""): Ticket[] {
  const upMs = 1_000 * Number.parseFloat(uptime);
  return output
    .split("\n")
    .flatMap((text) => (text && storedTicket.safeParse(parseJson(text)).data) || [])
    .filter(({ from, untilMs }) => from === node && untilMs > upMs - READ_APART_MS);
}
