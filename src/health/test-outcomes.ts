import { counted } from "../format.ts";

/** Such as "2 of 3 guests started, 1 skipped". The dashboard imports this too. */
export function countOutcomes(guests: readonly { readonly outcome: string }[]): string {
  const count = (wanted: string) => guests.filter(({ outcome }) => outcome === wanted).length;
  const others = (["failed", "skipped"] as const)
    .map((one) => (count(one) > 0 ? `, ${count(one)} ${one}` : ""))
    .join("");
  return `${count("passed")} of ${counted(guests.length, "guest")} started${others}`;
}
