import { z } from "zod";
import { line } from "../../host/json.ts";

/**
 * What the monitor tells the page (src/health/monitor/page), and what one monitor takes from another. All times are seconds
 * since 1970, all durations seconds, all ratios 0 to 1. null is "not known", never "no".
 */

const member = line;
const time = z.number();
const seconds = z.number().nonnegative();
const ratio = z.number().min(0).max(1);

/** As `FindingReport` of src/health/finding.ts. */
const finding = z.object({
  id: z.string().regex(/^[a-z-]{1,40}$/),
  level: z.enum(["broken", "danger", "advice"]),
  members: z.array(member),
  what: line,
  why: line,
  fix: line,
  fixable: z.boolean(),
});

const guest = z.object({
  /** Its number. */
  guest: z.string().regex(/^\d{1,9}$/),
  name: line.nullable(),
  /** Where it runs. */
  node: member,
});

/** `GET /api/view`: the whole cluster, as the member sees it that was asked. */
export const clusterView = z.object({
  time,
  /** The member whose monitor answers. */
  asked: member,
  cluster: line,
  verdict: z.object({
    level: z.enum(["healthy", "advice", "danger", "broken"]),
    /** One short sentence. */
    text: line,
    /** How many more members may fail before nothing can be changed. */
    mayFail: z.number().int().nonnegative().nullable(),
    /** The same as a sentence, which names who may not fail where others may; absent where nobody knows. */
    spare: line.optional(),
    /** Since when the level is what it is. */
    since: time,
    /** When the oldest was read of what it rests on; earlier monitors do not tell it. */
    asOf: time.optional(),
  }),
  members: z.array(
    z.object({
      name: member,
      /** The one that was asked. */
      here: z.boolean(),
      /** corosync hears it. */
      online: z.boolean().nullable(),
      /** It is off, and may be; earlier monitors do not tell it. */
      offOnPurpose: z.boolean().optional(),
      /** Its own monitor answered; without it nothing is known of what only that member sees. */
      monitor: z.boolean(),
      /** On link 0. */
      address: line,
      /** Version of Proxmox VE. */
      pve: line.nullable(),
      /** Version of Tailscale; earlier monitors do not tell it. */
      tailscale: line.nullable().optional(),
      /** Expected time of a small change in /etc/pve that is made there. */
      writeSeconds: seconds.nullable(),
    }),
  ),
  /** One for each ordered pair: both ends may see it differently. */
  links: z.array(
    z.object({
      from: member,
      to: member,
      rttSeconds: seconds.nullable(),
      lossRatio: ratio.nullable(),
      path: z.enum(["direct", "relay", "unknown"]),
      up: z.boolean().nullable(),
    }),
  ),
  ring: z.object({
    /** In the order in which corosync's token goes round, from the lowest node id. */
    order: z.array(member),
    /** Expected time of a small change in /etc/pve, on average over the members. */
    writeSeconds: seconds.nullable(),
  }),
  /** Worst first. */
  findings: z.array(finding),
  copies: z.array(
    guest.extend({
      kind: z.enum(["replica", "backup"]),
      /** The member or the storage that has the copy; "" where a backup failed before it had one. */
      place: line,
      /** Of the last good copy; null for none, or not known. */
      time: time.nullable(),
      ok: z.boolean(),
    }),
  ),
  /** Those of `tailmox copy` that are not whole yet. Older monitors tell none. */
  firstCopies: z
    .array(z.object({ guest: line, node: member, target: member, words: line, ok: z.boolean() }))
    .default([]),
  /** The last `tailmox takeover --rehearse` for each member. */
  rehearsals: z.array(z.object({ node: member, time, words: line, ok: z.boolean() })).default([]),
  /** Guests of which no member knows a backup. */
  notSaved: z.array(guest),
  /** The member that calls the heartbeat's address; null where none does. */
  heartbeat: member.nullable().default(null),
  /** Newest first. */
  events: z.array(z.object({ time, level: z.enum(["good", "advice", "danger", "broken"]), text: line })),
});

export type ClusterView = z.infer<typeof clusterView>;

export const SPANS = ["day", "month", "year"] as const;
export type Span = (typeof SPANS)[number];

/** `GET /api/history?span=day`: figure I of each list is of `start + I * stepSeconds` and the step after it. */
export const historyView = z.object({
  span: z.enum(SPANS),
  start: time,
  stepSeconds: z.number().positive(),
  lines: z.array(
    z.object({
      from: member,
      to: member,
      rttSeconds: z.array(seconds.nullable()),
      lossRatio: z.array(ratio.nullable()),
    }),
  ),
  /** Share of the time in which the member that was asked had a quorum. */
  quorate: z.array(ratio.nullable()),
});

export type HistoryView = z.infer<typeof historyView>;
