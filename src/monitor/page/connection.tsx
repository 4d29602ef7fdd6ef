import type { ClusterView } from "../view.ts";
import type { Seen, ViewProblem } from "./data.ts";
import { ago, clock } from "./format.ts";

/** The monitor updates the view every minute, so at this age two updates are missing. */
const OLD_MS = 150_000;
/** A single lost response is not worth a warning. */
const FEW_ANSWERS_MS = 20_000;

/** The sentence that replaces the headline once the view says nothing about the present. */
export function whyOutdated(seen: Seen, problem: ViewProblem, now: number): string | undefined {
  const isLost = problem !== undefined && now - seen.heardAt >= FEW_ANSWERS_MS;
  if (!isLost && now - seen.readAt < OLD_MS) return undefined;
  return `${seen.view.asked} ${problem === "silent" ? "is not responding" : "has no new data"}`;
}

/** It stays at the top of the screen, and links to the other nodes' dashboards. */
export function Outdated({ why, seen, now }: { why: string; seen: Seen; now: number }) {
  return (
    <div class="connection">
      <p>
        <strong role="alert">{why}.</strong> The data below is from {clock(seen.readAt / 1000)},{" "}
        {ago(seen.readAt / 1000, now / 1000)}.
      </p>
      <OtherMembers view={seen.view} />
    </div>
  );
}

export function Loading({ problem }: { problem: ViewProblem }) {
  if (problem === "silent") return <p role="alert">The monitor is not responding. Retrying.</p>;
  return (
    <p>
      {problem
        ? "The monitor has just started and is collecting its first data."
        : "Loading the cluster status."}
    </p>
  );
}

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
