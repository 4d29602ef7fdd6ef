import { counted, listed } from "../../format.ts";
import type { GuestFigures, RestorePoint } from "../../health/figures/schema.ts";
import { age, exactTime } from "./format.ts";
import { Fold, GuestName, Section } from "./parts.tsx";
import { axisOf } from "./timeline.ts";

const KINDS: Readonly<Record<RestorePoint["kind"], string>> = {
  scheduled: "Scheduled point",
  snapshot: "Your snapshot",
  backup: "Newest backup",
  saved: "Saved data",
};

const at = (position: number) => ({ left: `${100 * position}%` });

/** Each kind of point has its own shape. One that would be lost together with the guest's node is hollow. */
export function Points({ guests, now }: { guests: readonly GuestFigures[]; now: number }) {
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
              To choose one, run <code>tailmox restore VMID --list</code>
            </p>
          </div>
        )}
      </div>
    </Section>
  );
}

function Timeline({
  guest,
  axis,
  now,
}: {
  guest: GuestFigures;
  axis: ReturnType<typeof axisOf>;
  now: number;
}) {
  const { points, pointsUnknownOn: unknownOn } = guest;
  const [oldest] = points;
  return (
    <li>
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
    </li>
  );
}
