import type { ClusterView } from "../view.ts";
import type { Seen, Trouble } from "./data.ts";
import { ago, clock, duration, exactTime, percent } from "./format.ts";
import { linesOf } from "./link-states.ts";
import { type Level, Sign } from "./parts.tsx";

/** Before how long it has been so. */
const SINCE: Readonly<Record<Level, string>> = {
  good: "Healthy for",
  advice: "In this state for",
  danger: "Not healthy for",
  broken: "Not healthy for",
  unknown: "In this state for",
};

interface Headline {
  readonly level: Level;
  readonly words: string;
  /** What is left to say of the votes, or the first advice. */
  readonly more: string;
  /** Nobody has noted since when it is so. */
  readonly isOfNow?: true;
}

/**
 * Advice leaves a cluster healthy; one whose votes nobody has read is not called so. corosync's timers may bear what a
 * line loses: then nothing is wrong, and yet it is what people want to know.
 */
export function headlineOf({
  verdict,
  members,
  links,
}: Pick<ClusterView, "verdict" | "members" | "links">): Headline {
  const { level, text, mayFail } = verdict;
  if (level === "danger" || level === "broken") return { level, words: text, more: "" };
  if (mayFail === null) return { level: "unknown", words: text, more: "" };
  const lossy = linesOf({ members, links }).find(({ state }) => state === "bad" || state === "lossy");
  if (lossy) {
    const more = `The link ${lossy.ends.join(" – ")} has ${percent(lossy.lossRatio)} packet loss.`;
    return { level: "danger", words: "Working, but a link is losing packets", more, isOfNow: true };
  }
  return { level: level === "advice" ? "advice" : "good", words: "Healthy", more: text };
}

/** Whether the cluster is well, how many may fail, since when. Read out by a screen reader when it changes. */
export function Verdict({ view }: { view: ClusterView }) {
  const { verdict, findings, cluster, time, asked } = view;
  const { level, words, more, isOfNow } = headlineOf(view);
  return (
    <header>
      <p class="cluster">{cluster}</p>
      <div role="status">
        <h1>
          <Sign level={level} /> {words}
        </h1>
        <p class="may-fail">
          {verdict.spare} {more}
        </p>
      </div>
      <p class="quiet">
        {!isOfNow && (
          <>
            {SINCE[level]}{" "}
            <time dateTime={new Date(verdict.since * 1000).toISOString()} title={exactTime(verdict.since)}>
              {duration(time - verdict.since)}
            </time>
            ,{" "}
          </>
        )}
        {isOfNow ? "As" : "as"} seen by {asked} at {clock(verdict.asOf ?? time)}.{" "}
        {findings.length > 0 && (
          <a href="#findings">{findings.length === 1 ? "1 finding" : `${findings.length} findings`}</a>
        )}
      </p>
    </header>
  );
}

/** The monitor looks every minute: with a view of this age two have not come. */
const OLD_MS = 150_000;

/** Says how old the figures are when no new ones come, and who else could be asked. */
export function Connection({
  seen,
  trouble,
  now,
}: {
  seen: Seen | undefined;
  trouble: Trouble;
  now: number;
}) {
  const ageMs = seen ? now - seen.newAt : 0;
  const isOld = ageMs >= (trouble ? FEW_ANSWERS_MS : OLD_MS);
  return (
    <div class="connection">
      {!seen && trouble === "silent" && <p role="alert">The monitor is not responding. Retrying.</p>}
      {!seen && trouble === "starting" && (
        <p>The monitor has just started and is collecting its first data.</p>
      )}
      {seen && isOld && (
        <>
          <p>
            <strong role="alert">
              {seen.view.asked} {trouble === "silent" ? "is not responding." : "has no new data."}
            </strong>{" "}
            The data below is from {clock(seen.view.time)}, {ago(0, ageMs / 1000)}.
          </p>
          <OtherMembers view={seen.view} />
        </>
      )}
    </div>
  );
}

/** One answer may be lost on its way. */
const FEW_ANSWERS_MS = 20_000;

function OtherMembers({ view }: { view: ClusterView }) {
  const others = view.members.filter(({ here, online }) => !here && online !== false);
  if (others.length === 0) return null;
  return (
    <p>
      Open the dashboard on another node:
      {others.map((member) => (
        <a key={member.name} href={pageOf(member, view, location)}>
          {member.name}
        </a>
      ))}
    </p>
  );
}

/** The same page on another member: its name or address takes the place of this one's in what the reader has typed. */
export function pageOf(
  { name, address }: Pick<ClusterView["members"][number], "name" | "address">,
  { asked }: Pick<ClusterView, "asked">,
  { protocol, hostname, port }: Pick<Location, "protocol" | "hostname" | "port">,
): string {
  const [first, ...domain] = hostname.split(".");
  const host =
    first === asked ? [name, ...domain].join(".") : address.includes(":") ? `[${address}]` : address;
  return `${protocol}//${encodeURI(host)}${port && `:${port}`}/`;
}
