import { join } from "node:path";
import { parseJson } from "../../src/host/json.ts";
import { type Recording, recordings } from "../recordings/recorded.ts";

/** Where one answer is of another kind than the real program's, as "STATE COMMAND: in what". */
export function differencesOf(states: readonly string[], { real, played }: Folders): string[] {
  return states.flatMap((state) => {
    const answers = recordings(join(played, state));
    return [...recordings(join(real, state))].flatMap(([command, said]) => {
      const ours = answers.get(command);
      const found = ours ? compare(said, ours) : ["was not asked"];
      return found.length === 0 ? [] : [`${state} ${command}: ${found.join(", ")}`];
    });
  });
}

interface Folders {
  readonly real: string;
  readonly played: string;
}

/**
 * By success, by which stream says something, by its words, and by the shape of JSON. Which number a failure
 * has is what errno happened to be: the real programs end otherwise from one run to the next
 * (docs/dev/facts/proxmox.md#exit-codes-lie). What a success says on stderr nobody reads.
 */
function compare(real: Recording, ours: Recording): string[] {
  const [shape, other] = [shapeOf(parseJson(real.stdout)), shapeOf(parseJson(ours.stdout))];
  // An empty list has no shape.
  const isComparable = shape.size > 0 && other.size > 0;
  const streams = real.exitCode === 0 ? (["stdout"] as const) : (["stdout", "stderr"] as const);
  const more = isComparable ? [...other].filter((key) => !shape.has(key)) : [];
  const said = linesOf(`${real.stdout}\n${real.stderr}`);
  return [
    ...((real.exitCode === 0) === (ours.exitCode === 0) ? [] : [`ends with ${ours.exitCode}`]),
    ...streams.flatMap((stream) => {
      const [theirs, own] = [real[stream].trim() !== "", ours[stream].trim() !== ""];
      return theirs === own ? [] : [`${own ? "says something" : "is silent"} on ${stream}`];
    }),
    // It may say less: what tailmox reads of it, its own tests hold.
    ...more.map((key) => `has ${key}`),
    ...wordsOf(ours)
      .filter((line) => !said.includes(line))
      .map((line) => `says "${line}"`),
  ];
}

/** Of a refusal the reason, without the usage behind it; and all that pvecm prints, which tailmox reads as text. */
function wordsOf({ argv: [program], exitCode, stdout, stderr }: Recording): string[] {
  const [reason = ""] = exitCode === 0 ? [] : stderr.split(new RegExp(`^(?:USAGE: )?${program} `, "m"));
  return linesOf(`${reason}\n${program === "pvecm" ? stdout : ""}`);
}

/** Without what differs from one run to the next: times, and which of two files Perl opens first. */
function linesOf(text: string): string[] {
  const lines = text
    .replace(/\d{6,}/g, "NUMBER")
    .replace(/\w+\.pem/g, "FILE")
    .split("\n");
  return lines.filter((line) => line !== "" && !/^(Date:|Ring ID:|waiting for quorum)/.test(line));
}

/** Each key with the type of its value, such as "[].vmid number"; of all members of a list together. */
function shapeOf(value: unknown, path = ""): Set<string> {
  if (Array.isArray(value)) return new Set(value.flatMap((one) => [...shapeOf(one, `${path}[]`)]));
  if (typeof value !== "object" || value === null) return new Set([`${path} ${typeof value}`]);
  return new Set(Object.entries(value).flatMap(([key, one]) => [...shapeOf(one, `${path}.${key}`)]));
}
