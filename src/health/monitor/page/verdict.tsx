import type { ClusterView } from "../view.ts";
import type { Seen, ViewProblem } from "./data.ts";
import { ago, clock, duration, exactTime, percent } from "./format.ts";
import { linesOf } from "./link-states.ts";
import { type Level, Sign } from "./parts.tsx";
import { leadingSituation, Outage } from "./situation.tsx";

/** The text that precedes the duration of each level. */
const SINCE: Readonly<Record<Level, string>> = {
  good: "Healthy for",
  advice: "In this state for",
  danger: "Not healthy for",
  broken: "Not healthy for",
  unknown: "In this state for",
};

interface Headline {
  readonly level: Level;
  readonly headline: string;
  /** More detail about the votes. */
  readonly more: string;
  /** It is set if the start of this state was not recorded. */
  readonly isOfNow?: true;
}

/**
 * A cluster with only advice counts as healthy, but one whose votes are unknown does not. Packet loss is mentioned even
 * if corosync's timeouts tolerate it, because users want to know about it.
 */
export function headlineOf({
  verdict,
  members,
  links,
  situation,
}: Pick<ClusterView, "verdict" | "members" | "links" | "situation">): Headline {
  const { level, text, mayFail } = verdict;
  const leading = leadingSituation({ situation });
  if (leading)
    return {
      level: level === "healthy" ? "advice" : level,
      headline: leading.headline,
      more: "",
      isOfNow: true,
    };
  if (level === "danger" || level === "broken") return { level, headline: text, more: "" };
  if (mayFail === null) return { level: "unknown", headline: text, more: "" };
  const lossy = linesOf({ members, links }).find(({ state }) => state === "bad" || state === "lossy");
  if (lossy) {
    const more = `The link ${lossy.ends.join(" – ")} has ${percent(lossy.lossRatio)} packet loss.`;
    return { level: "danger", headline: "Working, but a link is losing packets", more, isOfNow: true };
  }
  // The findings follow directly, and the situation names a planned absence.
  const more = level === "advice" || situation?.phase === "away" ? "" : text;
  return { level: level === "advice" ? "advice" : "good", headline: "Healthy", more };
}

/** Shows the cluster's health, its duration, and how many nodes may fail. A screen reader announces each change. */
export function Verdict({ view }: { view: ClusterView }) {
  const { verdict, situation, cluster, time, asked } = view;
  const findings = view.findings.filter(({ hidden }) => !hidden);
  const leading = leadingSituation(view);
  const { level, headline, more, isOfNow } = headlineOf(view);
  return (
    <header>
      <p class="cluster">{cluster}</p>
      <div role="status">
        <h1>
          <Sign level={level} /> {headline}
        </h1>
        {!leading && (
          <p class="may-fail">
            {[situation?.headline, ...(situation?.notes ?? []), more, verdict.spare]
              .filter(Boolean)
              .join(" ")}
          </p>
        )}
      </div>
      {leading && <Outage situation={leading} node={asked} />}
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

/** The monitor updates the view every minute, so at this age two updates are missing. */
const OLD_MS = 150_000;

/** Shows the age of the data when updates stop, and links to the other nodes' dashboards. */
export function Connection({
  seen,
  problem,
  now,
}: {
  seen: Seen | undefined;
  problem: ViewProblem;
  now: number;
}) {
  const ageMs = seen ? now - seen.newAt : 0;
  const isOld = ageMs >= (problem ? FEW_ANSWERS_MS : OLD_MS);
  return (
    <div class="connection">
      {!seen && problem === "silent" && <p role="alert">The monitor is not responding. Retrying.</p>}
      {!seen && problem === "starting" && (
        <p>The monitor has just started and is collecting its first data.</p>
      )}
      {seen && isOld && (
        <>
          <p>
            <strong role="alert">
              {seen.view.asked} {problem === "silent" ? "is not responding." : "has no new data."}
            </strong>{" "}
            The data below is from {clock(seen.view.time)}, {ago(0, ageMs / 1000)}.
          </p>
          <OtherMembers view={seen.view} />
        </>
      )}
    </div>
  );
}

/** A single lost response is not worth a warning. */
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

/** The URL of another node's dashboard, formed by replacing this node's name or address in the current URL. */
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
