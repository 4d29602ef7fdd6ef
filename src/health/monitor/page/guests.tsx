import type { ClusterView } from "../view.ts";
import { Ago, Fold, type Level, Section, Sign, stateOfGuest } from "./parts.tsx";

type Guest = NonNullable<ClusterView["guests"]>[number];
type Verdict = NonNullable<ClusterView["protection"]>["guests"][number];

function levelOf({ verdict, fixes, reach }: Verdict): Level {
  if (verdict === "blocked") return "danger";
  if (verdict === "unknown") return "unknown";
  return verdict === "unprotected" || fixes.length > 0 || reach?.isReachable === false ? "advice" : "good";
}

const ORDER: readonly Level[] = ["danger", "advice", "unknown", "good"];

/** Says where each guest runs, and how well it is protected, with the worst first. */
export function Guests({ view }: { view: ClusterView }) {
  const { guests, protection, time: now } = view;
  if (!guests || guests.length === 0) return null;
  const verdicts = new Map(protection?.guests.map((one) => [one.guest, one]));
  const safe = [...verdicts.values()].filter(({ verdict }) => verdict === "starts" || verdict === "adjusted");
  // A guest that starts has a fix only for data or a script that it would lack.
  const partial = safe.filter(({ fixes }) => fixes.length > 0).length;
  const rank = ({ guest }: Guest) => {
    const verdict = verdicts.get(guest);
    return ORDER.indexOf(verdict ? levelOf(verdict) : "unknown");
  };
  const isComplete = view.members.every(({ online, offOnPurpose }) => online !== false || offOnPurpose);
  const rows = guests
    .toSorted((a, b) => rank(a) - rank(b))
    .map((one) => {
      const { level, text } = stateOfGuest(one, view);
      return (
        <tr key={one.guest}>
          <th scope="row">
            {one.guest} {one.name}
          </th>
          <td data-label="State">
            <span>
              <Sign level={level} /> {text} on {one.node}
              {one.failedOverFrom !== null && `, failed over from ${one.failedOverFrom}`}
            </span>
          </td>
          <td data-label="Recovery point">
            <RecoveryPoint guest={one} verdict={verdicts.get(one.guest)} now={now} />
          </td>
          <td data-label="Last test">
            <LastTest guest={one} now={now} />
          </td>
          <td data-label="In a failover">
            <Prospect guest={one} verdict={verdicts.get(one.guest)} view={view} />
          </td>
        </tr>
      );
    });
  return (
    <Section id="protection" title="Guests">
      {protection && isComplete && (
        <p>
          Guests that survive the loss of their node:{" "}
          <strong>
            {safe.length} of {verdicts.size}
          </strong>
          .{partial > 0 && ` Of these, ${partial} would start without a disk, a directory or a script.`}{" "}
          <span class="quiet">
            Checked <Ago time={protection.asOf} now={now} />. To check now, and to verify the backups, run{" "}
            <code>tailmox replicate</code>.
          </span>
        </p>
      )}
      <Fold rows={rows} what="guest">
        {(shown) => (
          <table class="stacked">
            <thead>
              <tr>
                <th scope="col">Guest</th>
                <th scope="col">State</th>
                <th scope="col">Recovery point</th>
                <th scope="col">Last test</th>
                <th scope="col">In a failover</th>
              </tr>
            </thead>
            <tbody>{shown}</tbody>
          </table>
        )}
      </Fold>
    </Section>
  );
}

function RecoveryPoint({ guest, verdict, now }: { guest: Guest; verdict: Verdict | undefined; now: number }) {
  const point = guest.recoveryPoint;
  if (!point) return <span>{verdict?.source === "shared" ? "it has no local disks" : "none available"}</span>;
  return (
    <span>
      {point.kind} on {point.place}, <Ago time={point.time} now={now} />
    </span>
  );
}

function LastTest({ guest: { lastTest }, now }: { guest: Guest; now: number }) {
  if (!lastTest) return <span>never</span>;
  const { outcome, message, time } = lastTest;
  return (
    <span>
      {outcome === "failed" && <Sign level="danger" />} {outcome} <Ago time={time} now={now} />
      {outcome !== "passed" && `: ${message}`}
    </span>
  );
}

/** What a failover would do with the guest. During an outage that is no longer a supposition. */
function Prospect({
  guest,
  verdict,
  view,
}: {
  guest: Guest;
  verdict: Verdict | undefined;
  view: ClusterView;
}) {
  const affected = view.situation?.guests.find((one) => one.guest === guest.guest);
  if (affected && affected.state !== "failed-over") return <span>{affected.text}</span>;
  const isWaiting = view.members.some(
    ({ name, online }) => name === guest.failedOverFrom && online === false,
  );
  if (isWaiting && !guest.recoveryPoint && verdict?.source !== "shared")
    return (
      <span>
        <Sign level="danger" /> not protected until {guest.failedOverFrom} returns
      </span>
    );
  if (!verdict) return <span>unknown</span>;
  return (
    <div>
      <Sign level={levelOf(verdict)} /> {verdict.text}
      {verdict.reach && `; ${verdict.reach.text}`}
      {[...verdict.fixes, ...(verdict.reach?.fixes ?? [])].map((fix) => (
        <p key={fix} class="quiet">
          Fix: {fix}
        </p>
      ))}
    </div>
  );
}
