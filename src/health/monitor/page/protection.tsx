import type { ClusterView } from "../view.ts";
import { Ago, Fold, type Level, Section, Sign } from "./parts.tsx";

type Verdicts = NonNullable<ClusterView["protection"]>;

function levelOf({ verdict, fixes, reach }: Verdicts["guests"][number]): Level {
  if (verdict === "blocked") return "danger";
  if (verdict === "unknown") return "unknown";
  return verdict === "unprotected" || fixes.length > 0 || reach?.isReachable === false ? "advice" : "good";
}

const ORDER: readonly Level[] = ["danger", "advice", "unknown", "good"];

/** Says what becomes of each guest if its node fails, with the worst first. */
export function Protection({ verdicts: { guests, asOf }, now }: { verdicts: Verdicts; now: number }) {
  const safe = guests.filter(({ verdict }) => verdict === "starts" || verdict === "adjusted");
  const rows = guests
    .toSorted((a, b) => ORDER.indexOf(levelOf(a)) - ORDER.indexOf(levelOf(b)))
    .map((one) => (
      <tr key={one.guest}>
        <th scope="row">
          {one.guest} {one.name} <small>on {one.node}</small>
        </th>
        <td>
          <Sign level={levelOf(one)} /> {one.text}
          {one.reach && `; ${one.reach.text}`}
          {[...one.fixes, ...(one.reach?.fixes ?? [])].map((fix) => (
            <p key={fix} class="quiet">
              Fix: {fix}
            </p>
          ))}
        </td>
      </tr>
    ));
  return (
    <Section id="protection" title="Protection">
      <p>
        Guests that survive the loss of their node:{" "}
        <strong>
          {safe.length} of {guests.length}
        </strong>
        .{" "}
        <span class="quiet">
          Checked <Ago time={asOf} now={now} />. To check now, and to verify the backups, run{" "}
          <code>tailmox replicate</code>.
        </span>
      </p>
      <Fold rows={rows} what="guest">
        {(shown) => (
          <table>
            <thead>
              <tr>
                <th scope="col">Guest</th>
                <th scope="col">If its node fails</th>
              </tr>
            </thead>
            <tbody>{shown}</tbody>
          </table>
        )}
      </Fold>
    </Section>
  );
}
