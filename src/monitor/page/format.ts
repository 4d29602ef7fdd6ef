import { formatAgo, isFuture } from "../../ages.ts";

/** A rough duration such as "12 min", "3 h" or "5 days". The dashboard shows the exact time beside it. */
function duration(seconds: number): string {
  const minutes = Math.floor(seconds / 60);
  if (minutes < 1) return "less than a minute";
  if (minutes < 120) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h`;
  const days = Math.floor(minutes / 60 / 24);
  return days < 730 ? `${days} days` : `${Math.floor(days / 365)} years`;
}

/** Such as "12 min ago". A time in the future is shown as such. */
export function ago(time: number, now: number): string {
  if (now - time < 60 && !isFuture(1000 * time, 1000 * now)) return "just now";
  return formatAgo(1000 * time, 1000 * now, (ms) => duration(ms / 1000));
}

/** The same for a column of ages, such as "12 min". */
export function age(time: number, now: number): string {
  if (isFuture(1000 * time, 1000 * now)) return ago(time, now);
  return now - time < 60 ? "< 1 min" : duration(now - time);
}

/** Begins a text with a capital, unless it may begin with a name, such as "pve" or "rootfs". */
export function sentence(what: string): string {
  return what.replace(FIRST_WORDS, (word) => capitalized(word));
}

const FIRST_WORDS = /^(?:a|an|the|no|its?|guests?|copy|replication|reachable|stays|without) /;

/** For a text that begins with an ordinary word. */
export function capitalized(text: string): string {
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}`;
}

/** Formats a time in the browser's time zone and locale. */
export function exactTime(time: number): string {
  return new Date(time * 1000).toLocaleString(undefined, {
    dateStyle: "medium",
    timeStyle: "medium",
    hourCycle: "h23",
  });
}

export function clock(time: number): string {
  return new Date(time * 1000).toLocaleTimeString(undefined, { timeStyle: "medium", hourCycle: "h23" });
}

/** A round-trip time such as "0.4 ms", "21 ms" or "1.2 s". */
export function roundTrip(seconds: number | null): string {
  if (seconds === null) return "–";
  const ms = seconds * 1000;
  if (ms >= 1000) return `${seconds.toFixed(1)} s`;
  return `${ms < 9.95 ? ms.toFixed(1) : Math.round(ms)} ms`;
}

/** A waiting time such as "0.22 s". */
export function wait(seconds: number | null): string {
  if (seconds === null) return "–";
  return seconds < 0.095 ? `${Math.max(1, Math.round(seconds * 1000))} ms` : `${seconds.toPrecision(2)} s`;
}

/** A small ratio is never rounded to 0. */
export function percent(ratio: number | null): string {
  if (ratio === null) return "–";
  if (ratio > 0 && ratio < 0.001) return "< 0.1 %";
  return `${ratio >= 0.0995 || ratio === 0 ? Math.round(ratio * 100) : (ratio * 100).toFixed(1)} %`;
}
