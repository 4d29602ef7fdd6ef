/** The dashboard's headline as an image, which is the only live content that Proxmox allows in its notes. */

import { headlineOf, type Level } from "./page/headline.ts";
import { STALE_MS } from "./peers.ts";
import type { ClusterView } from "./view.ts";

const COLOURS: Readonly<Record<Level, string>> = {
  good: "#17713f",
  advice: "#1261ad",
  danger: "#935200",
  broken: "#bd1f28",
  unknown: "#59636e",
};

/** Its size is fixed, because any site that the owner visits can measure it. */
export function badgeOf(view: ClusterView, ageMs: number): string {
  const { level, headline } =
    ageMs < STALE_MS ? headlineOf(view) : ({ level: "unknown", headline: "No current data" } as const);
  return (
    '<svg xmlns="http://www.w3.org/2000/svg" width="600" height="22">' +
    '<rect width="600" height="22" rx="4" fill="#f4f6f8"/>' +
    `<text x="8" y="16" fill="${COLOURS[level]}" font-family="sans-serif" font-size="13" font-weight="bold">` +
    `${Bun.escapeHTML(headline)}</text></svg>`
  );
}
