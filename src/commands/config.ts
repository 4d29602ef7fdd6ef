import { z } from "zod";
import { type CommandGroup, changeFlags, defineCommand, type Given, readOnlyFlags } from "../cli/command.ts";
import { readSecretFile } from "../cli/flags.ts";
import { assertRoot, printResult } from "../cli/report-error.ts";
import { changeHere, DRY_RUN, openOwnCluster, openOwnClusterReadOnly } from "../cli/run.ts";
import { closest } from "../cli/spelling.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { closedGate, openGate } from "../host/gate.ts";
import { outliveTerminal } from "../host/interrupt.ts";
import { keepSecret, noJournal, openJournal, withoutSecretPart } from "../host/log.ts";
import { lockSettings } from "../host/run-lock.ts";
import { shortfallsOf } from "../parts/steps.ts";
import { type ApplyOptions, applySettings } from "../settings/apply.ts";
import { applyNow, changeSetting } from "../settings/change.ts";
import { listSettings, readKnownSettings, settingLines } from "../settings/list.ts";
import { SWITCHES } from "../settings/switches.ts";
import { SITE } from "../state/settings/keys.ts";
import { forNode } from "../state/settings/settings.ts";
import { storedText } from "../state/settings/spelling.ts";

const listCommand = defineCommand({
  name: "list",
  summary: "List the cluster's settings, with their meaning and defaults.",
  flags: readOnlyFlags,
  help: `Secrets are never shown.

Examples:
  tailmox config
  tailmox config --json`,
  async run(flags) {
    assertRoot();
    const settings = await listSettings(await openOwnClusterReadOnly(flags));
    printResult(flags.json, { settings }, settingLines(settings));
    return 0;
  },
});

const setCommand = defineCommand({
  name: "set",
  summary: "Change a setting, and apply it on all nodes.",
  args: "<KEY> [VALUE...]",
  flags: changeFlags,
  help: `For a secret, VALUE is the file that contains it, or - for standard input.
You can write a value as tailmox prints it, and KEY=VALUE works as well.

Examples:
  tailmox config set site.pve3 parents
  tailmox config set test-failover "sun 03:00"`,
  run: (flags, args) => change(flags, ...keyAndValue(args)),
});

/** A value of several words needs no quotes. Throws E_USAGE. */
export function keyAndValue(args: readonly string[]): [key: string, value: string] {
  const [, key = "", value = ""] = /^([^\s=]*)\s*=?\s*(.*)$/s.exec(args.join(" ")) ?? [];
  if (value !== "") return [key, value];
  throw new UserError("E_USAGE", "the setting's value is missing", {
    likely: "the usual form is: tailmox config set KEY VALUE",
    fix: "give a value, or return to the default with: tailmox config unset KEY",
  });
}

const unsetCommand = defineCommand({
  name: "unset",
  summary: "Return a setting to its default.",
  args: "<KEY>",
  flags: changeFlags,
  help: `tailmox config lists the defaults.

Examples:
  tailmox config unset test-failover`,
  run: (flags, [key = ""]) => change(flags, key, undefined),
});

function change(flags: Given<typeof changeFlags>, typed: string, given: string | undefined): Promise<number> {
  return changeHere(`tailmox config ${given === undefined ? "unset" : "set"}`, flags, async (context) => {
    const cluster = await openOwnCluster(context);
    // `site.SITE` renames a whole site.
    const sites = given === undefined ? [] : (await cluster.sites()).all;
    const known = [
      ...(await readKnownSettings(cluster)).known,
      ...sites.map(({ name }) => ({ setting: forNode(SITE, name), declared: SITE })),
    ];
    const keys = [...known.map(({ setting }) => setting.key), ...SWITCHES.map(({ key }) => key)];
    const key = keys.includes(typed) ? typed : keys.find((one) => one.toLowerCase() === typed.toLowerCase());
    const feature = SWITCHES.find((one) => one.key === key);
    if (feature) {
      const text = given && storedText(feature, given);
      const lines = await feature.set(cluster, text ?? feature.byDefault, flags, context);
      const outcome = flags.dryRun ? "dry run" : context.gate.passed > 0 ? "changed" : "nothing to do";
      return { outcome, result: { outcome, key, value: text ?? null }, lines };
    }
    const found = known.find(({ setting }) => setting.key === key);
    if (!found) throw unknownKey(typed, keys);
    const { byDefault } = found.setting;
    const text = given && storedText(found.setting, given);
    const isSecret = found.setting.isSecret && text !== "off";
    const value = isSecret && text !== undefined ? await readSecret(text, found.setting.key) : text;
    const outcome = await changeSetting(cluster, found, value, flags, context);
    const state = value === undefined ? `at its default (${byDefault})` : isSecret ? "set" : value;
    const lines = {
      "nothing to do": [`Nothing to do: ${key} is ${state}.`],
      "dry run": [DRY_RUN],
      changed: ["", `${key} is now ${state}.`],
    };
    return {
      outcome,
      result: { outcome, key, value: isSecret ? null : (value ?? null) },
      lines: lines[outcome],
    };
  });
}

async function readSecret(path: string, key: string): Promise<string> {
  const text = (await readSecretFile(path, key)).trim();
  for (const line of text.split("\n")) keepSecret(line.trim());
  return text;
}

function unknownKey(typed: string, keys: readonly string[]): UserError {
  const siblings = keys.filter((key) => key.startsWith(`${typed.split(".")[0]}.`));
  const meant = siblings.length > 0 ? siblings : closest(typed, keys);
  return new UserError("E_USAGE", `there is no setting "${withoutSecretPart(typed)}"`, {
    likely: meant.length > 0 ? `a typo. Did you mean ${meant.join(" or ")}?` : "a typo",
    fix: "to list the settings, run: tailmox config",
  });
}

const applyCommand = defineCommand({
  name: "apply",
  summary: "Make all nodes match the settings now.",
  flags: {
    ...changeFlags,
    // With these, a command asks one node (src/parts/steps.ts).
    compare: ["--compare", ""],
    caller: ["--caller <NAME>", "", z.string().optional()],
    parts: ["--parts <PART...>", "", z.array(z.string()).optional()],
  },
  help: `Each node does this by itself every 5 minutes, so use it only if you do not want
to wait. The exit code is 1 if an online node has failed or has to wait.

Examples:
  tailmox config apply --dry-run
  tailmox config apply`,
  async run(flags) {
    assertRoot();
    if (flags.compare || flags.caller !== undefined)
      return applyHere({ ...flags, compare: flags.compare || flags.dryRun });
    return changeHere("tailmox config apply", flags, async (context) => {
      const cluster = await openOwnCluster(context);
      const { outcome, reports } = await applyNow(cluster, flags, context);
      const nodes = [...reports].map(([name, report]) => ({ name, ...report }));
      const shortfalls = nodes.flatMap((node) => shortfallsOf(node.name, node));
      const problems = nodes.flatMap((node) =>
        node.kind === "answered" ? node.parts.flatMap((part) => part.problems.map(({ what }) => what)) : [],
      );
      const left = [...new Set([...shortfalls, ...problems])].flatMap((line) => wrap(line, "!! ", "   "));
      const verdict = left.length > 0 ? "For details, run: tailmox doctor" : "All nodes match the settings.";
      const lines = {
        "nothing to do": ["", ...left, verdict],
        "dry run": [...left, DRY_RUN],
        changed: ["", verdict],
      };
      const hasFailed = nodes.some(
        (node) => node.kind !== "offline" && shortfallsOf(node.name, node).length > 0,
      );
      return { outcome, result: { outcome, nodes }, lines: lines[outcome], exitCode: hasFailed ? 1 : 0 };
    });
  },
});

/** A part that fails is in the report, so the exit status is 0 whenever there is one. */
async function applyHere(options: ApplyOptions & { readonly logFile: string }) {
  if (!options.compare) {
    outliveTerminal();
    await lockSettings();
  }
  const gate = options.compare ? closedGate : openGate(openJournal(options.logFile));
  const cluster = await openOwnCluster({ gate, journal: noJournal });
  console.log(JSON.stringify(await applySettings(cluster, options)));
  return 0;
}

export const configCommands: CommandGroup = {
  name: "config",
  summary: "List or change the settings that every node follows.",
  commands: [listCommand, setCommand, unsetCommand, applyCommand],
  usual: "list",
  help: `Set something once, on any node. A node that is new, reinstalled or offline
catches up by itself. More: tailmox help settings

Examples:
  tailmox config
  tailmox config set site.pve3 parents
  tailmox config unset test-failover`,
};
