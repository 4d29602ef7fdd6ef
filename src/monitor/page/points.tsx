import { counted, listed } from "../../format.ts";
import type { Figures, GuestFigures, RestorePoint } from "../../health/figures/schema.ts";
import { Prose } from "./command.tsx";
import { age, exactTime } from "./format.ts";
import { Fold, GuestName, Section } from "./parts.tsx";
import { RunButton } from "./run.tsx";
import { axisOf } from "./timeline.ts";

const KINDS: Readonly<Record<RestorePoint["kind"], string>> = {
  scheduled: "Scheduled point",
  snapshot: "Your snapshot",
  backup: "Backup",
  saved: "Saved data",
  deleted: "Last replica",
};

type Owner = Pick<GuestFigures, "guest" | "name" | "points" | "pointsUnknownOn">;

interface Props {
  readonly guests: readonly Owner[];
  readonly deleted: Figures["deletedGuests"];
  readonly now: number;
}

const at = (position: number) => ({ left: `${100 * position}%` });

/** Each kind of point has its own shape. One that would be lost together with the guest's node is hollow. */
export function Points({ guests: present, deleted, now }: Props) {
  const guests = [...present, ...deleted.map((one) => ({ ...one, name: "(deleted)", pointsUnknownOn: [] }))];
  if (guests.length === 0) return null;
  const all = guests.flatMap(({ points }) => points);
  const axis = axisOf(all, now);
  const kinds = Object.entries(KINDS).filter(([kind]) => all.some((one) => one.kind === kind));
  const unknownOn = [...new Set(guests.flatMap(({ pointsUnknownOn }) => pointsUnknownOn))];
  const unread = unknownOn.length > 0 ? ` Those on ${listed(unknownOn)} could not be read.` : "";
  return (
    <Section id="points" title="How far can I go back?" lead={`The restore points of each guest.${unread}`}>
      <div class="card">
        {all.length + unknownOn.length === 0 ? (
          <p class="empty">
            No guest has a restore point yet. See <code>tailmox help restore</code>
          </p>
        ) : (
          <Fold rows={guests} what="guest">
            {(shown) => (
              <ul class="timelines">
                <li class="axis" aria-hidden="true">
                  <div class="track">
                    {axis.ticks.map(({ position, label }) => (
                      <span key={label} style={at(position)}>
                        {label}
                      </span>
                    ))}
                  </div>
                </li>
                {shown.map((guest) => (
                  <Timeline key={guest.guest} guest={guest} axis={axis} now={now} />
                ))}
              </ul>
            )}
          </Fold>
        )}
        {all.length > 0 && (
          <div class="foot">
            <ul class="legend">
              {kinds.map(([kind, name]) => (
                <li key={kind}>
                  <i class={`point ${kind}`} /> {name}
                </li>
              ))}
              {all.some(({ isElsewhere }) => !isElsewhere) && (
                <li>
                  <i class="point local" /> Hollow: not seen on another node
                </li>
              )}
            </ul>
            <p>
              Open a guest for the dates. <code>tailmox restore VMID --list</code> also has its directories.
            </p>
          </div>
        )}
      </div>
    </Section>
  );
}

function Timeline({ guest, axis, now }: { guest: Owner; axis: ReturnType<typeof axisOf>; now: number }) {
  const { points, pointsUnknownOn: unknownOn } = guest;
  const [oldest] = points;
  return (
    <li>
      <details>
        <summary>
          <GuestName guest={guest} />
          <div class="track" aria-hidden="true">
            {axis.ticks.map(({ position }) => (
              <i key={position} class="tick" style={at(position)} />
            ))}
            {oldest && <i class="span" style={at(axis.positionOf(oldest.time))} />}
            {points.map(({ kind, time, on, isElsewhere }) => (
              <i
                key={`${kind} ${time}`}
                class={`point ${kind} ${isElsewhere ? "" : "local"}`}
                style={at(axis.positionOf(time))}
                title={`${KINDS[kind]}, ${exactTime(time)}, on ${listed(on)}`}
              />
            ))}
          </div>
          <p class="reach">
            {oldest ? (
              <>
                <b>{age(oldest.time, now)}</b> <small>{counted(points.length, "point")}</small>
              </>
            ) : (
              <span class="quiet">{unknownOn.length > 0 ? "unknown" : "none"}</span>
            )}
          </p>
        </summary>
        <ol class="dates">
          {points.toReversed().map(({ kind, name, time, on }) => {
            const command = `tailmox restore ${guest.guest} ${name}`;
            return (
              <li key={`${kind} ${name} ${time}`}>
                <p>
                  <b>{exactTime(time)}</b>{" "}
                  <small>
                    {KINDS[kind]}, on {listed(on)}
                  </small>
                </p>
                <p>
                  <code>
                    <Prose text={command} />
                  </code>{" "}
                  <RunButton command={command} label="Restore" />
                </p>
              </li>
            );
          })}
        </ol>
      </details>
    </li>
  );
}
