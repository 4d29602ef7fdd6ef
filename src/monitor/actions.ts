/** Makes events of the unattended actions that each node has in its journal (src/host/unattended.ts). */

import { z } from "zod";
import type { Gathered, Probe } from "../host/gather.ts";
import { line } from "../host/json.ts";
import { parseAction } from "../host/unattended.ts";
import { unix } from "../host/unix-text.ts";
import type { History } from "./history.ts";
import type { ClusterView } from "./view.ts";

type Event = ClusterView["events"][number];

const MOST_ENTRIES = 200;

/** The journal has an index of these fields. Any user can log under tailmox's name, but not with root's ID. */
export const ACTIONS_PROBE: Probe = {
  argv: [
    ...([
      "journalctl",
      "--quiet",
      "--reverse",
      `--lines=${MOST_ENTRIES}`,
      "--since=-7d",
      "--output=short-unix",
    ] as const),
    ...["SYSLOG_IDENTIFIER=tailmox", "PRIORITY=4", "_UID=0"],
  ],
  seconds: 6,
};

/** Digests of each node's known entries. Times would not do: clocks jump, and lines that arrive together share one. */
const knownEntries = z.record(z.string(), z.array(z.string())).catch({});
const digestOf = ([entry]: RegExpExecArray) => Bun.SHA256.hash(entry, "hex").slice(0, 16);

/** Returns the function to call in each round, with the reports by node name. It returns the new events, oldest first. */
export function watchActions(
  history: Pick<History, "note" | "noted" | "events">,
): (reports: ReadonlyMap<string, Pick<Gathered, "answers">>, nowS: number) => Event[] {
  const known = new Map(Object.entries(knownEntries.parse(history.noted("actions"))));
  return (reports, nowS) => {
    const events = [...reports].flatMap(([node, { answers }]) => {
      const entries = [...(answers.get("actions")?.stdout ?? "").matchAll(ENTRY)].slice(0, MOST_ENTRIES);
      const before = known.get(node) ?? [];
      const added = entries.filter((entry) => !before.includes(digestOf(entry)));
      known.set(node, [...added.map(digestOf), ...before].slice(0, MOST_ENTRIES));
      return added.reverse().map(
        ([, stamp, text]): Event => ({
          time: Math.min(nowS, Number(stamp)),
          level: "advice",
          text: line.parse(text),
        }),
      );
    });
    if (events.length > 0) history.note("actions", Object.fromEntries(known));
    // Each run of a timer is a new process, which logs the same failure again.
    const isRepeated = ({ text }: Event, index: number) =>
      parseAction(text).hasFailed &&
      [...history.events(), ...events.slice(0, index)].some((one) => one.text === text);
    return folded(events.filter((one, index) => !isRepeated(one, index))).sort((a, b) => a.time - b.time);
  };
}

const ENTRY = unix(/^(\d{1,11}\.\d{6}) \S+ tailmox\S*: (.+)$/gm);
const MOST_ALIKE = 5;

/** A boot that starts fifty guests must not push everything else off the list. */
function folded(events: readonly Event[]): Event[] {
  return [...Map.groupBy(events, ({ text }) => parseAction(text).kind).values()].flatMap((alike) =>
    alike.length <= MOST_ALIKE
      ? alike
      : alike
          .slice(-1)
          .map((last) => ({ ...last, text: `${last.text} (and ${alike.length - 1} more like it)` })),
  );
}
