/** Lists what the present code offers to scripts and declares on hosts, without running a command. */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Glob } from "bun";
import { z } from "zod";
import { projectDir } from "../../lab/paths.ts";
import { type Flag, flagName, isList } from "../../src/cli/command.ts";
import { TOPICS } from "../../src/commands/help-pages.ts";
import { COMMAND_TOPICS } from "../../src/commands/help-synonyms.ts";
import { ERROR_CODES } from "../../src/error-codes.ts";
import { SERVICES } from "../../src/services/table.ts";
import { FILES } from "../../src/state/registry/registry.ts";
import { THIN_OBJECTS } from "../../src/state/registry/thin.ts";
import { PERMANENT_UNITS, TEMPORARY_UNITS } from "../../src/state/registry/units.ts";
import { ZFS_OBJECTS } from "../../src/state/registry/zfs.ts";
import { SETTINGS } from "../../src/state/settings/keys.ts";
import { LEAVES, parse, TREE } from "../unit/cli/parse.ts";

/** The content of test/unit/cli/released-COMMIT.json. */
export async function offeredCommands() {
  const commands: Record<string, Record<string, unknown>> = {};
  for (const [name, { args = "", flags }] of LEAVES) {
    const withArgs = (some: readonly string[]) => [name, ...some.map(() => "one")].join(" ");
    const line = withArgs(args.match(/<[^>]+>/g) ?? []);
    // The second line has the optional arguments too, and two for a list.
    commands[withArgs(args.match(/[A-Z|]+|\.\.\./g) ?? [])] = { "--json": true };
    commands[line] = {};
    for (const flag of Object.values(flags)) Object.assign(commands[line], await valuesOf(line, flag));
  }
  for (const [name, group] of TREE) if ("usual" in group) commands[name] = {};
  return { commands, topics: Object.keys({ ...TOPICS, ...COMMAND_TOPICS }), exitCodes: ERROR_CODES };
}

/** A flag is recorded with the first of these that it accepts. */
const SAMPLES = [
  ...["/one", "one", "2m", "20mbit", "2048", "3", "tag:test", "svc:test", "https://example.com", "192.0.2.1"],
  ...["192.0.2.0/24", "22:00-06:00", "*/5", "net0", "vmbr0=vmbr1", "pve1:vmbr0=192.0.2.1/24"],
  `SHA256:${"a".repeat(43)}`,
];

const choices = z.object({ enum: z.array(z.string()) });
const listedValues = choices.or(z.object({ items: choices }).transform(({ items }) => items));

/** Each way to type a flag, with the value that the command receives. */
async function valuesOf(line: string, flag: Flag): Promise<Record<string, unknown>> {
  const name = flagName(flag);
  // A switch may have a schema too.
  const takes = flag[0] === name ? undefined : flag[2];
  const listed =
    takes && listedValues.safeParse(z.toJSONSchema(takes, { io: "input", unrepresentable: "any" }));
  const sample = SAMPLES.find((one) => takes?.safeParse(isList(flag) ? [one] : one).success);
  if (takes && !listed?.success && sample === undefined) throw new Error(`no sample fits ${line} ${name}`);
  const ways = takes ? (listed?.data?.enum ?? [sample]).map((value) => `${name} ${value}`) : [name];
  const values: Record<string, unknown> = {};
  for (const typed of ways) {
    const value = (await parse(`${line} ${typed}`)).flags[name];
    values[typed] = value instanceof Map ? [...value] : value;
  }
  return values;
}

/** The content of names.json, by the kind of name. */
export function offeredNames(): Record<string, string[]> {
  const inSources = (files: string, pattern: RegExp) => {
    const paths = [...new Glob(files).scanSync(projectDir)];
    const found = paths.flatMap((path) => readFileSync(join(projectDir, path), "utf8").match(pattern) ?? []);
    return [...new Set(found)].sort();
  };
  return {
    files: FILES.flatMap(({ names }) => names),
    units: [...PERMANENT_UNITS, ...TEMPORARY_UNITS].flatMap(({ names }) => names),
    "command lines of units": Object.keys(SERVICES),
    settings: SETTINGS.map(({ key }) => key),
    "environment variables": inSources("{src/**/*.ts,install.sh}", /\bTAILMOX_[A-Z_]+/g),
    "names on ZFS": ZFS_OBJECTS.flatMap(({ names }) => names),
    "names on LVM-thin": THIN_OBJECTS.flatMap(({ names }) => names),
    // The simulator plays these scripts itself, so no story shows what they write.
    "names and tags in the scripts for LVM": inSources("src/storage-tools/lvm/scripts/*.pl", /\btmx[\w.]+/g),
  };
}
