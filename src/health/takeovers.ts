import { z } from "zod";
import { isOn, type Section, setting } from "../cluster/section-file.ts";
import { longTime } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { line, parseJson } from "../host/json.ts";
import { nodeName } from "../proxmox/place.ts";
import { copiesIn } from "./replication.ts";

/** What `tailmox takeover` has done, and still has to do. In /etc/pve, so that any member can go on with it. */
export const TAKEOVERS_FILE = "/etc/pve/tailmox-takeovers.json";
export const TAKEOVER_UNIT = "tailmox-takeover.service";

const guest = z.string().regex(/^\d{1,9}$/);

const takeover = z.object({
  guest,
  lost: nodeName,
  /** The member whose service waits for the lost one. */
  keeper: nodeName,
  takenMs: z.number(),
  /** When the copy was made that the guest went on from. */
  copiedMs: z.number(),
  /** The latest time at which it can have written on the lost host. */
  endedMs: z.number().optional(),
  /** Of the ZFS storages that it has disks on. */
  pools: z.array(line),
  /** Those that tailmox has disabled. */
  jobs: z.array(line),
  mustStart: z.boolean(),
  /** "saved": all is safe, but the jobs are still held. "shown": somebody has looked at what is kept. */
  stage: z.enum(["away", "saving", "saved", "kept", "shown"]),
  kept: z.array(
    z.object({
      node: nodeName,
      dataset: z.string().regex(/^\w[\w.:/ -]*\/kept-[\w.-]+$/),
      bytes: z.number(),
      /** The guid of the guest's snapshot that it is a clone of. */
      origin: line.optional(),
    }),
  ),
  trouble: line.optional(),
});
export type Takeover = z.output<typeof takeover>;

const rehearsal = z.object({
  node: nodeName,
  atMs: z.number(),
  guests: z.array(
    z.object({
      guest,
      on: nodeName.nullable(),
      ok: z.boolean(),
      words: line,
      startMs: z.number(),
      ageMs: z.number(),
    }),
  ),
});
export type Rehearsal = z.output<typeof rehearsal>;

const records = z.object({
  schemaVersion: z.literal(1),
  takeovers: z.array(takeover),
  /** The last one of each member. */
  rehearsals: z.array(rehearsal),
});
export type TakeoverRecords = z.output<typeof records>;

/** Undefined for a damaged file. An empty one is left by a power cut while it was made. */
export function parseTakeovers(text: string): TakeoverRecords | undefined {
  if (text === "") return { schemaVersion: 1, takeovers: [], rehearsals: [] };
  return records.safeParse(parseJson(text)).data;
}

/** The service still has work with it. */
export function isOpen({ stage }: Takeover): boolean {
  return stage !== "kept" && stage !== "shown";
}

/** Those that a member has a part in; none where the file is damaged. */
export async function takeoversWith(reader: Reader, node: string): Promise<Takeover[]> {
  const { takeovers = [] } = parseTakeovers((await reader.text(TAKEOVERS_FILE)) ?? "") ?? {};
  return takeovers.filter(
    ({ lost, keeper, kept }) => lost === node || keeper === node || kept.some((one) => one.node === node),
  );
}

/** "104-20261225-171203", in UTC: a guest may be taken over more than once. */
export function nameOf({ guest, takenMs }: Takeover): string {
  return `${guest}-${new Date(takenMs).toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}`;
}

/** "12 min of guest 104". */
export function keptWords({ guest, copiedMs, takenMs, endedMs = takenMs }: Takeover): string {
  return `${longTime(endedMs - copiedMs)} of guest ${guest}`;
}

export function rehearsalWords({ guests }: Rehearsal): string {
  const good = guests.filter(({ ok }) => ok);
  const count = `${good.length} of ${guests.length} guests came up`;
  if (good.length === 0) return count;
  const slowest = Math.ceil(Math.max(...good.map(({ startMs }) => startMs)) / 1000);
  return `${count}, each within ${slowest} s, with data up to ${longTime(Math.max(...good.map(({ ageMs }) => ageMs)))} old`;
}

/** Where a job copies to: one whose guest has come to its target turns round (docs/facts/zfs.md#a-lost-host). */
export function targetOf(job: Section, home: string | undefined): string {
  const target = setting(job, "target") ?? "";
  return target === home ? (setting(job, "source") ?? "") : target;
}

/** A job that is enabled, and has never run from the member that has its guest now: it is new, or HA moved the guest. */
export interface UntriedJob {
  readonly guest: string;
  readonly target: string;
}

/** Of one member, by the text of its REPLICATION_STATE. */
export function untriedJobs(
  home: string,
  homes: ReadonlyMap<string, string>,
  jobs: readonly Section[],
  state: string,
): UntriedJob[] {
  const done = copiesIn(state).filter(({ last_sync: last }) => last > 0);
  return jobs
    .filter((job) => !isOn(job, "disable"))
    .map((job) => ({ guest: job.id.split("-")[0] ?? "", target: targetOf(job, home) }))
    .filter(({ guest }) => homes.get(guest) === home)
    .filter(({ guest, target }) => !done.some((one) => one.guest === guest && one.target === target));
}
