import { basename } from "node:path";
import { z } from "zod";
import { PUBLISHES_HOSTNAME } from "../cluster/access/web-interface.ts";
import { readMembership } from "../cluster/membership.ts";
import { afterChanges, UserError } from "../errors.ts";
import type { Host } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { redact } from "../host/log.ts";
import { assertCpu, copyProgram, hasProgram, type Program } from "../host/program.ts";
import { PROGRAM } from "../host/programs.ts";
import { concurrently } from "../host/run.ts";
import type { Step } from "../host/step.ts";
import type { Consent } from "../host/ui.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import { trustEachOther } from "./create.ts";
import { assertNoForeignDevices, recordDevice, taggedPeers } from "./devices.ts";
import { awaitGuest, findSshEndpoint, type Guest } from "./guest.ts";
import { startVm, stopVm } from "./power.ts";
import { takeSnapshot } from "./snapshots.ts";
import { readTestbed, type TestbedHost, type TestVm } from "./vms.ts";

/** What a test run knows about its hosts, by their names. */
export interface TrialState {
  /** The connections, which are replaced after each boot. */
  readonly hosts: Map<string, TrialHost>;
  /** The outcome that `up` reported. */
  readonly outcomes: Map<string, string>;
}

/** The steps that lead from freshly reverted VMs to a verified cluster. */
export function trialSteps(
  hypervisor: TestbedHost,
  options: TryOptions,
  vms: readonly TestVm[],
  { hosts: trial, outcomes }: TrialState,
): Step[] {
  const hosts = () => vms.flatMap(({ name }) => trial.get(name) ?? []);
  const enter = async () => {
    for (const host of await concurrently(vms, (vm) => enterVm(hypervisor, vm, options.bootMs))) {
      trial.set(host.guest.vm.name, host);
    }
  };
  return [
    {
      name: "copy",
      title: "copy this tailmox binary to each VM, and set up root's SSH access between them",
      usually: "usually 5-20 s",
      do: async () => {
        await enter();
        await concurrently(hosts(), (host) => copyTailmox(host, options));
        await trustEachOther(hosts().map(({ shell }) => shell));
        return `${hosts().length} VMs`;
      },
    },
    {
      name: "staging",
      title: `run tailmox up --staging on each VM, with ${options.tag}`,
      why: `if the tailnet has HTTPS certificates, each VM fetches one; ${PUBLISHES_HOSTNAME}`,
      usually: "usually 20-60 s each",
      do: async () => {
        const args = ["up", "--staging", ...upFlags(options)] as const;
        await concurrently(hosts(), async (host) => {
          await tailmoxIn(host, args, options.authKey);
          await recordDevice(hypervisor, { ...host.guest, inside: host.shell });
        });
        const now = (await readTestbed(hypervisor.host, hypervisor.node)).vms;
        for (const { shell } of hosts()) {
          assertNoForeignDevices(await taggedPeers(shell, options.tag), now, options.tag);
        }
        return `${hosts().length} in the tailnet, and no other host with ${options.tag}`;
      },
    },
    {
      name: "staged",
      title: `shut the VMs down, take the snapshot "${STAGED}", and start them again`,
      why: "tailmox testbed revert --snapshot staged discards the cluster and returns to this point",
      usually: "usually 1-2 min",
      do: async () => {
        const now = (await readTestbed(hypervisor.host, hypervisor.node)).vms;
        await concurrently(vms, async (vm) => {
          const device = now.find(({ vmid }) => vmid === vm.vmid)?.mark.devices.at(-1);
          await stopVm(hypervisor, vm);
          await takeSnapshot(hypervisor, vm, STAGED, device);
          await startVm(hypervisor, vm);
        });
        await enter();
        return `${vms.length} VMs`;
      },
    },
    {
      name: "up",
      title: `run tailmox up on each VM in turn to form the cluster "${options.clusterName}"`,
      usually: "usually 20-60 s each",
      do: async (_host, onProgress) => {
        const [first, ...others] = hosts();
        if (!first) return "no VMs";
        onProgress(first.guest.vm.name);
        const flags = upFlags({ ...options, authKey: undefined });
        const founder = await tailmoxIn(first, ["up", "--create", ...flags]);
        outcomes.set(first.guest.vm.name, founder.outcome);
        for (const host of others) {
          onProgress(host.guest.vm.name);
          const args = ["up", "--join", founder.tailnet?.address ?? "", ...flags] as const;
          outcomes.set(host.guest.vm.name, (await tailmoxIn(host, args)).outcome);
        }
        return [...outcomes].map(([name, outcome]) => `${name} ${outcome}`).join(", ");
      },
    },
    {
      name: "verify",
      title: "check the cluster on each VM, and that a second tailmox up has nothing to do",
      usually: "usually 10-30 s",
      do: async () => {
        const votes = await concurrently(hosts(), (host) => verifyHost(host, vms, options));
        return `${votes[0]} on each VM; a second tailmox up has nothing to do`;
      },
    },
  ];
}

async function enterVm(hypervisor: TestbedHost, vm: TestVm, bootMs: number): Promise<TrialHost> {
  const guest = await awaitGuest(hypervisor, vm, bootMs);
  const endpoint = await findSshEndpoint(hypervisor, guest);
  return { guest, shell: hypervisor.host.ssh({ ...endpoint, name: vm.name }) };
}

/** Each host has to see the whole cluster, and a second `up` must have nothing to do. */
async function verifyHost(host: TrialHost, vms: readonly TestVm[], options: TryOptions): Promise<string> {
  const { name } = host.guest.vm;
  const membership = await readMembership(host.shell);
  const cluster = membership.kind === "member" ? membership.cluster : undefined;
  const present = cluster?.members.filter(({ online }) => online).map((member) => member.name) ?? [];
  const missing = vms.filter((vm) => !present.includes(vm.name)).map((vm) => vm.name);
  if (!cluster?.quorate || missing.length > 0 || cluster.name !== options.clusterName) {
    throw new UserError("E_TESTBED_TRY", `${name} does not see the whole cluster`, {
      likely: cluster
        ? `it sees "${cluster.name}", ${cluster.quorate ? "quorate" : "not quorate"}, missing: ${missing.join(", ") || "none"}`
        : "it is not in a cluster",
      fix: `on this host, run: tailmox testbed ssh ${name} -- tailmox status`,
    });
  }
  const flags = upFlags({ ...options, authKey: undefined });
  const { outcome } = await tailmoxIn(host, ["up", ...flags]);
  if (outcome === "nothing to do") return `${cluster.presentVotes} of ${cluster.expectedVotes} votes`;
  throw new UserError("E_TESTBED_TRY", `a second tailmox up on ${name} found something to do: ${outcome}`, {
    likely: "the first run was incomplete, or something reverted its changes",
    fix: `on this host, run: tailmox testbed ssh ${name} -- tailmox up --dry-run`,
  });
}

const STAGED = "staged";

const outcomeJson = z.object({
  outcome: z.string(),
  tailnet: z.object({ address: z.string() }).optional(),
});

/** Flags for tailmox on the test VMs. */
interface TrialOptions {
  readonly authKey: string | undefined;
  readonly loginServer: string | undefined;
  readonly tag: string;
  readonly clusterName: string;
}

export interface TryOptions extends TrialOptions, Consent {
  readonly snapshot: string | undefined;
  readonly plane: ControlPlane | undefined;
  /** The running binary, which is the one under test. */
  readonly executable: Program;
  readonly version: string;
  readonly bootMs: number;
}

/** A test VM with tailmox on it. */
interface TrialHost {
  readonly guest: Guest;
  /** An SSH connection, because the guest agent truncates long output. */
  readonly shell: Host;
}

/** Copies this executable into a VM, and checks the copy. Throws E_COMMAND_FAILED, E_TESTBED_TRY. */
async function copyTailmox({ guest, shell }: TrialHost, { executable, version }: TryOptions): Promise<void> {
  try {
    // Changing the CPU type would not help, because a revert restores the one in the snapshot.
    await assertCpu(shell, "delete the test VMs with tailmox testbed destroy, and create them again");
    await copyProgram(shell, executable, version);
  } catch (error) {
    throw afterChanges(error, "E_TESTBED_TRY");
  }
  if (await hasProgram(shell, executable)) return;
  throw new UserError(
    "E_TESTBED_TRY",
    `the copy of ${basename(executable.path)} on ${guest.vm.name} is damaged`,
    {
      likely: "its disk is full",
      fix: `on this host, run: tailmox testbed ssh ${guest.vm.name} -- df -h`,
    },
  );
}

/** Runs tailmox in a VM with --json, and returns its result. Throws E_TESTBED_TRY with its error code and message. */
async function tailmoxIn(
  { guest, shell }: TrialHost,
  args: readonly [string, ...string[]],
  input?: string,
): Promise<z.output<typeof outcomeJson>> {
  const change = {
    what: `tailmox ${args.join(" ")}, on ${guest.vm.name}`,
    undo: "tailmox testbed revert (discards all changes in the test VMs)",
  };
  const answer = await shell.change(change, (writer) =>
    writer.run([PROGRAM, ...args, "--json"], {
      timeoutMs: 900_000,
      ...(input !== undefined && { input }),
    }),
  );
  const parsed = envelopeJson.safeParse(parseJson(answer.stdout)).data;
  const result = parsed?.ok ? outcomeJson.safeParse(parsed.result) : undefined;
  if (result?.success) return result.data;
  const error = parsed?.error;
  const reason = error ? `${error.what} (${error.code}); ${error.likely}` : answer.stderr.trim().slice(-500);
  throw new UserError("E_TESTBED_TRY", `tailmox ${args[0]} failed on ${guest.vm.name}`, {
    likely: redact(reason) || `it exited with ${answer.exitCode} and printed nothing`,
    fix: `on this host, run: tailmox testbed ssh ${guest.vm.name} -- tail /var/log/tailmox.log`,
  });
}

/** The flags of every `up` in a test run. The auth key is passed on standard input. */
function upFlags({ authKey, loginServer, tag, clusterName }: TrialOptions): string[] {
  return [
    ...["--yes", "--tag", tag, "--cluster-name", clusterName],
    ...(loginServer === undefined ? [] : ["--login-server", loginServer]),
    ...(authKey === undefined ? [] : ["--auth-key-file", "-"]),
  ];
}

const envelopeJson = z.object({
  ok: z.boolean(),
  result: z.unknown().optional(),
  error: z.object({ code: z.string(), what: z.string(), likely: z.string().default("") }).optional(),
});
