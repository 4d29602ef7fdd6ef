import { z } from "zod";
import { clock } from "../../host/clock.ts";
import type { Gathered } from "../../host/gather.ts";
import { line, parseJson } from "../../host/json.ts";
import type { ConfNode } from "../../pve/corosync/conf.ts";
import type { OwnAnswers } from "./reader.ts";
import { type ClusterView, clusterView } from "./view.ts";

/** TCP, on the address in the tailnet; src/tailnet/policy/needs.ts lets it through. */
export const MONITOR_PORT = 8016;

/** What one monitor tells the others: the raw answers, which are read like those that come by ssh. */
const report = z.object({
  /** Its clock when the quickest part was read, ms since 1970. */
  clockMs: z.number(),
  /** The same of the oldest of what changes within minutes; earlier monitors do not tell it. */
  oldestMs: z.number().optional(),
  answers: z.record(
    z.string().regex(/^[\w.-]{1,60}$/),
    z.object({ exitCode: z.number().int(), stdout: z.string().max(400_000) }),
  ),
  late: z.array(z.string()).default([]),
  /** Findings that somebody was told of, and which member told it. */
  told: z.record(z.string().max(400), line).default({}),
  /** It calls the heartbeat's address. */
  isBeating: z.boolean().default(false),
});

/** What a member has read of itself, at several moments. */
export interface Report extends Gathered, OwnAnswers {
  /** Its clock when it told this. */
  readonly nowMs: number;
}

/** What a monitor has done for all. */
type Spoken = Readonly<Pick<z.infer<typeof report>, "told" | "isBeating">>;

export type PeerReport = Report & Spoken;

/** The text of this member's report. */
export function reportText(own: OwnAnswers, spoken: Spoken, addresses: readonly string[]): string {
  const answers = Object.fromEntries(
    [...own.answers].map(([name, answer]) => [
      name,
      { ...answer, stdout: (PASSED_ON[name] ?? asItIs)(answer.stdout, addresses) },
    ]),
  );
  const { clockMs, oldestMs, late } = own;
  return JSON.stringify({ clockMs, oldestMs, answers, late: [...late], ...spoken });
}

/** What of an answer is no business of the other members. */
const PASSED_ON: Readonly<Record<string, (text: string, addresses: readonly string[]) => string>> = {
  tailnet: membersOnly,
  // Tailscale takes the node's keys out by itself (docs/facts/tailscale.md#status); this does not rely on it.
  prefs: (text) =>
    JSON.stringify({ ...z.looseObject({}).safeParse(parseJson(text)).data, Config: undefined }),
};

const asItIs = (text: string) => text;

/** `tailscale status --json` without the people and devices that are no members: they are nobody's business, and many. */
function membersOnly(text: string, addresses: readonly string[]): string {
  const parsed = z
    .looseObject({
      Peer: z.record(z.string(), z.looseObject({ TailscaleIPs: z.array(z.string()).nullish() })).nullish(),
    })
    .safeParse(parseJson(text));
  if (!parsed.success) return "";
  const { User: _, Peer, ...rest } = parsed.data;
  const members = Object.entries(Peer ?? {}).filter(([, { TailscaleIPs }]) =>
    TailscaleIPs?.some((ip) => addresses.includes(ip)),
  );
  return JSON.stringify({ ...rest, Peer: Object.fromEntries(members) });
}

/** Asks the monitor of a member; undefined where none answers in time, or not in a form that this one knows. */
export async function askMonitor(
  address: string,
  port = MONITOR_PORT,
  withinMs = 5_000,
): Promise<PeerReport | undefined> {
  const sentMs = clock.now();
  try {
    const response = await fetch(`http://${address}:${port}/api/facts`, {
      signal: AbortSignal.timeout(withinMs),
      redirect: "error",
    });
    if (!response.ok) {
      await response.body?.cancel();
      return undefined;
    }
    const gotMs = clock.now();
    const nowMs = Number(response.headers.get(CLOCK_HEADER) ?? Number.NaN);
    const skew = { aheadMs: nowMs - (sentMs + gotMs) / 2, accuracyMs: (gotMs - sentMs) / 2 };
    return readReport(await boundedText(response, LARGEST_BYTES), nowMs, skew);
  } catch {
    return undefined;
  }
}

/** What a member's page shows; undefined where no monitor answers in time. */
export async function askView(
  address: string,
  withinMs: number,
  port = MONITOR_PORT,
): Promise<ClusterView | undefined> {
  try {
    const signal = AbortSignal.timeout(withinMs);
    const response = await fetch(`http://${address}:${port}/api/view`, { signal, redirect: "error" });
    return response.ok ? clusterView.safeParse(await response.json()).data : undefined;
  } catch {
    return undefined;
  }
}

/** "off": the host answers, and nobody listens there. "silent": nothing came. */
export type MonitorState = "on" | "starting" | "off" | "silent";

/** Whether a member's monitor runs right now. */
export async function monitorState(address: string, port = MONITOR_PORT): Promise<MonitorState> {
  try {
    const response = await fetch(`http://${address}:${port}/api/view`, {
      method: "HEAD",
      signal: AbortSignal.timeout(3_000),
      redirect: "error",
    });
    return response.status === 503 ? "starting" : response.ok ? "on" : "silent";
  } catch (error) {
    const isRefused = error instanceof Error && "code" in error && error.code === "ECONNREFUSED";
    return isRefused ? "off" : "silent";
  }
}

/** The member's clock as it answers, ms since 1970: the report itself may be a minute old. */
export const CLOCK_HEADER = "x-clock-ms";

const LARGEST_BYTES = 2_000_000;

/** Throws where more comes: a peer could fill the memory of all. */
async function boundedText(response: Response, most: number): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  let bytes = 0;
  for await (const chunk of response.body ?? []) {
    bytes += chunk.length;
    if (bytes > most) throw new Error("the answer is too long");
    text += decoder.decode(chunk, { stream: true });
  }
  return text;
}

/** The reader writes every minute; figures of one that hangs say nothing of now. */
export const STALE_MS = 150_000;

export function readReport(text: string, nowMs: number, clock: Gathered["clock"]): PeerReport | undefined {
  const parsed = report.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const { clockMs, oldestMs = clockMs, answers, late, ...spoken } = parsed.data;
  // Without a clock it is of another version.
  if (!(Math.abs(nowMs - clockMs) <= STALE_MS)) return undefined;
  return {
    answers: new Map(Object.entries(answers)),
    late: new Set(late),
    clockMs,
    oldestMs,
    nowMs,
    clock,
    ...spoken,
  };
}

/** With the echoes by node id, as the checks know them; the reader has them by address. */
export function withIds<T extends Pick<Gathered, "answers">>(gathered: T, nodes: readonly ConfNode[]): T {
  const byAddress = new Map(nodes.map(({ id, links }) => [`echo-${links.get(0)}`, `echo-${id}`]));
  const answers = new Map(
    [...gathered.answers].map(([name, answer]) => [byAddress.get(name) ?? name, answer]),
  );
  return { ...gathered, answers };
}
