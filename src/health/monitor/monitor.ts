import { readFile } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { messageOf as messageOfError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { undefinedIfMissing } from "../../host/local.ts";
import { plain } from "../../host/log.ts";
import { knetStats, parseCmap } from "../../pve/corosync/cmap.ts";
import type { ConfNode } from "../../pve/corosync/conf.ts";
import type { ClusterFacts } from "../../pve/probes.ts";
import { sameName } from "../../pve/types.ts";
import { ageOfVerdict, isTold, openAges } from "../age.ts";
import { diagnose } from "../diagnose.ts";
import { messageOf, toTell, type Watched, watchedList, watchFindings } from "./alerts.ts";
import { isToBeat, openHeartbeat } from "./heartbeat.ts";
import { openHistory } from "./history.ts";
import { openEars } from "./listeners.ts";
import { metricsOf } from "./metrics.ts";
import { type Channel, mailToRoot, type News, openOutbox, webhook } from "./notify.ts";
import { askMonitor, MONITOR_PORT, type PeerReport, reportText, STALE_MS, withIds } from "./peers.ts";
import { type OwnAnswers, ROUND_S, readAnswers, writtenMs } from "./reader.ts";
import { factsOfAll, lossMeter, readNodes, viewOf } from "./sampler.ts";
import type { Body, Served } from "./server.ts";
import { type ClusterView, clusterView, type Span } from "./view.ts";

interface MonitorPlace {
  readonly node: string;
  /** Where the reader writes. */
  readonly factsDir: string;
  readonly database: string;
  /** How long a finding lasts before it is told. */
  readonly afterS: number;
  readonly channels: readonly Channel[];
  /** The address that is called while the cluster is whole; "" for none. */
  readonly heartbeat: string;
  /** Also on loopback, where `tailscale serve` gives it HTTPS. */
  readonly onLoopback: boolean;
}

/** As the unit starts it (src/health/monitor/install.ts). Goes on until it is ended. */
export async function runMonitor(environment: NodeJS.ProcessEnv): Promise<never> {
  const folder = environment.CREDENTIALS_DIRECTORY;
  const secret = async (name: string) =>
    (folder && (await readFile(join(folder, name), "utf8").catch(undefinedIfMissing))) ?? "";
  const factsDir = "/run/tailmox-monitor";
  const node = hostname().split(".")[0] ?? "";
  const monitor = startMonitor({
    node,
    factsDir,
    database: join(environment.STATE_DIRECTORY ?? "/var/lib/tailmox-monitor", "history.sqlite"),
    afterS: Number(environment.TAILMOX_ALERT_AFTER ?? 120),
    channels: [
      mailToRoot(node),
      ...(await secret("webhooks"))
        .split("\n")
        .filter((line) => line.trim() !== "")
        .map(webhook),
    ],
    heartbeat: (await secret("heartbeat")).trim(),
    onLoopback: environment.TAILMOX_MONITOR_HTTPS === "1",
  });
  process.on("SIGTERM", () => {
    monitor.close();
    process.exit(0);
  });
  for (let round = 0; ; round++) {
    // With so little to do Bun lets its heap grow for hours, to three times of what is used.
    if (round % 10 === 0) Bun.gc(true);
    const seenMs = writtenMs(factsDir);
    await monitor
      .round()
      .catch((error: unknown) => console.error(`a monitoring cycle failed: ${messageOfError(error)}`));
    // The others' news are asked for: they come at the same time, and after a change soon.
    const dueMs = clock.monotonic() + 1_000 * (monitor.isMoving ? MOVING_S : ROUND_S + 5);
    do await clock.sleep(2_000);
    while (clock.monotonic() < dueMs && writtenMs(factsDir) === seenMs);
  }
}

/** Seconds between two rounds while the cluster changes, and for how long after it did. */
const MOVING_S = 3;
const MOVED_S = 30;

interface Monitor {
  /** Reads, asks the others, and tells what is new. */
  round(): Promise<void>;
  readonly served: Served | undefined;
  /** Something has just changed: what the others see of it comes soon. */
  readonly isMoving: boolean;
  close(): void;
}

export function startMonitor(place: MonitorPlace): Monitor {
  const news: News[] = [];
  const say = (ok: boolean, words: string) => void news.push({ ok, words });
  const history = openHistory(place.database, say);
  const outbox = openOutbox(place.channels);
  const heartbeat = openHeartbeat(place.heartbeat);
  const loss = lossMeter();
  const ears = openEars(place.onLoopback, () => served, say);
  const jumps = clockWatch(say);
  const ages = openAges();
  const names = new Set([place.node]);
  let moved = { state: "", ms: 0 };
  let served: Served | undefined;
  let watched: readonly Watched[] = watchedList.catch([]).parse(history.noted("watched"));
  let verdict = verdictNote.catch(undefined).parse(history.noted("verdict"));

  const note = (level: Event["level"], text: string) => {
    console.log(plain(text));
    history.addEvent({ time: clock.now() / 1000, level, text });
  };

  async function round(): Promise<void> {
    const passedS = jumps.passedS();
    const own = await readAnswers(place.factsDir);
    const members = readNodes(own?.answers.get("conf")?.stdout ?? "");
    if (!own || !members) {
      served = undefined;
      return;
    }
    const { nodes } = members;
    const here = nodes.find(({ name }) => sameName(name, place.node))?.name ?? place.node;
    const addresses = nodes.flatMap(({ links }) => links.get(0) ?? []);
    const ownAddress = nodes.find(({ name }) => name === here)?.links.get(0) ?? "";
    const ownReport = () => ({
      text: reportText(own, { told: toldBy(watched), isBeating: heartbeat.isBeating }, addresses),
    });
    // The others need it now, and not when all have answered.
    if (served) served = { ...served, facts: ownReport() };
    await ears.open(ownAddress);
    const told = await askAll(
      nodes.filter(({ name }) => name !== here),
      own,
    );
    const nowMs = clock.now();
    const isFresh = Math.abs(nowMs - own.clockMs) < STALE_MS;
    const self = isFresh ? [[here, { ...own, nowMs, clock: { aheadMs: 0, accuracyMs: 0 } }] as const] : [];
    const answers = new Map([...told, ...self].map(([name, one]) => [name, withIds(one, nodes)]));
    for (const [name, one] of answers)
      loss.add(name, one.answers.get("stats")?.stdout ?? "", clock.monotonic());
    const facts = factsOfAll({ ...members, here, answers }, loss);
    const state = stateOf(facts);
    if (state !== moved.state) moved = { state, ms: clock.monotonic() };
    const findings = diagnose(facts, undefined, ages(facts, clock.monotonic()));
    const view = viewOf(facts, findings, answers);
    const nowS = Math.floor(nowMs / 1000);
    const quorate = facts.members.find((member) => member.here)?.quorum?.quorate;
    history.add({ links: view.links, quorate }, nowS);

    const watch = watchFindings(watched, findings, passedS, place.afterS, (...about) =>
      isTold(facts, ...about),
    );
    for (const { level, what } of watch.came) note(level, what);
    for (const { what } of watch.went) note("good", `Resolved: ${what}`);
    const heard = nodes.map(({ name }) => name).filter((name) => name === here || told.has(name));
    const speakers = { here, heard, total: nodes.length, quorate: quorate ?? false };
    const tell = toTell(watch, speakers, Object.assign({}, ...[...told.values()].map((one) => one.told)));
    if (JSON.stringify(tell.watched.map(lasting)) !== JSON.stringify(watched.map(lasting))) {
      history.note("watched", tell.watched);
    }
    watched = tell.watched;
    if (tell.came.length + tell.went.length > 0) {
      outbox.add(messageOf(tell, view.cluster, `http://${ownAddress}:${MONITOR_PORT}/`));
    }
    const isBeating = (name: string) => (name === here ? heartbeat : told.get(name))?.isBeating === true;
    const sent = await Promise.all([
      outbox.flush(),
      heartbeat.beat(isToBeat(view.members, quorate ?? false, isBeating), clock.monotonic()),
    ]);
    for (const { ok, words } of [...news.splice(0), ...sent.flat()]) note(ok ? "good" : "danger", words);

    if (verdict?.level !== view.verdict.level) {
      verdict = { level: view.verdict.level, since: nowS };
      history.note("verdict", verdict);
    }
    const full = {
      ...view,
      time: nowS,
      heartbeat: heard.find(isBeating) ?? null,
      verdict: {
        ...view.verdict,
        since: verdict.since,
        asOf: nowS - Math.round(ageOfVerdict(facts, findings[0]) / 1000),
      },
      events: [...history.events()],
    };
    const dnsName = facts.members.find((member) => member.here)?.tailnet?.self.dnsName;
    // Where a name was taken already, the tailnet gives another one than the host's.
    if (dnsName !== undefined) names.add(dnsName).add(dnsName.split(".")[0] ?? "");
    served = {
      view: { text: JSON.stringify(full) },
      metrics: { text: metricsOf(facts, full) },
      facts: ownReport(),
      history: kept((span) => JSON.stringify(history.read(span, Math.floor(clock.now() / 1000)))),
      members: addresses,
      names: [...names],
    };
  }

  return {
    round,
    get served() {
      return served;
    },
    get isMoving() {
      return clock.monotonic() - moved.ms < MOVED_S * 1_000;
    },
    close() {
      ears.close();
      history.close();
    },
  };
}

type Event = ClusterView["events"][number];

const verdictNote = clusterView.shape.verdict.pick({ level: true, since: true }).optional();

/** By name; whose monitor did not answer is absent. */
async function askAll(nodes: readonly ConfNode[], own: OwnAnswers): Promise<Map<string, PeerReport>> {
  const links = knetStats(parseCmap(own.answers.get("stats")?.stdout ?? ""));
  const asked = await Promise.all(
    nodes.map(async ({ id, name, links: addresses }) => {
      // Most likely it is off: that is to be said soon.
      const withinMs = links.get(id)?.connected === false ? 1_500 : 5_000;
      return [name, await askMonitor(addresses.get(0) ?? "", MONITOR_PORT, withinMs)] as const;
    }),
  );
  return new Map(asked.flatMap(([name, report]) => (report ? [[name, report]] : [])));
}

/** Who hears whom. */
function stateOf({ members }: ClusterFacts): string {
  const heard = members.map(({ links }) => [...(links ?? [])].map(([id, { connected }]) => [id, connected]));
  return JSON.stringify([heard, members.map(({ quorum, silent }) => [quorum?.ringId, silent])]);
}

/** Which member has told somebody of a finding. */
function toldBy(watched: readonly Watched[]): Record<string, string> {
  return Object.fromEntries(watched.flatMap((one) => (one.toldBy === null ? [] : [[one.key, one.toldBy]])));
}

/** What of a watched finding is worth a write to the disk. */
function lasting({ key, isNoted, toldBy }: Watched): string {
  return `${key} ${isNoted} ${toldBy}`;
}

/** Each history is read once a round, and only if somebody asks. */
function kept(read: (span: Span) => string): Served["history"] {
  const bodies = new Map<Span, Body>();
  return (span) => {
    const body = bodies.get(span) ?? { text: read(span) };
    bodies.set(span, body);
    return body;
  };
}

/** Time as it passes, whatever the clock says; and a word when the clock jumps. */
function clockWatch(say: (ok: boolean, words: string) => void) {
  let last = { ms: clock.monotonic(), wallMs: clock.now() };
  return {
    passedS(): number {
      const now = { ms: clock.monotonic(), wallMs: clock.now() };
      const passedMs = now.ms - last.ms;
      const jumpS = Math.round((now.wallMs - last.wallMs - passedMs) / 1000);
      if (Math.abs(jumpS) >= 30) {
        say(false, `This node's clock jumped ${jumpS > 0 ? "forward" : "back"} by ${Math.abs(jumpS)} s`);
      }
      last = now;
      return passedMs / 1000;
    },
  };
}
