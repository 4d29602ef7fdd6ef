import type { Reader } from "./host.ts";

/** The ID and the start time of a living process, because IDs are used again. These are fields 1 and 22 (proc(5)). */
export async function identify(here: Pick<Reader, "text">, pid: string): Promise<string | undefined> {
  const stat = await here.text(`/proc/${pid}/stat`);
  if (stat === undefined) return undefined;
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return fields[0] === "Z" ? undefined : `${Number.parseInt(stat, 10)} ${fields[19]}`;
}
