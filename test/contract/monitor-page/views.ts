import { spareSentence } from "../../../src/cluster/votes.ts";
import type { ClusterView, HistoryView, Span } from "../../../src/monitor/view.ts";

/** Answers of a monitor as its schemas (src/monitor/view.ts) have them, for tests of the page alone. */

/** 2026-12-17 21:04 UTC */
export const NOW = 1_797_541_440;
const HOUR = 3600;
const DAY = 24 * HOUR;

const NAMES = ["home", "parents", "vps", "office", "cabin", "garage", "friend"] as const;

/** A healthy cluster of so many members. */
export function healthy(count: number): ClusterView {
  const names = NAMES.slice(0, count);
  return {
    time: NOW,
    asked: "home",
    heartbeat: null,
    cluster: "family",
    verdict: {
      level: "healthy",
      text: `${count} of ${count} votes are present.`,
      ...mayFail(Math.ceil(count / 2) - 1),
      since: NOW - 12 * DAY,
    },
    situation: {
      phase: "normal",
      headline: "3 of 3 guests are running.",
      notes: [],
      nodes: [],
      since: null,
      guests: [],
      next: null,
    },
    sites: names.map((name) => ({ name: `${name}-site`, nodes: [name], hasQdevice: false })),
    guests: [
      {
        ...located("101", "nextcloud", "home"),
        recoveryPoint: { kind: "replica", place: "parents", time: NOW - 720 },
        lastTest: { time: NOW - 3 * DAY, outcome: "passed", message: "started" },
      },
      {
        ...located("102", "homeassistant", "home"),
        recoveryPoint: { kind: "replica", place: "parents", time: NOW - 840 },
        lastTest: null,
      },
      {
        ...located("104", "mail", "vps"),
        recoveryPoint: { kind: "backup", place: "nas", time: NOW - 10 * HOUR },
        lastTest: null,
      },
    ],
    members: names.map((name, place) => ({
      name,
      here: place === 0,
      online: true,
      monitor: true,
      address: `100.64.0.${place + 1}`,
      pve: "9.2.11",
      writeSeconds: 0.17 + 0.03 * place,
    })),
    links: names.flatMap((from, a) =>
      names
        .filter((to) => to !== from)
        .map((to) => ({
          from,
          to,
          rttSeconds: rtt(a, names.indexOf(to)),
          lossRatio: 0,
          path: "direct" as const,
          up: true,
        })),
    ),
    ring: { order: [...names], writeSeconds: 0.19 },
    findings: [],
    copies: [
      copy("101", "nextcloud", "home", "replica", "parents", 12 * 60),
      copy("101", "nextcloud", "home", "backup", "nas", 9 * HOUR),
      copy("102", "homeassistant", "home", "replica", "parents", 14 * 60),
      copy("104", "mail", "vps", "backup", "nas", 10 * HOUR),
    ],
    firstCopies: [
      { guest: "102", node: "home", target: "parents", words: "41 % of 32 GB, needs about 5 h", ok: true },
    ],
    protection: {
      asOf: NOW - 7 * 60,
      guests: [
        {
          guest: "101",
          name: "nextcloud",
          node: "home",
          verdict: "starts",
          source: "replica",
          text: "starts on parents",
          fixes: [],
        },
        {
          guest: "102",
          name: "homeassistant",
          node: "home",
          verdict: "adjusted",
          source: "replica",
          text: "starts on parents without usb0",
          fixes: [],
        },
        {
          guest: "104",
          name: "mail",
          node: "vps",
          verdict: "blocked",
          source: "backup",
          text: "CANNOT START: home has 4 CPUs, but it needs 8",
          fixes: ["on vps: qm set 104 --cores 4"],
        },
      ],
    },
    notSaved: [{ guest: "102", name: "homeassistant", node: "home" }],
    events: [
      { time: NOW - 12 * DAY, level: "good", text: "parents is back; all members are there" },
      { time: NOW - 12 * DAY - 240, level: "danger", text: "parents is away" },
      { time: NOW - 40 * DAY, level: "good", text: "corosync's timers were changed by tailmox tune" },
    ],
  };
}

function located(guest: string, name: string, node: string) {
  return { guest, name, node, running: true, failedOverFrom: null };
}

function mayFail(count: number) {
  return { mayFail: count, spare: spareSentence({ count, needed: [] }) };
}

function rtt(a: number, b: number): number {
  return 0.011 + 0.0095 * ((a + 1) * (b + 1));
}

function copy(
  guest: string,
  name: string | null,
  node: string,
  kind: "replica" | "backup",
  place: string,
  age: number,
  ok = true,
): ClusterView["copies"][number] {
  return { guest, name, node, kind, place, time: NOW - age, ok };
}

/** The line between parents and vps loses packets, and friend's goes by a relay. */
export function lossy(count: number): ClusterView {
  const view = healthy(count);
  return {
    ...view,
    verdict: {
      level: "danger",
      text: "parents and vps lose packets on their way.",
      ...mayFail(1),
      since: NOW - 25 * 60,
    },
    links: view.links.map((link) => {
      const ends = [link.from, link.to];
      if (ends.includes("parents") && ends.includes("vps"))
        return { ...link, lossRatio: 0.031, rttSeconds: 0.118 };
      return ends.includes("office") ? { ...link, path: "relay" } : link;
    }),
    findings: [
      {
        id: "repeated",
        level: "danger",
        members: ["parents", "vps"],
        what: "corosync had to repeat many messages: parents 7 %, vps 6 %",
        why: "Packets are lost on the way, or large ones do not fit. Each change in /etc/pve takes longer.",
        fix: "tailmox latency shows between whom",
        fixable: false,
      },
      {
        id: "timers",
        level: "advice",
        members: [],
        what: "corosync's timers are too short for these lines",
        why: "A short loss is taken for a dead host.",
        fix: "tailmox tune",
        fixable: true,
      },
    ],
    copies: view.copies.map((entry, place) =>
      place === 0 ? { ...entry, ok: false, time: NOW - 3 * DAY } : entry,
    ),
    events: [
      {
        time: NOW - 25 * 60,
        level: "danger",
        text: "the line between parents and vps loses 3 % of its packets",
      },
      ...view.events,
    ],
  };
}

/** These members are off. With half of the votes gone nothing can be changed. */
export function off(count: number, away: readonly string[]): ClusterView {
  const view = healthy(count);
  const isQuorate = away.length < count / 2;
  return {
    ...view,
    verdict: {
      level: "broken",
      text: isQuorate ? `${away.join(" and ")} is away` : "No quorum: nothing can be changed",
      ...(isQuorate ? mayFail(Math.ceil(count / 2) - 1 - away.length) : { mayFail: null }),
      since: NOW - 190,
    },
    members: view.members.map((member) =>
      away.includes(member.name)
        ? { ...member, online: false, monitor: false, pve: null, writeSeconds: null }
        : member,
    ),
    links: view.links
      .filter(({ from }) => !away.includes(from))
      .map((link) =>
        away.includes(link.to)
          ? { ...link, up: false, rttSeconds: null, lossRatio: 1, path: "unknown" }
          : link,
      ),
    ring: {
      order: view.ring.order.filter((name) => !away.includes(name)),
      writeSeconds: isQuorate ? 0.16 : null,
    },
    findings: [
      {
        id: "member-away",
        level: "broken",
        members: [...away],
        what: `${away.join(" and ")}: no answer, neither by corosync nor by ssh`,
        why: "Its guests are off, or run where nobody can look. Its votes are missing.",
        fix: "look whether it has power and internet; if it is gone for good: tailmox remove",
        fixable: false,
      },
    ],
    events: [{ time: NOW - 190, level: "broken", text: `${away.join(" and ")} is away` }, ...view.events],
  };
}

/** What a hostile member could call itself: it must arrive on the page as these letters. */
export const HOSTILE = '<img src=x onerror="document.title=1"><script>document.title=2</script>';

/** The same view with the hostile words in every field that is free text. */
export function hostile(view: ClusterView): ClusterView {
  const free = new Set([
    "name",
    "asked",
    "cluster",
    "text",
    "address",
    "pve",
    "from",
    "to",
    "what",
    "why",
    "fix",
    "node",
    "place",
    "headline",
    "remark",
    "command",
    "label",
    "detail",
    "pool",
    "trend",
    "title",
  ]);
  const change = (value: unknown, key = ""): unknown => {
    if (Array.isArray(value))
      return value.map((entry) =>
        change(entry, ["order", "members", "nodes", "notes", "fixes"].includes(key) ? "name" : ""),
      );
    if (typeof value === "object" && value !== null) {
      return Object.fromEntries(Object.entries(value).map(([name, inner]) => [name, change(inner, name)]));
    }
    return typeof value === "string" && free.has(key) ? `${value} ${HOSTILE}` : value;
  };
  return change(view) as ClusterView;
}

const STEPS: Readonly<Record<Span, [count: number, seconds: number]>> = {
  day: [288, 300],
  month: [720, HOUR],
  year: [365, DAY],
};

/** home's line is full every evening from 20 to 22 UTC. */
export function history(count: number, span: Span): HistoryView {
  const [steps, stepSeconds] = STEPS[span];
  const start = NOW - steps * stepSeconds;
  const random = numbers(7);
  const names = NAMES.slice(0, count);
  return {
    span,
    start,
    stepSeconds,
    lines: names.flatMap((from, a) =>
      names.slice(a + 1).map((to, b) => {
        const isFull = (index: number) => {
          const hour = new Date((start + index * stepSeconds) * 1000).getUTCHours();
          return span !== "year" && from === "home" && b === 0 && hour >= 20 && hour < 22;
        };
        const isGap = (index: number) => index > steps * 0.3 && index < steps * 0.34;
        const list = (figure: (index: number) => number) =>
          Array.from({ length: steps }, (_, index) => (isGap(index) ? null : figure(index)));
        return {
          from,
          to,
          rttSeconds: list(
            (index) => rtt(a, a + b + 1) * (1 + 0.1 * random() + (isFull(index) ? 1.5 * random() + 0.7 : 0)),
          ),
          lossRatio: list((index) => (isFull(index) ? 0.02 + 0.04 * random() : random() > 0.985 ? 0.01 : 0)),
        };
      }),
    ),
    quorate: Array.from({ length: steps }, (_, index) => (index === 40 ? 0.4 : 1)),
  };
}

/** The same ones each time. */
function numbers(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state * 48_271) % 2_147_483_647;
    return state / 2_147_483_647;
  };
}
