import { join } from "node:path";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { ageOfVerdict, openAges } from "../health/age.ts";
import { MONITOR_HTTPS_PORT } from "../health/dashboard-address.ts";
import { CHECKS, diagnose } from "../health/diagnose.ts";
import { figuresOf } from "../health/figures/figures.ts";
import { leads } from "../health/situation/lines.ts";
import { assessSituation } from "../health/situation/situation.ts";
import { clock } from "../host/clock.ts";
import { plain } from "../host/log.ts";
import { knetStats, parseCmap } from "../pve/corosync/cmap.ts";
import { type ConfNode, linkAddress } from "../pve/corosync/conf.ts";
import { sameName } from "../pve/types.ts";
import { watchActions } from "./actions.ts";
import { dropsMail } from "./alerter.ts";
import { badgeOf } from "./badge.ts";
import { readDismissals } from "./dismiss.ts";
import { watchEvents } from "./events.ts";
import { guestRows } from "./guest-rows.ts";
import { isToBeat, openHeartbeat } from "./heartbeat.ts";
import { openHistory } from "./history.ts";
import { openListeners } from "./listeners.ts";
import { openMessenger } from "./messenger.ts";
import { metricsOf } from "./metrics.ts";
import { networkFindingsOf } from "./network.ts";
import { type Channel, hasInternet, type News, openOutbox } from "./notify.ts";
import { watchOverdueNodes } from "./overdue-nodes.ts";
import { askMonitor, MONITOR_PORT, type PeerReport, reportText, STALE_MS, withIds } from "./peers.ts";
import { watchProtection } from "./protection.ts";
import { type OwnAnswers, readAnswers } from "./reader.ts";
import { RUNS_SOCKET } from "./runs/protocol.ts";
import { factsOfAll, lossMeter, readNodes, viewOf } from "./sampler.ts";
import type { Body, Served } from "./server.ts";
import { watchSilentMonitors } from "./silent-monitors.ts";
import { type ClusterView, clusterView, type Span } from "./view.ts";

interface MonitorOptions {
  readonly node: string;
  /** The directory with the reader's results. */
  readonly factsDir: string;
  readonly database: string;
  /** The seconds that a finding must last before an alert is sent. */
  readonly afterS: number;
  readonly channels: readonly Channel[];
  /** The heartbeat URLs, one on each line. */
  readonly heartbeat: string;
  /** Whether to listen on loopback too, where `tailscale serve` adds HTTPS. */
  readonly onLoopback: boolean;
}

/** For how many seconds after a change the cluster counts as changing. */
const CHANGED_S = 30;

interface Monitor {
  round(): Promise<void>;
  readonly served: Served | undefined;
  /** Whether something has just changed, which the other nodes will report soon. */
  readonly isChanging: boolean;
  close(): void;
}

export function startMonitor(options: MonitorOptions): Monitor {
  const news: News[] = [];
  const addNews = (ok: boolean, message: string) => void news.push({ ok, message });
  const history = openHistory(options.database, addNews);
  const outbox = openOutbox(options.channels, history);
  const messenger = openMessenger(options.afterS, history);
  const heartbeat = openHeartbeat(options.heartbeat);
  const loss = lossMeter();
  const listeners = openListeners(options.onLoopback, () => served, addNews);
  const jumps = clockWatch(addNews);
  const ages = openAges();
  const silentMonitors = watchSilentMonitors();
  const overdueNodes = watchOverdueNodes(history);
  const verdicts = watchProtection();
  const changes = watchEvents(history);
  const actions = watchActions(history);
  const names = new Set([options.node]);
  let changed = { state: "", ms: 0 };
  let served: Served | undefined;
  let verdict = verdictNote.catch(undefined).parse(history.noted("verdict"));

  const note = (level: Event["level"], text: string, time = clock.now() / 1000) => {
    console.log(plain(text));
    history.addEvent({ time, level, text });
  };

  async function round(): Promise<void> {
    const passedS = jumps.passedS();
    const own = await readAnswers(options.factsDir);
    const members = readNodes(own?.answers.get("conf")?.stdout ?? "");
    if (!own || !members) {
      served = undefined;
      return;
    }
    const { nodes } = members;
    const here = nodes.find(({ name }) => sameName(name, options.node))?.name ?? options.node;
    const addresses = nodes.map(linkAddress).filter(Boolean);
    const ownAddress = linkAddress(nodes.find(({ name }) => name === here));
    const ownReport = () => {
      const notified = { ...messenger.shared, isBeating: heartbeat.isBeating };
      return onRequest(() => reportText(own, notified, addresses));
    };
    // The other monitors get the new report at once, before this one waits for theirs.
    if (served) served = { ...served, facts: ownReport() };
    await listeners.open(ownAddress);
    const reports = await askAll(
      nodes.filter(({ name }) => name !== here),
      own,
    );
    const nowMs = clock.now();
    const readAt = clock.monotonic() - Math.abs(nowMs - own.clockMs);
    const isFresh = Math.abs(nowMs - own.clockMs) < STALE_MS;
    const self = isFresh ? [[here, { ...own, nowMs, clock: { aheadMs: 0, accuracyMs: 0 } }] as const] : [];
    const answers = new Map([...reports, ...self].map(([name, one]) => [name, withIds(one, nodes)]));
    for (const [name, one] of answers)
      loss.add(name, one.answers.get("stats")?.stdout ?? "", clock.monotonic());
    const facts = factsOfAll({ ...members, here, answers }, loss);
    const guests = verdicts(facts, answers, nowMs);
    const network = networkFindingsOf(facts, own.answers);
    const observed = [
      ...CHECKS.flatMap((check) => check(facts)),
      ...guests.findings,
      ...network,
      ...silentMonitors(facts, clock.monotonic()),
      ...overdueNodes(facts, passedS),
    ];
    const findings = diagnose(facts, [() => observed], ages(facts, clock.monotonic()));
    const {
      situation,
      guests: located,
      findings: marked,
      stated,
    } = assessSituation(facts, findings, guests.assessed, nowMs);
    const view = viewOf(facts, marked, answers, guests.assessed?.cluster);
    const nowS = Math.floor(nowMs / 1000);
    for (const { level, text, time } of [...actions(answers, nowS), ...changes(facts, located, nowS)])
      note(level, text, time);
    const { quorum, prefs, tailnet } = facts.members.find((member) => member.here) ?? {};
    const quorate = quorum?.quorate;
    history.add({ links: view.links, quorate }, nowS);

    const dnsName = tailnet?.self.dnsName;
    const secureUrl = options.onLoopback && dnsName ? `https://${dnsName}:${MONITOR_HTTPS_PORT}/` : undefined;
    const isOnline = () => hasInternet(options.channels, prefs?.loginServer);
    const { events, messages } = await messenger.round({
      ...{ facts, findings, observed, situation, stated, peers: reports, passedS, hasInternet: isOnline },
      dismissals: await readDismissals(options.factsDir),
      figures: () => figuresOf(facts, guests.assessed, nowMs),
      // A phone may not resolve the name.
      page: [secureUrl ?? [], `http://${ownAddress}:${MONITOR_PORT}/`].flat().join("\n"),
    });
    for (const { level, text } of events) note(level, text);
    for (const { message, isFor } of messages) outbox.add(message, isFor);
    // Sending may take long, and the others must know of it if this node fails meanwhile.
    if (served && messages.length > 0) served = { ...served, facts: ownReport() };
    const state = stateOf(facts) + messenger.state;
    if (state !== changed.state) changed = { state, ms: clock.monotonic() };
    const isBeating = (name: string) => (name === here ? heartbeat : reports.get(name))?.isBeating === true;
    const isWanted = isToBeat(view.members, quorate ?? false, isBeating);
    const sent = await Promise.all([
      outbox.flush(dropsMail(facts)),
      heartbeat.beat(isWanted, clock.monotonic(), messenger.stopsHeartbeat?.what),
    ]);
    await outbox.reportFailures(here, isOnline);
    for (const { ok, message } of [...news.splice(0), ...sent.flat()]) note(ok ? "good" : "danger", message);

    if (verdict?.level !== view.verdict.level) {
      verdict = { level: view.verdict.level, since: nowS };
      history.note("verdict", verdict);
    }
    const recent = history.events().toSorted((a, b) => Math.floor(b.time) - Math.floor(a.time));
    const { since } = verdict;
    const full = (): ClusterView => ({
      ...view,
      time: nowS,
      secureUrl,
      situation,
      figures: figuresOf(facts, guests.assessed, nowMs),
      ...(located && {
        guests: guestRows(facts, located, {
          copies: view.copies,
          situation,
          assessed: guests.assessed?.withBackups ?? [],
        }),
      }),
      protection: guests.protection,
      heartbeat: nodes.map(({ name }) => name).find(isBeating) ?? null,
      verdict: {
        ...view.verdict,
        ...(leads(situation) && { text: situation.headline }),
        since,
        asOf: nowS - Math.round(ageOfVerdict(facts, findings[0]) / 1000),
      },
      alerts: [...messenger.open],
      events: recent,
    });
    let made: ClusterView | undefined;
    const whole = () => {
      made ??= full();
      return made;
    };
    // If the host's name was already taken, its name in the tailnet differs.
    if (dnsName !== undefined) names.add(dnsName).add(dnsName.split(".")[0] ?? "");
    const read = (span: Span) =>
      onRequest(() => JSON.stringify(history.read(span, Math.floor(clock.now() / 1000))));
    const spans = { day: read("day"), month: read("month"), year: read("year") };
    const ageMs = () => clock.monotonic() - readAt;
    served = {
      view: onRequest(() => JSON.stringify(whole())),
      ageMs,
      badge: () => badgeOf(whole(), ageMs()),
      runsSocket: options.onLoopback ? join(options.factsDir, RUNS_SOCKET) : undefined,
      metrics: onRequest(() => metricsOf(facts, whole())),
      facts: ownReport(),
      history: (span) => spans[span],
      members: addresses,
      names: [...names],
    };
  }

  return {
    round,
    get served() {
      return served;
    },
    get isChanging() {
      return clock.monotonic() - changed.ms < CHANGED_S * 1_000;
    },
    close() {
      listeners.close();
      history.close();
    },
  };
}

type Event = ClusterView["events"][number];

const verdictNote = clusterView.shape.verdict.pick({ level: true, since: true }).optional();

/** Returns the reports by node name, without the nodes whose monitor did not respond. */
async function askAll(nodes: readonly ConfNode[], own: OwnAnswers): Promise<Map<string, PeerReport>> {
  const links = knetStats(parseCmap(own.answers.get("stats")?.stdout ?? ""));
  const asked = await Promise.all(
    nodes.map(async ({ id, name, links: addresses }) => {
      // A node whose link is down is probably powered off, and waiting for it would delay the alert.
      const withinMs = links.get(id)?.connected === false ? 1_500 : 5_000;
      return [name, await askMonitor(linkAddress({ links: addresses }), MONITOR_PORT, withinMs)] as const;
    }),
  );
  return new Map(asked.flatMap(([name, report]) => (report ? [[name, report]] : [])));
}

/** A fingerprint of the links and the membership, for detecting changes. */
function stateOf({ members }: InspectedCluster): string {
  const heard = members.map(({ links }) => [...(links ?? [])].map(([id, { connected }]) => [id, connected]));
  return JSON.stringify([heard, members.map(({ quorum, silent }) => [quorum?.ringId, silent])]);
}

/** In most rounds, nobody asks for the dashboard, the metrics or the history. */
function onRequest(format: () => string): Body {
  let text: string | undefined;
  return {
    get text() {
      text ??= format();
      return text;
    },
  };
}

/** Measures the time between rounds on the monotonic clock, and reports jumps of the system time. */
function clockWatch(addNews: (ok: boolean, message: string) => void) {
  let last = { ms: clock.monotonic(), wallMs: clock.now() };
  return {
    passedS(): number {
      const now = { ms: clock.monotonic(), wallMs: clock.now() };
      const passedMs = now.ms - last.ms;
      const jumpS = Math.round((now.wallMs - last.wallMs - passedMs) / 1000);
      if (Math.abs(jumpS) >= 30) {
        addNews(false, `This node's clock jumped ${jumpS > 0 ? "forward" : "back"} by ${Math.abs(jumpS)} s`);
      }
      last = now;
      return passedMs / 1000;
    },
  };
}
