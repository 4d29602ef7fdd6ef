import { unix } from "../../host/unix-text.ts";
import type { Section } from "../../pve/files/section-file.ts";

const DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/**
 * Converts the lines of vzdump.cron into entries of jobs.cfg, as the web interface does when such a job is edited. Jobs
 * from before Proxmox VE 7.1 are stored there. Lines that cannot be converted are returned in `left`
 * (docs/facts/proxmox.md#backups).
 */
export function oldJobs(text: string): { readonly jobs: Section[]; readonly left: string[] } {
  const lines = text.split("\n").filter((line) => !unix(/^(?:\s*$|#|PATH\s*=)/).test(line));
  const read = lines.map((line, index) => readLine(line, `old-backup-${index + 1}`) ?? line);
  return {
    jobs: read.flatMap((one) => (typeof one === "string" ? [] : [one])),
    left: read.flatMap((one) => (typeof one === "string" ? [`"${one}" in vzdump.cron`] : [])),
  };
}

/** Parses a line such as `30 2 * * sat root vzdump 100 101 --mode snapshot`. A job with `#vzdump` is disabled. */
function readLine(line: string, id: string): Section | undefined {
  const [, minute = "", hour = "", weekdays = "", off, commandLine = ""] =
    unix(/^(\d+)\s+(\d+)\s+\*\s+\*\s+(\S+)\s+root\s+(?:\/\S+\/)?(#)?vzdump(?:\s+(.*))?$/).exec(line) ?? [];
  const days = weekdays === "*" ? [] : weekdays.toLowerCase().split(",");
  const names = days.map((day) => DAYS[Number(day)] ?? day);
  if (minute === "" || names.some((name) => !DAYS.includes(name))) return undefined;
  const guests: string[] = [];
  const settings: [string, string][] = [];
  const args = [...commandLine.matchAll(unix(/"([^"]*)"|'([^']*)'|(\S+)/g))].map(
    ([, a, b, c]) => a ?? b ?? c ?? "",
  );
  for (let at = 0; at < args.length; at++) {
    const [, key, value] = unix(/^--?([a-z][a-z-]*)(?:=(.*))?$/).exec(args[at] ?? "") ?? [];
    if (key === undefined) guests.push(args[at] ?? "");
    else settings.push([key, value ?? args[++at] ?? "1"]);
  }
  const time = `${hour.padStart(2, "0")}:${minute.padStart(2, "0")}`;
  return {
    ...{ type: "vzdump", id },
    settings: [
      ["schedule", [names.join(","), time].filter(Boolean).join(" ")],
      ["enabled", off === undefined ? "1" : "0"],
      ...settings.filter(([key]) => key !== "quiet"),
      ...(guests.length > 0 ? [["vmid", guests.join(",")] as [string, string]] : []),
    ],
  };
}
