import { createHash } from "node:crypto";
import { createReadStream } from "node:fs";
import { writeFile } from "node:fs/promises";
import { isAbsolute } from "node:path";
import { z } from "zod";
import { type CommandGroup, changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { duration, givenSecret, loginFlags, readAuthKey, riskFlag } from "../cli/flags.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, type CommandContext, changeHere } from "../cli/run.ts";
import type { ControlPlane } from "../control/server.ts";
import { UserError } from "../errors.ts";
import { alignColumns } from "../format.ts";
import { localTransport } from "../host/local.ts";
import { ownProgram } from "../host/run.ts";
import { type CreateResult, createTestbed } from "../testbed/create.ts";
import { type DestroyResult, destroyTestbed } from "../testbed/destroy.ts";
import { assertSnapshotName } from "../testbed/plan.ts";
import { type SwitchResult, switchTestbed } from "../testbed/power.ts";
import { type RevertResult, revertTestbed } from "../testbed/revert.ts";
import { tryTestbed } from "../testbed/try.ts";
import { reportMarkdown, type TrialReport } from "../testbed/try-steps.ts";
import { openTestbedHost, READY_SNAPSHOT, type TestbedHost } from "../testbed/vms.ts";
import type { Ui } from "../ui.ts";
import { VERSION } from "../version.ts";
import { apiFlags, openPlane, tagName } from "./control-server.ts";
import { TESTBED_HELP, testbedUseCommands } from "./testbed-use.ts";
import { clusterName } from "./up.ts";

const testbedFlags = {
  bootTimeout: [
    "--boot-timeout <TIME>",
    "how long a VM may take to boot",
    duration("10s", "1h").prefault("5m"),
  ],
  ...changeFlags,
} as const satisfies Flags;

/** Of those that may remove devices from the tailnet. */
const tailnetFlags = {
  credentials: [
    "--credentials <FILE>",
    "API token of the tailnet: stale devices of the VMs are removed by it",
    z.string().optional(),
  ],
  apiUrl: apiFlags.apiUrl,
  ...testbedFlags,
} as const satisfies Flags;

const vmid = z.coerce.number("a number").int("a whole number").min(100).max(999_999_999);
const count = z.coerce.number("a number").int("a whole number").min(1);

const createCommand = defineCommand({
  name: "create",
  summary: "Make test VMs from a template or a disk image, each a Proxmox host of its own.",
  flags: {
    template: ["--template <VMID>", "clone this template, linked where its storage can", vmid.optional()],
    image: [
      "--image <FILE>",
      "or copy this disk image into each, raw or qcow2",
      z.string().refine(isAbsolute, "give the whole path, from / on").optional(),
    ],
    nodes: ["--nodes <COUNT>", "how many", count.max(16).default(3)],
    prefix: ["--prefix <NAME>", "their names: NAME1, NAME2, ...", z.string().default("tailmox-test")],
    vmid: [
      "--vmid <FIRST>",
      "number of the first, the others follow (default: what is free)",
      vmid.optional(),
    ],
    storage: [
      "--storage <NAME>",
      "where to put the disks (default: where the template lies)",
      z
        .string()
        .regex(/^[a-z][a-z0-9_.-]*[a-z0-9]$/i, "not the name of a storage")
        .optional(),
    ],
    bridge: [
      "--bridge <NAME>",
      "network of VMs made of an image",
      z
        .string()
        .regex(/^[a-z][a-z0-9_.]{0,14}$/i, "not the name of a bridge")
        .default("vmbr0"),
    ],
    memory: [
      "--memory <MIB>",
      "memory of VMs made of an image",
      z.coerce.number("in MiB").int("in MiB").min(1024).default(4096),
    ],
    cores: ["--cores <COUNT>", "cores of VMs made of an image", count.max(128).default(2)],
    snapshot: [
      "--snapshot <NAME>",
      "the snapshot that revert goes back to",
      z.string().default(READY_SNAPSHOT),
    ],
    acceptRisk: riskFlag({
      "no-nested": "create the test VMs although they cannot start guests of their own",
    }),
    ...testbedFlags,
  },
  help: `Looks first: storage, space, memory, bridge, nested virtualisation. A second run
finishes what the first began. How to make a template:
tailmox help testbed-template

Examples:
  tailmox testbed create --template 9000 --nodes 3
  tailmox testbed create --image /root/pve.qcow2 --nodes 2 --storage local-zfs
  tailmox testbed create --template 9000 --prefix lab --vmid 201 --dry-run`,
  async run(flags) {
    assertSource(flags);
    assertRoot();
    return changeHere("tailmox testbed create", flags, async (place) => {
      const { ground, ui } = await enterTestbed(place);
      const wishes = {
        ...flags,
        template: flags.template,
        image: flags.image,
        vmid: flags.vmid,
        storage: flags.storage,
        memoryMiB: flags.memory,
        acceptNoNested: flags.acceptRisk.includes("no-nested"),
        bootMs: flags.bootTimeout,
      };
      const result = await createTestbed(ground, wishes, ui);
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function assertSource({
  template,
  image,
}: {
  template?: number | undefined;
  image?: string | undefined;
}): void {
  if ((template === undefined) !== (image === undefined)) return;
  throw new UserError("E_USAGE", "give either --template VMID or --image FILE", {
    likely: template === undefined ? "neither was given" : "both were given",
    fix: "tailmox testbed create --template 9000 --nodes 3",
  });
}

function closing({ outcome, nodes, snapshot }: CreateResult): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const rows = nodes.map(({ name, vmid, address }) => [`  ${name}`, `VM ${vmid}`, address ?? ""]);
  return [
    "",
    outcome === "nothing to do"
      ? `Nothing to do: all ${nodes.length} VMs are there.`
      : `${nodes.length} VMs are ready; tailmox testbed revert discards all changes after "${snapshot}".`,
    ...alignColumns(rows),
    "Next: tailmox testbed try --auth-key-file FILE",
  ];
}

const revertCommand = defineCommand({
  name: "revert",
  summary: "Take VMs back to their snapshot, all at once, and start them.",
  args: "[NODE...]",
  flags: {
    snapshot: ["--snapshot <NAME>", "another snapshot than the one that create made", z.string().optional()],
    ...tailnetFlags,
  },
  help: `Says what is thrown away. Newer snapshots of the testbed are deleted first;
somebody else's newer one stops it before anything is changed. A VM that tailmox
did not make goes back, too, if you name it and it has a snapshot
"${READY_SNAPSHOT}".

Scopes of the API token: devices:core.

Examples:
  tailmox testbed revert
  tailmox testbed revert --yes --credentials token
  tailmox testbed revert tailmox-test2 --snapshot staged`,
  async run(flags, wanted) {
    if (flags.snapshot !== undefined) assertSnapshotName(flags.snapshot);
    assertRoot();
    return changeHere("tailmox testbed revert", flags, async (place) => {
      const { ground, ui } = await enterTestbed(place);
      const wishes = {
        ...flags,
        wanted,
        snapshot: flags.snapshot,
        plane: await planeIfGiven(flags, place),
        bootMs: flags.bootTimeout,
      };
      const result = await revertTestbed(ground, wishes, ui);
      return { outcome: result.outcome, result, lines: revertLines(result, wishes.plane !== undefined) };
    });
  },
});

function revertLines({ outcome, vms, removedDevices }: RevertResult, asked: boolean): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const devices = asked
    ? `Removed from the tailnet: ${removedDevices.join(", ") || "nothing"}.`
    : "Without --credentials the tailnet may still list what these VMs were.";
  return [
    "",
    `${vms.length} VMs are back, and run.`,
    ...alignColumns(vms.map(({ name, vmid, snapshot }) => [`  ${name}`, `VM ${vmid}`, snapshot])),
    devices,
    "Next: tailmox testbed status",
  ];
}

const destroyCommand = defineCommand({
  name: "destroy",
  summary: "Destroy the testbed's VMs, and nothing else, after showing them.",
  args: "[NODE...]",
  flags: tailnetFlags,
  help: `Examples:
  tailmox testbed destroy
  tailmox testbed destroy tailmox-test3 --yes --credentials token`,
  async run(flags, wanted) {
    assertRoot();
    return changeHere("tailmox testbed destroy", flags, async (place) => {
      const { ground, ui } = await enterTestbed(place);
      const plane = await planeIfGiven(flags, place);
      const result = await destroyTestbed(ground, { ...flags, wanted, plane }, ui);
      return { outcome: result.outcome, result, lines: destroyLines(result) };
    });
  },
});

function destroyLines({ outcome, vms, removedDevices }: DestroyResult): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const devices =
    removedDevices.length === 0 ? [] : [`Removed from the tailnet: ${removedDevices.join(", ")}.`];
  return ["", `${vms.length} VMs are destroyed: ${vms.map(({ name }) => name).join(", ")}.`, ...devices];
}

const startCommand = defineCommand({
  name: "start",
  summary: "Start VMs of the testbed, and wait until they answer.",
  args: "[NODE...]",
  flags: testbedFlags,
  help: `Examples:
  tailmox testbed start
  tailmox testbed stop tailmox-test3 --yes`,
  run: (flags, wanted) => runSwitch("running", wanted, flags),
});

const stopCommand = defineCommand({
  name: "stop",
  summary: "Shut down VMs of the testbed; what still runs after 90 s is switched off.",
  args: "[NODE...]",
  flags: testbedFlags,
  help: `Examples:
  tailmox testbed start
  tailmox testbed stop tailmox-test3 --yes`,
  run: (flags, wanted) => runSwitch("stopped", wanted, flags),
});

async function runSwitch(
  to: "running" | "stopped",
  wanted: readonly string[],
  flags: Given<typeof testbedFlags>,
): Promise<number> {
  assertRoot();
  return changeHere(`tailmox testbed ${to === "running" ? "start" : "stop"}`, flags, async (place) => {
    const { ground, ui } = await enterTestbed(place);
    const result = await switchTestbed(ground, { ...flags, to, wanted, bootMs: flags.bootTimeout }, ui);
    return { outcome: result.outcome, result, lines: switchLines(result, to) };
  });
}

function switchLines({ outcome, vms }: SwitchResult, to: "running" | "stopped"): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const state = to === "running" ? "run" : "are off";
  return ["", outcome === "nothing to do" ? `Nothing to do: they ${state}.` : `${vms.length} VMs ${state}.`];
}

/** The acceptance run on real Proxmox, with a report. */
const tryCommand = defineCommand({
  name: "try",
  summary: "The whole acceptance run: revert, copy this executable, up on all, verify, report.",
  flags: {
    ...loginFlags,
    tag: [
      "--tag <TAG>",
      "tag of the test VMs, which no other host may bear",
      tagName.default("tag:tailmox-test"),
    ],
    clusterName: [
      "--cluster-name <NAME>",
      "name of their cluster, at most 15 characters",
      clusterName.default("tailmox-test"),
    ],
    snapshot: [
      "--snapshot <NAME>",
      "another snapshot to begin with than the one that create made",
      z.string().optional(),
    ],
    report: [
      "--report <FILE>",
      "write the report there, too: Markdown, or JSON by its name",
      z.string().optional(),
    ],
    ...tailnetFlags,
  },
  help: `The key has to be reusable, and its tag in tagOwners of the policy. Refuses when
a host outside this testbed has the tag. Ends with a report without
secrets, to be pasted into a bug report.

Scopes of the API token: devices:core.

Examples:
  tailmox testbed try --auth-key-file key --credentials token
  tailmox testbed try --auth-key-file key --report trial.md --yes
  tailmox testbed try --login-server https://headscale.example.com \\
      --auth-key-file key --dry-run`,
  async run(flags) {
    const authKey = await readAuthKey(flags);
    assertRoot();
    const executable = await ownExecutable();
    return changeHere("tailmox testbed try", flags, async (place) => {
      const { ground, ui } = await enterTestbed(place);
      const wishes = {
        ...flags,
        authKey: authKey ?? missingKey(),
        loginServer: flags.loginServer,
        snapshot: flags.snapshot,
        plane: await planeIfGiven(flags, place),
        bootMs: flags.bootTimeout,
        executable,
        version: VERSION,
      };
      const { report, failure } = await tryTestbed(ground, wishes, ui);
      if (!report) return { outcome: "dry run", result: null, lines: ["", "Dry run: nothing was changed."] };
      const text = reportMarkdown(report);
      if (flags.report !== undefined) await keep(flags.report, report, text);
      if (failure === undefined) return { outcome: "succeeded", result: report, lines: ["", text, ...NEXT] };
      place.screen.fail();
      place.screen.say(`\n${text}`);
      throw failure;
    });
  },
});

const NEXT = ["", "Next: tailmox testbed ssh NODE. To discard all changes: tailmox testbed revert"];

/** JSON or Markdown, by its name. */
async function keep(file: string, report: TrialReport, text: string): Promise<void> {
  const isJson = file.endsWith(".json");
  await writeFile(file, isJson ? `${envelope({ ok: true, result: report })}\n` : `${text}\n`, {
    mode: 0o600,
  });
}

async function ownExecutable(): Promise<{ path: string; sha256: string }> {
  const [path, script] = ownProgram();
  if (script !== undefined) {
    throw new UserError(
      "E_TESTBED_SOURCE",
      "tailmox runs from its source, which cannot be copied into a VM",
      {
        likely: "it was started by bun",
        fix: "npm run package; then the executable in dist/",
      },
    );
  }
  const hash = createHash("sha256");
  for await (const chunk of createReadStream(path)) hash.update(chunk);
  return { path, sha256: hash.digest("hex") };
}

function missingKey(): never {
  throw new UserError("E_AUTH_KEY", "a trial needs an auth key, for logins that nobody has to open", {
    likely: "neither --auth-key-file nor TAILMOX_AUTH_KEY was given",
    fix: "tailmox tailnet key create --reusable --tag tag:tailmox-test --out FILE; then --auth-key-file FILE",
  });
}

export const testbedCommands: CommandGroup = {
  name: "testbed",
  summary: "Test VMs on a Proxmox host: make them, try tailmox on them, reset them.",
  commands: [
    createCommand,
    revertCommand,
    ...testbedUseCommands,
    startCommand,
    stopCommand,
    tryCommand,
    destroyCommand,
  ],
  help: TESTBED_HELP,
};

/** The testbed's host and who is told, of a command's workplace. */
async function enterTestbed({ host, screen, journal, ask }: CommandContext): Promise<{
  ground: TestbedHost;
  ui: Ui;
}> {
  const ground = await openTestbedHost(host, localTransport("this host"));
  return { ground, ui: { progress: screen, journal, ask } };
}

/** The tailnet's API if credentials were given, by flag or environment; undefined otherwise: nobody is asked. */
export async function planeIfGiven(
  flags: Given<typeof apiFlags>,
  { screen, journal }: CommandContext,
): Promise<ControlPlane | undefined> {
  const given =
    flags.credentials || givenSecret("TAILMOX_API_TOKEN") || givenSecret("TAILMOX_OAUTH_CLIENT_SECRET");
  return given ? openPlane(flags, (words) => screen.note(words), journal) : undefined;
}
