import { structuredPatch } from "diff";
import { z } from "zod";
import {
  type CommandGroup,
  changeFlags,
  defineCommand,
  type Flags,
  type Given,
  readOnlyFlags,
} from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { envelope, printResult } from "../cli/report-error.ts";
import { type CommandContext, openReadOnlyHost, readOnlyJournal } from "../cli/run.ts";
import {
  apiFlags,
  changeTailnet,
  featureFlags,
  featuresOf,
  guestAccessOf,
  openPlane,
} from "../cli/tailnet-flags.ts";
import { messageOf, UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { readGiven } from "../host/given-file.ts";
import { BACKUPS } from "../host/host.ts";
import { agreed } from "../host/ui.ts";
import { parsePrefix } from "../ip.ts";
import {
  type ApplyOutcome,
  applyPolicy,
  type PolicyDialog,
  undoPolicy,
} from "../tailnet/api/change-policy.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import type { Device } from "../tailnet/policy/access.ts";
import { printPolicy } from "../tailnet/policy/print.ts";
import { readPolicy } from "../tailnet/policy/read-policy.ts";
import { reportOn } from "../tailnet/policy/report.ts";
import { type Dialect, parsePolicyText } from "../tailnet/policy/text.ts";
import { policyReportLines } from "./policy-report.ts";

const STYLES = ["grants", "acls"] as const;
const SERVERS = ["hosted", "headscale"] as const;

const backupFlag = {
  backupDir: ["--backup-dir <DIR>", "directory for backups of the policy", z.string().default(BACKUPS)],
} as const satisfies Flags;

const printCommand = defineCommand({
  name: "print",
  summary: "Print the minimal policy that a cluster needs, as HuJSON with comments.",
  flags: {
    ...featureFlags,
    style: [
      "--style <STYLE>",
      "rule syntax: grants or acls",
      z.enum(STYLES, "grants or acls").default("grants"),
    ],
    for: [
      "--for <SERVER>",
      "type of control server: hosted (Tailscale) or headscale",
      z.enum(SERVERS, "hosted or headscale").default("hosted"),
    ],
    ...readOnlyFlags,
  },
  help: `Examples:
  tailmox tailnet policy print > policy.hujson
  tailmox tailnet policy print --style acls --admins group:ops --service none
  tailmox tailnet policy print --for headscale --qdevice 100.64.0.9
  tailmox tailnet policy print --guest-subnet 192.168.1.0/24`,
  async run(flags) {
    const { style, for: dialect, json } = flags;
    const guests = await guestAccessOf(flags, openReadOnlyHost(flags));
    const policy = printPolicy({ ...featuresOf(flags, dialect), guests }, style, dialect);
    process.stdout.write(json ? `${envelope({ ok: true, result: { policy } })}\n` : policy);
    return 0;
  },
});

const checkCommand = defineCommand({
  name: "check",
  summary: "Check that a policy allows the cluster's traffic, and show who else has access.",
  args: "[FILE]",
  flags: {
    remote: ["--remote", "check the tailnet's current policy through the API"],
    for: [
      "--for <SERVER>",
      "type of control server that FILE is for: hosted or headscale",
      z.enum(SERVERS, "hosted or headscale").default("hosted"),
    ],
    member: [
      "--member <ADDRESS...>",
      "the nodes' tailnet addresses, needed if rules use addresses",
      z.array(z.ipv4()).default([]),
    ],
    ...featureFlags,
    ...apiFlags,
    ...readOnlyFlags,
  },
  help: `Checks FILE offline, or the tailnet's current policy with --remote. For each
port, it shows the line of the policy that allows it. It exits with 4 if a
required port is blocked, or if the control server would reject the policy.

OAuth scopes: policy_file:read. Add devices:core:read to check rules that use
addresses.

Examples:
  tailmox tailnet policy check policy.hujson
  tailmox tailnet policy check --remote --credentials token
  tailmox tailnet policy check headscale.hujson --for headscale --no-web`,
  async run(flags, [path]) {
    const { remote, for: asked, member, json, ...features } = flags;
    if ((path === undefined) !== remote) throw whichOne();
    const found = remote
      ? await fromTailnet(
          await openPlane(flags, (message) => console.error(message), readOnlyJournal(flags)),
          features.tag,
        )
      : { text: await textOf(path ?? "-"), dialect: asked, members: [], name: path ?? "-" };
    const members =
      member.length > 0 ? member.map((address) => deviceAt(address, address, features.tag)) : found.members;
    const guests = await guestAccessOf(flags, openReadOnlyHost(flags));
    const wanted = { ...featuresOf(features, found.dialect), guests };
    const report = reportOn(readPolicy(parsePolicyText(found.text), found.dialect), wanted, members);
    printResult(json, report, policyReportLines(report, wanted, found.name));
    return report.verdict === "broken" || report.verdict === "incomplete" ? 4 : 0;
  },
});

const applyCommand = defineCommand({
  name: "apply",
  summary: "Add the rules that a cluster needs to the tailnet policy, keeping the rest.",
  flags: {
    ...featureFlags,
    style: [
      "--style <STYLE>",
      "rule syntax: grants or acls (default: the one that the policy uses)",
      z.enum(STYLES, "grants or acls").optional(),
    ],
    tests: ["--no-tests", "do not add policy tests"],
    acceptRisk: riskFlag({
      "subnet-router": "let the rules for guests also open a LAN that a subnet router serves",
    }),
    ...backupFlag,
    ...apiFlags,
    ...changeFlags,
  },
  help: `Shows a diff, has the control server validate the new policy, and asks for
confirmation. It backs up the old policy, and writes the new one only if nobody
else has changed it in the meantime.

OAuth scopes: policy_file, devices:core:read, devices:posture_attributes.

Examples:
  tailmox tailnet policy apply --credentials token
  tailmox tailnet policy apply --dry-run
  tailmox tailnet policy apply --api-url https://headscale.example.com --yes`,
  run: (flags) =>
    changeTailnet("tailmox tailnet policy apply", flags, async (plane, context) => {
      const features = { ...featuresOf(flags, plane.kind), guests: await guestAccessOf(flags, context.host) };
      const options = { ...flags, features, mayOpenLans: flags.acceptRisk.includes("subnet-router") };
      const result = await applyPolicy(plane, context.host, options, policyDialog("apply", flags, context));
      return { outcome: result.kind, result, lines: applyLines(result) };
    }),
});

function applyLines(result: ApplyOutcome): string[] {
  if (result.kind === "nothing to do") {
    return ["The policy already has everything that a cluster needs. Nothing was changed."];
  }
  if (result.kind !== "written") return [DRY_RUN];
  return [
    "",
    "The policy has been updated.",
    `Backup: ${result.backup}`,
    "Next: tailmox tailnet policy check --remote",
    "To undo: tailmox tailnet policy undo",
  ];
}

const DRY_RUN = "Dry run: the control server would accept this policy. Nothing was changed.";

const undoCommand = defineCommand({
  name: "undo",
  summary: "Restore the policy that the tailnet had before `policy apply`.",
  flags: { ...backupFlag, ...apiFlags, ...changeFlags },
  help: `Refuses if the policy has been edited since, because those edits would be lost.

OAuth scopes: policy_file, devices:core:read, devices:posture_attributes.

Examples:
  tailmox tailnet policy undo --credentials token`,
  run: (flags) =>
    changeTailnet("tailmox tailnet policy undo", flags, async (plane, context) => {
      const result = await undoPolicy(plane, context.host, flags, policyDialog("undo", flags, context));
      const done = `The previous policy has been restored from ${result.backup}.`;
      return { outcome: result.kind, result, lines: [result.kind === "written" ? done : DRY_RUN] };
    }),
});

export const policyCommands: CommandGroup = {
  name: "policy",
  summary: "Print, check or apply the tailnet policy rules that a cluster needs.",
  commands: [printCommand, checkCommand, applyCommand, undoCommand],
  help: `Examples:
  tailmox tailnet policy print > policy.hujson
  tailmox tailnet policy check --remote --credentials token
  tailmox tailnet policy apply --credentials token`,
};

function policyDialog(
  command: string,
  flags: Given<typeof changeFlags>,
  context: CommandContext,
): PolicyDialog {
  const { screen } = context;
  const plan = {
    command: `tailnet policy ${command}`,
    title: "Plan",
    steps: [{ title: "write this policy to the control server" }],
    losses: [],
  };
  return {
    diff(before, after, added) {
      for (const line of diffLines(before, after)) screen.say(line);
      if (added.length > 0) screen.say("\nAdds:");
      for (const line of added.flatMap((one) => wrap(additionLabel(one), "  ", "    "))) screen.say(line);
    },
    note: (message) => screen.say(message),
    agree: () => agreed(plan, flags, context),
  };
}

/** `added` is part of --json, where the nodes are called "members". */
function additionLabel(added: string): string {
  return added.replace(/^members(?= -> )|(?<= -> )members(?=:)/g, "nodes");
}

/** Formats the difference like diff -u, without the two header lines. */
function diffLines(before: string, after: string): string[] {
  const { hunks } = structuredPatch("", "", before, after, "", "", { context: 2 });
  return hunks.flatMap(({ oldStart, oldLines, newStart, newLines, lines }) => [
    `@@ -${oldStart},${oldLines} +${newStart},${newLines} @@`,
    ...lines,
  ]);
}

interface Found {
  readonly text: string;
  readonly dialect: Dialect;
  readonly members: readonly Device[];
  readonly name: string;
}

async function fromTailnet(plane: ControlPlane, tag: string): Promise<Found> {
  const { text } = await plane.policy();
  // The nodes' addresses improve the report, but need another scope. Without it, the policy is checked on its own.
  const devices = await plane.devices().catch((error: unknown) => {
    if (error instanceof UserError && error.code === "E_API_SCOPE") return [];
    throw error;
  });
  const members = devices
    .filter(({ tags, authorized }) => tags.includes(tag) && authorized)
    .flatMap(({ name, addresses }) => {
      const address = addresses.find((each) => /^\d+\.\d+\.\d+\.\d+$/.test(each));
      return address === undefined ? [] : [deviceAt(name, address, tag)];
    });
  return { text, dialect: plane.kind, members: members.length > 1 ? members : [], name: plane.url };
}

function deviceAt(name: string, address: string, tag: string): Device {
  const prefix = parsePrefix(address);
  return { name, tags: [tag], ...(prefix && { address: prefix }) };
}

async function textOf(path: string): Promise<string> {
  try {
    return await readGiven(path);
  } catch (cause) {
    throw new UserError("E_USAGE", `${path} could not be read`, {
      likely: messageOf(cause),
      fix: "check the path, or use --remote to check the tailnet's current policy",
      cause,
    });
  }
}

function whichOne(): UserError {
  return new UserError("E_USAGE", "give either a FILE, or --remote for the tailnet's current policy", {
    likely: "neither or both were given",
    fix: "tailmox tailnet policy check FILE",
  });
}
