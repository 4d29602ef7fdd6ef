import { z } from "zod";
import { figuresSchema } from "../health/figures/schema.ts";
import { locatedGuest, situationSchema } from "../health/situation/schema.ts";
import { line } from "../host/json.ts";

/**
 * The JSON that the monitor serves to the dashboard (src/monitor/page) and to `tailmox monitor`. Times are
 * seconds since 1970, durations are seconds, and ratios are from 0 to 1. null always means unknown.
 */

const member = line;
const time = z.number();
const seconds = z.number().nonnegative();
const ratio = z.number().min(0).max(1);

/** This matches `FindingReport` in src/health/finding.ts. */
const finding = z.object({
  id: z.string().regex(/^[a-z-]{1,40}$/),
  level: z.enum(["broken", "danger", "advice"]),
  members: z.array(member),
  guest: line.optional(),
  what: line,
  why: line,
  fix: line,
  fixable: z.boolean(),
  hidden: z.literal(true).optional(),
});

const guest = z.object({
  /** The guest's VMID. */
  guest: z.string().regex(/^\d{1,9}$/),
  name: line.nullable(),
  /** The node that owns the guest. */
  node: member,
});

/** The response to `GET /api/view`: the whole cluster as one node sees it. */
export const clusterView = z.object({
  time,
  /** The node that serves this view. */
  asked: member,
  cluster: line,
  /** This dashboard's URL with HTTPS, which it needs to run commands. */
  secureUrl: line.optional(),
  verdict: z.object({
    level: z.enum(["healthy", "advice", "danger", "broken"]),
    text: line,
    /** How many more nodes may fail before quorum is lost. */
    mayFail: z.number().int().nonnegative().nullable(),
    /** `mayFail` as a sentence, which also names any node that must not fail. It is absent if that is unknown. */
    spare: line.optional(),
    /** When the level last changed. */
    since: time,
    /** When the oldest fact behind the verdict was read. */
    asOf: time.optional(),
  }),
  /** The same answer as that of `tailmox status`. */
  situation: situationSchema.optional(),
  /** The answers to the owner's questions, as `tailmox status` gives them. */
  figures: figuresSchema.optional().catch(undefined),
  /** A node whose site is not known is in none of them. */
  sites: z.array(z.object({ name: line, nodes: z.array(member), hasQdevice: z.boolean() })).optional(),
  /** It is absent if the guests could not be read. */
  guests: z
    .array(
      locatedGuest.extend({
        /** The newest replica that can be reached, or else the backup from which a failover would restore it. */
        recoveryPoint: z.object({ kind: z.enum(["replica", "backup"]), place: line, time }).nullable(),
        lastTest: z
          .object({ time, outcome: z.enum(["passed", "failed", "skipped"]), message: line })
          .nullable(),
      }),
    )
    .optional(),
  members: z.array(
    z.object({
      name: member,
      /** Whether this is the node that serves the view. */
      here: z.boolean(),
      /** Whether it is in the corosync membership. */
      online: z.boolean().nullable(),
      /** Whether it is offline as planned. */
      offOnPurpose: z.boolean().optional(),
      /** Whether its monitor responded. Without it, the facts that only that node can see are unknown. */
      monitor: z.boolean(),
      /** Its address on link 0. */
      address: line,
      /** The version of Proxmox VE. */
      pve: line.nullable(),
      /** The version of Tailscale. */
      tailscale: line.nullable().optional(),
      /** The expected duration of a small write to /etc/pve on that node. */
      writeSeconds: seconds.nullable(),
    }),
  ),
  /** There is one entry per direction, because the two ends may see a link differently. */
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
    /** The nodes in the order in which corosync's token visits them, from the lowest node ID. */
    order: z.array(member),
    /** The expected duration of a small write to /etc/pve, averaged over the nodes. */
    writeSeconds: seconds.nullable(),
  }),
  /** The most severe finding comes first. */
  findings: z.array(finding),
  copies: z.array(
    guest.extend({
      kind: z.enum(["replica", "backup"]),
      /** The node or storage that has the replica or backup. It is "" if a backup failed before it had a target. */
      place: line,
      /** The time of the last success, or null if there is none or it is unknown. */
      time: time.nullable(),
      ok: z.boolean(),
    }),
  ),
  /** The unfinished initial syncs; `words` is the status. */
  firstCopies: z.array(z.object({ guest: line, node: member, target: member, words: line, ok: z.boolean() })),
  /** What becomes of each guest if its node fails. It is null if that could not be read. */
  protection: z
    .object({
      /** When the oldest fact behind it was read. */
      asOf: time,
      guests: z.array(
        guest.extend({
          verdict: z.enum(["starts", "adjusted", "unknown", "blocked", "unprotected"]),
          source: z.enum(["replica", "shared", "backup", "none"]),
          text: line,
          fixes: z.array(line),
          /** Whether it can be reached under its addresses afterwards. It is absent if that is not known. */
          reach: z.object({ isReachable: z.boolean(), text: line, fixes: z.array(line) }).optional(),
        }),
      ),
    })
    .nullable(),
  /** The guests for which no node knows of a backup. */
  notSaved: z.array(guest),
  /** The node that sends the heartbeat, or null if none does. */
  heartbeat: member.nullable(),
  /** The alerts that have been sent, and whose problem is still there. */
  alerts: z
    .array(
      z.object({
        key: line,
        version: z.number(),
        name: line,
        what: line,
        repeats: z.boolean(),
        isDismissed: z.boolean(),
      }),
    )
    .optional(),
  /** The newest event comes first. */
  events: z.array(z.object({ time, level: z.enum(["good", "advice", "danger", "broken"]), text: line })),
});

export type ClusterView = z.infer<typeof clusterView>;

export const SPANS = ["day", "month", "year"] as const;
export type Span = (typeof SPANS)[number];

/**
 * The response to `GET /api/history?span=day`. Value I of each list covers the step from `start + I * stepSeconds`, and
 * `lines` are the links.
 */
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
  /** The fraction of each step in which the serving node had quorum. */
  quorate: z.array(ratio.nullable()),
});

export type HistoryView = z.infer<typeof historyView>;
