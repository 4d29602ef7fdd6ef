/** A plan says a thing once, however many guests it is true of. */

import { counted, formatGuests } from "../../format.ts";

export interface Subject {
  readonly id: string;
  readonly title: string;
}

/** A line about one guest. `say` gets a subject in the singular, such as "guest 100 (web)" or "each of the guests 100, 101". */
interface GuestRemark {
  readonly guest: Subject;
  readonly say: (subject: string) => string;
  /** A form without the guest's own figures, which is used if other guests share it. */
  readonly sayOfMany?: (subject: string) => string;
}

export type Remark = string | GuestRemark;

export function about(guest: Subject, say: GuestRemark["say"]): GuestRemark {
  return { guest, say };
}

/** Gives one line for all the guests with the same remark. `all` are the guests that the reader has just been shown. */
export function sayOnce(remarks: readonly Remark[], all: readonly Subject[] = []): string[] {
  const shared = ({ say, sayOfMany = say }: GuestRemark, subject = "") => sayOfMany(subject);
  const ofGuests = remarks.filter((one) => typeof one !== "string");
  const groups = [...Map.groupBy(ofGuests, (one) => shared(one)).values()];
  const lines = remarks.map((one) => {
    if (typeof one === "string") return one;
    const ids = new Set(groups.find((same) => same.includes(one))?.map(({ guest }) => guest.id));
    if (ids.size === 1) return one.say(one.guest.title);
    const isAll = ids.size === all.length && all.every(({ id }) => ids.has(id));
    return shared(one, isAll ? "each guest" : `each of the ${formatGuests([...ids])}`);
  });
  return [...new Set(lines)];
}

/** For a step that only prepares guests, which another step of the same plan lists. */
export function formatBriefly(ids: readonly string[]): string {
  return ids.length > 3 ? counted(ids.length, "guest") : formatGuests(ids);
}
