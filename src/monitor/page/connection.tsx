import type { ClusterView } from "../view.ts";
import type { Seen, ViewProblem } from "./data.ts";
import { ago, clock } from "./format.ts";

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
