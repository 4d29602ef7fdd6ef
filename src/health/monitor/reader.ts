import { statSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { type Answer, type Gathered, gatherArgv, readGathered } from "../../host/gather.ts";
import { undefinedIfMissing } from "../../host/local.ts";
import { quote } from "../../host/ssh.ts";
import { probesFor } from "../../pve/probes.ts";
import { guestsProbe } from "./guests.ts";

/**
 * Whoever corosync lets in by uidgid.d may also end members and change its settings
 * (docs/facts/corosync.md#who-may-ask-corosync), and much of the rest only root can read. So a small program of root's
 * reads, and takes no input from anybody; the monitor, which talks to the network, sees the files that it writes, and
 * has no way to a change (docs/decisions.md#monitor).
 */
export const FACTS_DIR = "/run/tailmox-monitor/facts";

const CONF = "/etc/corosync/corosync.conf";

/** Seconds between two rounds. Starting programs is what it costs: twice as often is twice as much. */
export const ROUND_S = 60;
/** The same after a change; and the least between two changes, since a line may come and go all the time. */
const SOON_S = 15;
const LEAST_S = 5;

/**
 * What is read in every how many rounds: what takes much CPU, or hardly changes, seldom. Each part has all of those
 * before it, too, so a round writes one file, with one program that asks.
 */
const PARTS = ["now", "often", "seldom"] as const;
const EVERY = { often: 2, seldom: 20 } as const;

const NOW = ["quorum", "stats", "units", "uptime", "init"];
const OFTEN = [
  "moves",
  ...["conf", "masterConf", "members", "group", "pmxcfs", "tailnet", "copies", "copyJobs", "upgrade"],
  ...["ha", "haNote", "spareHosts", "lanRecord", "firstCopies", "takeovers", "takeoverUnit"],
  ...["protectUnits", "holds", "holdErrors"],
];
/** Often, too; with the address behind it. */
const ECHO = ["ping", "-n", "-W", "1", "-c", "6", "-i", "0.1"];

function partOf(probe: string): (typeof PARTS)[number] {
  return NOW.includes(probe) ? "now" : OFTEN.includes(probe) ? "often" : "seldom";
}

/**
 * corosync's log tells what changes: a link, the members, the configuration
 * (docs/facts/corosync.md#tools-and-log-lines). So it is known at once, and nobody has to ask all the time.
 */
const NEWS = "link: [0-9]+ is (up|down)|Members\\[|Config reload requested";

/** The reader, for sh: it asks what `status` and `doctor` ask, again and again. */
export function readerProgram({
  node,
  address,
}: {
  readonly node: string;
  readonly address: string;
}): string {
  const probes = { ...probesFor(node, [], false), guests: guestsProbe(node) };
  const cases = PARTS.map((name, place) => {
    const names = PARTS.slice(0, place + 1);
    const chosen = Object.fromEntries(Object.entries(probes).filter(([key]) => names.includes(partOf(key))));
    const words = gatherArgv(chosen, "").slice(ASK.length + 1);
    return `${name}) set -- ${words.map(quote).join(" ")} ;;`;
  });
  return `# Written by tailmox monitor on: it reads figures of this host for tailmox-monitor.service, and changes nothing.
cd ${FACTS_DIR} || exit 1
# Of an earlier start, whose rounds were counted anew.
rm -f ${PARTS.join(" ")}
round=0
look() {
  part=$1
  case $part in
    ${cases.join("\n    ")}
  esac
  # Echoes to the other members, as they are now.
  [ $part = now ] || while read -r key address; do
    case "$key $address" in
      "ring0_addr: ${quote(address)}") ;;
      "ring0_addr: "[0-9]*) set -- "$@" "echo-$address" 5 ${ECHO.length + 1} ${ECHO.join(" ")} "$address" ;;
    esac
  done < ${CONF}
  read -r id < /proc/sys/kernel/random/uuid
  ${ASK.map(quote).join(" ")} "$round-$id" "$@" > $part.new && mv $part.new $part
  round=$((round + 1))
}
news=
trap news=1 USR1
while :; do
  journalctl --quiet --follow --lines=0 --identifier=corosync --output=cat --grep=${quote(NEWS)} |
    while read -r line; do kill -USR1 $$; done
  sleep ${ROUND_S}
done &
count=0 soon=
while :; do
  next=now
  [ $((count % ${EVERY.often})) -ne 0 ] && [ -z "$soon" ] || next=often
  soon=
  if [ "$news" ]; then
    # The votes at once: the rest takes some seconds. And all again soon, since one change brings others.
    news= soon=1 next=often
    look now
  fi
  [ $((count % ${EVERY.seldom})) -ne 0 ] || next=seldom
  look $next
  count=$((count + 1))
  pause=${ROUND_S}
  [ -z "$soon" ] || { sleep ${LEAST_S}; pause=${SOON_S}; }
  [ "$news" ] || { sleep $pause & wait $! || kill $!; }
done
`;
}

/** Before the mark. */
const ASK = gatherArgv({}, "").slice(0, -1);

/**
 * What the reader has left, as one; undefined before its first round. Without the clock of `gather`, which is for others.
 * Throws what is no absence: a monitor without files to open does not know that this is no member.
 */
export async function readAnswers(folder = FACTS_DIR): Promise<OwnAnswers | undefined> {
  const read = await Promise.all(
    PARTS.map(async (name) => {
      const text = await readFile(join(folder, name), "utf8").catch(undefinedIfMissing);
      const mark = text?.slice(0, text.indexOf(" ")) ?? "";
      const part = text === undefined ? undefined : readGathered(text, mark);
      return part ? [{ round: Number.parseInt(mark, 10), ...part }] : [];
    }),
  );
  // By their rounds, since the host's clock may jump: what is newer replaces what is older.
  const parts = read.flat().sort((a, b) => a.round - b.round);
  const newest = parts.at(-1);
  if (!newest) return undefined;
  const answers = new Map<string, Answer>();
  const late = new Set<string>();
  const readMs = new Map<string, number>();
  for (const part of parts) {
    for (const [name, answer] of part.answers) {
      answers.set(name, answer);
      late.delete(name);
    }
    for (const name of part.late) {
      answers.delete(name);
      late.add(name);
    }
    for (const name of [...part.answers.keys(), ...part.late]) readMs.set(name, part.clockMs);
  }
  const changing = [...readMs].filter(([name]) => partOf(name) !== "seldom");
  const oldestMs = Math.min(newest.clockMs, ...changing.map(([, ms]) => ms));
  return { clockMs: newest.clockMs, oldestMs, answers, late };
}

/** When the reader has written last, ms since 1970; 0 before it did. Asked every 2 s, this way it costs next to nothing. */
export function writtenMs(folder = FACTS_DIR): number {
  const files = PARTS.map((part) => statSync(join(folder, part), { throwIfNoEntry: false }));
  return Math.max(0, ...files.map((file) => file?.mtimeMs ?? 0));
}

export interface OwnAnswers extends Omit<Gathered, "clock"> {
  /** When the oldest was read of those that change within minutes, by the same clock. */
  readonly oldestMs: number;
}
