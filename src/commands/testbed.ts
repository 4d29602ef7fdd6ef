import { writeFile } from "node:fs/promises";
import { isAbsolute } from "node:path";
import { z } from "zod";
import { type CommandGroup, changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { clusterName, duration, loginFlags, readAuthKey, riskFlag } from "../cli/flags.ts";
import { assertRoot, envelope } from "../cli/report-error.ts";
import { type CommandContext, changeHere, type Done, DRY_RUN } from "../cli/run.ts";
import { apiFlags, planeIfGiven, tagName } from "../cli/tailnet-flags.ts";
import { resolveGuest } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import { alignColumns, counted } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { type Program, programAt } from "../host/program.ts";
import { ownProgram } from "../host/run.ts";
import { type CreateResult, createTestbed } from "../testbed/create.ts";
import { type DestroyResult, destroyTestbed } from "../testbed/destroy.ts";
import { assertSnapshotName } from "../testbed/plan.ts";
import { type SwitchResult, switchTestbed } from "../testbed/power.ts";
import { reportMarkdown, type TrialReport } from "../testbed/report.ts";
import { type RevertResult, revertTestbed } from "../testbed/revert.ts";
import { tryTestbed } from "../testbed/try.ts";
import { openTestbedHost, READY_SNAPSHOT, type TestbedHost } from "../testbed/vms.ts";
import { VERSION } from "../version.ts";
import { TESTBED_HELP, testbedUseCommands } from "./testbed-use.ts";

const testbedFlags = {
  bootTimeout: [
    "--boot-timeout <TIME>",
    "how long a VM may take to boot",
    duration("10s", "1h").prefault("5m"),
  ],
  ...changeFlags,
} as const satisfies Flags;

/** The flags of the commands that may delete tailnet devices. */
const tailnetFlags = {
  credentials: [
    "--credentials <FILE>",
    "file with an API token, used to delete the VMs' stale tailnet devices",
    z.string().optional(),
  ],
  apiUrl: apiFlags.apiUrl,
  ...testbedFlags,
} as const satisfies Flags;

const vmid = z.coerce.number("a number").int("a whole number").min(100).max(999_999_999);
const count = z.coerce.number("a number").int("a whole number").min(1);

const createCommand = defineCommand({
  name: "create",
  summary: "Create nested Proxmox VE hosts as test VMs, from a template or a disk image.",
  flags: {
    template: [
      "--template <VMID>",
      "clone this template, as linked clones if its storage supports them",
      z.union([vmid, z.string().regex(/\D/)], "expected a VMID or a name").optional(),
    ],
    image: [
      "--image <FILE>",
      "import this raw or qcow2 disk image instead of cloning a template",
      z.string().refine(isAbsolute, "the path must be absolute").optional(),
    ],
    nodes: ["--nodes <COUNT>", "number of VMs", count.max(16).default(3)],
    prefix: ["--prefix <NAME>", "name the VMs NAME1, NAME2, ...", z.string().default("tailmox-test")],
    vmid: ["--vmid <FIRST>", "first of consecutive VMIDs (default: the lowest free VMIDs)", vmid.optional()],
    storage: [
      "--storage <NAME>",
      "storage for the disks (default: the template's storage)",
      z
        .string()
        .regex(/^[a-z][a-z0-9_.-]*[a-z0-9]$/i, "not a valid storage name")
        .optional(),
    ],
    bridge: [
      "--bridge <NAME>",
      "network bridge of each VM, with --image",
      z
        .string()
        .regex(/^[a-z][a-z0-9_.]{0,14}$/i, "not a valid bridge name")
        .default("vmbr0"),
    ],
    memory: [
      "--memory <MIB>",
      "memory of each VM, with --image",
      z.coerce.number("in MiB").int("in MiB").min(1024).default(4096),
    ],
    cores: ["--cores <COUNT>", "CPU cores of each VM, with --image", count.max(128).default(2)],
    snapshot: [
      "--snapshot <NAME>",
      "name of the snapshot that revert rolls back to",
      z.string().default(READY_SNAPSHOT),
    ],
    acceptRisk: riskFlag({
      "no-nested": "create the test VMs although they cannot start guests of their own",
    }),
    ...testbedFlags,
  },
  help: `First checks the storage, free space, memory, bridge and nested virtualization.
If the command is interrupted, run it again to resume. To create a template, see
tailmox help testbed-template.

Examples:
  tailmox testbed create --template 9000 --nodes 3
  tailmox testbed create --image /root/pve.qcow2 --nodes 2 --storage local-zfs
  tailmox testbed create --template 9000 --prefix lab --vmid 201 --dry-run`,
  async run(flags) {
    assertSource(flags);
    return changeTestbed("create", flags, async (hypervisor, context) => {
      const options = {
        ...flags,
        template:
          typeof flags.template === "string"
            ? await templateNamed(context.host, flags.template)
            : flags.template,
        memoryMiB: flags.memory,
        acceptNoNested: flags.acceptRisk.includes("no-nested"),
        bootMs: flags.bootTimeout,
      };
      const result = await createTestbed(hypervisor, options, context);
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

async function templateNamed(host: Reader, name: string): Promise<number> {
  const id = vmid.safeParse(await resolveGuest(host, name)).data;
  if (id !== undefined) return id;
  throw new UserError("E_USAGE", `--template: there is no guest "${name}"`, {
    likely: "a typo",
    fix: "give the template's VMID or name, as qm list shows them",
  });
}

function assertSource({ template, image }: { readonly template: unknown; readonly image: unknown }): void {
  if ((template === undefined) !== (image === undefined)) return;
  throw new UserError("E_USAGE", "give either --template VMID or --image FILE", {
    likely: template === undefined ? "neither was given" : "both were given",
    fix: "tailmox testbed create --template 9000 --nodes 3",
  });
}

function closing({ outcome, nodes, snapshot }: CreateResult): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  const rows = nodes.map(({ name, vmid, address }) => [`  ${name}`, `VM ${vmid}`, address ?? ""]);
  return [
    "",
    outcome === "nothing to do"
      ? `Nothing to do: the testbed already has ${counted(nodes.length, "VM")}.`
      : `${counted(nodes.length, "VM")} ${nodes.length === 1 ? "is" : "are"} ready; tailmox testbed revert discards all changes after "${snapshot}".`,
    ...alignColumns(rows),
    "Next: tailmox testbed try --auth-key-file FILE",
  ];
}

const revertCommand = defineCommand({
  name: "revert",
  summary: "Roll test VMs back to their snapshot, and start them.",
  args: "[NODE...]",
  flags: {
    snapshot: [
      "--snapshot <NAME>",
      "roll back to this snapshot instead of the initial one",
      z.string().optional(),
    ],
    ...tailnetFlags,
  },
  help: `The plan shows what will be lost. Newer snapshots that the testbed took are
deleted first. If there is a newer manual snapshot, nothing is changed.

You can also name a VM that tailmox did not create, if it has a snapshot called
"${READY_SNAPSHOT}".

OAuth scope for --credentials: devices:core.

Examples:
  tailmox testbed revert
  tailmox testbed revert --yes --credentials token
  tailmox testbed revert tailmox-test2 --snapshot staged`,
  async run(flags, wanted) {
    if (flags.snapshot !== undefined) assertSnapshotName(flags.snapshot);
    return changeTestbed("revert", flags, async (hypervisor, context) => {
      const options = {
        ...flags,
        wanted,
        plane: await planeIfGiven(flags, context.screen.note, context.journal),
        bootMs: flags.bootTimeout,
      };
      const result = await revertTestbed(hypervisor, options, context);
      return { outcome: result.outcome, result, lines: revertLines(result, options.plane !== undefined) };
    });
  },
});

function revertLines({ outcome, vms, removedDevices }: RevertResult, asked: boolean): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  const devices = asked
    ? `Removed from the tailnet: ${removedDevices.join(", ") || "nothing"}.`
    : "Without --credentials, the VMs' old devices may remain in the tailnet.";
  return [
    "",
    `Rolled back and started ${counted(vms.length, "VM")}.`,
    ...alignColumns(vms.map(({ name, vmid, snapshot }) => [`  ${name}`, `VM ${vmid}`, snapshot])),
    devices,
    "Next: tailmox testbed status",
  ];
}

const destroyCommand = defineCommand({
  name: "destroy",
  summary: "Destroy the test VMs and their disks. Other VMs are not affected.",
  args: "[NODE...]",
  flags: tailnetFlags,
  help: `Examples:
  tailmox testbed destroy
  tailmox testbed destroy tailmox-test3 --yes --credentials token`,
  async run(flags, wanted) {
    return changeTestbed("destroy", flags, async (hypervisor, context) => {
      const plane = await planeIfGiven(flags, context.screen.note, context.journal);
      const result = await destroyTestbed(hypervisor, { ...flags, wanted, plane }, context);
      return { outcome: result.outcome, result, lines: destroyLines(result) };
    });
  },
});

function destroyLines({ outcome, vms, removedDevices }: DestroyResult): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  const devices =
    removedDevices.length === 0 ? [] : [`Removed from the tailnet: ${removedDevices.join(", ")}.`];
  return [
    "",
    `Destroyed ${counted(vms.length, "VM")}: ${vms.map(({ name }) => name).join(", ")}.`,
    ...devices,
  ];
}

function powerCommand(name: "start" | "stop", summary: string) {
  const to = name === "start" ? "running" : "stopped";
  return defineCommand({
    name,
    summary,
    args: "[NODE...]",
    flags: testbedFlags,
    help: `Examples:
  tailmox testbed start
  tailmox testbed stop tailmox-test3 --yes`,
    async run(flags, wanted) {
      return changeTestbed(name, flags, async (hypervisor, context) => {
        const options = { ...flags, to, wanted, bootMs: flags.bootTimeout } as const;
        const result = await switchTestbed(hypervisor, options, context);
        return { outcome: result.outcome, result, lines: switchLines(result, to) };
      });
    },
  });
}

function switchLines({ outcome, vms }: SwitchResult, to: "running" | "stopped"): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  if (outcome === "nothing to do") return ["", `Nothing to do: the VMs are already ${to}.`];
  return ["", `${to === "running" ? "Started" : "Shut down"} ${counted(vms.length, "VM")}.`];
}

const tryCommand = defineCommand({
  name: "try",
  summary: "Reset the test VMs, form a cluster of them with this tailmox, and print a report.",
  flags: {
    ...loginFlags,
    tag: [
      "--tag <TAG>",
      "Tailscale tag of the test VMs, which no other host may have",
      tagName.default("tag:tailmox-test"),
    ],
    clusterName: [
      "--cluster-name <NAME>",
      "name of the test cluster, at most 15 characters",
      clusterName.default("tailmox-test"),
    ],
    snapshot: [
      "--snapshot <NAME>",
      "start from this snapshot instead of the initial one",
      z.string().optional(),
    ],
    report: [
      "--report <FILE>",
      "also write the report to FILE, as JSON if it ends in .json, or else as Markdown",
      z.string().optional(),
    ],
    ...tailnetFlags,
  },
  help: `The auth key must be reusable, and its tag must be listed under tagOwners in the
tailnet policy. The command refuses to run if a host outside this testbed has
that tag. The report contains no secrets, so you can paste it into a bug report.

OAuth scope for --credentials: devices:core.

Examples:
  tailmox testbed try --auth-key-file key --credentials token
  tailmox testbed try --auth-key-file key --report trial.md --yes
  tailmox testbed try --login-server https://headscale.example.com \\
      --auth-key-file key --dry-run`,
  async run(flags) {
    const authKey = await readAuthKey(flags);
    assertRoot();
    const executable = await ownExecutable();
    return changeTestbed("try", flags, async (hypervisor, context) => {
      const options = {
        ...flags,
        authKey: authKey ?? missingKey(),
        plane: await planeIfGiven(flags, context.screen.note, context.journal),
        bootMs: flags.bootTimeout,
        executable,
        version: VERSION,
      };
      const { report, failure } = await tryTestbed(hypervisor, options, context);
      if (!report) return { outcome: "dry run", result: null, lines: ["", DRY_RUN] };
      const text = reportMarkdown(report);
      if (flags.report !== undefined) await writeReport(flags.report, report, text);
      if (failure === undefined) return { outcome: "succeeded", result: report, lines: ["", text, ...NEXT] };
      context.screen.fail();
      context.screen.say(`\n${text}`);
      throw failure;
    });
  },
});

const NEXT = ["", "Next: tailmox testbed ssh NODE. To discard all changes: tailmox testbed revert"];

/** Writes the report as JSON or as Markdown, depending on the file's name. */
async function writeReport(file: string, report: TrialReport, text: string): Promise<void> {
  const isJson = file.endsWith(".json");
  await writeFile(file, isJson ? `${envelope({ ok: true, result: report })}\n` : `${text}\n`, {
    mode: 0o600,
  });
}

async function ownExecutable(): Promise<Program> {
  const [path, script] = ownProgram();
  if (script !== undefined) {
    throw new UserError(
      "E_TESTBED_SOURCE",
      "tailmox is running from source, so there is no binary to copy to the VMs",
      {
        likely: "it was started with bun",
        fix: "build the binary with npm run package, and run the one in dist/",
      },
    );
  }
  return programAt(path);
}

function missingKey(): never {
  throw new UserError("E_AUTH_KEY", "a test run needs an auth key, so that the VMs can log in unattended", {
    likely: "neither --auth-key-file nor TAILMOX_AUTH_KEY was given",
    fix: "create one with tailmox tailnet key create --reusable --tag tag:tailmox-test --out FILE, and pass it with --auth-key-file FILE",
  });
}

export const testbedCommands: CommandGroup = {
  name: "testbed",
  summary: "Create and reset test VMs, to try tailmox away from your hosts.",
  commands: [
    createCommand,
    revertCommand,
    ...testbedUseCommands,
    powerCommand("start", "Start test VMs, and wait until they respond."),
    powerCommand("stop", "Shut down test VMs, and power off those that still run after 90 s."),
    tryCommand,
    destroyCommand,
  ],
  help: TESTBED_HELP,
};

function changeTestbed(
  command: string,
  flags: Given<typeof changeFlags>,
  work: (hypervisor: TestbedHost, context: CommandContext) => Promise<Done>,
): Promise<number> {
  return changeHere(`tailmox testbed ${command}`, flags, async (context) =>
    work(await openTestbedHost(context.host), context),
  );
}
