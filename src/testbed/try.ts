import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { applySteps, resultText, type Step } from "../host/step.ts";
import { agreed, type Ui } from "../host/ui.ts";
import { readLocalNode } from "../pve/node.ts";
import { taggedDevices } from "../tailnet/api/devices.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { assertNoForeignDevices, taggedPeers } from "./devices.ts";
import type { TrialNode, TrialPhase, TrialReport } from "./report.ts";
import { planRevert, readyVms } from "./revert.ts";
import { planRollbacks } from "./snapshots.ts";
import { type TrialState, type TryOptions, trialSteps } from "./try-steps.ts";
import { readVmStates, type TestbedHost, type TestVm } from "./vms.ts";

/** `report` is undefined for a dry run. `failure` is the error that ended the run, if any. */
interface TryOutcome {
  readonly report: TrialReport | undefined;
  readonly failure: unknown;
}

/**
 * The acceptance test on real Proxmox. It reverts the VMs, copies this binary, runs `up --staging`, takes the snapshot
 * "staged", runs `up` on all VMs, and verifies the cluster. A failure after the consent is returned with the report,
 * and an earlier one is thrown.
 */
export async function tryTestbed(hypervisor: TestbedHost, options: TryOptions, ui: Ui): Promise<TryOutcome> {
  const { progress } = ui;
  const phase = progress.phase("Testbed", `checking its VMs, and that no other host has ${options.tag}`);
  const vms = await readyVms(hypervisor, []);
  if (vms.length < 2) throw tooFew(vms);
  const vmStates = await readVmStates(hypervisor, vms);
  const rollbacks = planRollbacks(vmStates, options.snapshot);
  await assertAlone(hypervisor, options, vms);
  phase.ok(`${vms.map(({ name }) => name).join(", ")}; no other host with ${options.tag} found`);
  const revert = planRevert(hypervisor, options, vmStates, rollbacks);
  const state: TrialState = { hosts: new Map(), outcomes: new Map() };
  const steps = [...revert.steps, ...trialSteps(hypervisor, options, vms, state)];
  const title = `Plan for a test run with ${vms.length} VMs on ${hypervisor.node}`;
  if (!(await agreed({ command: "testbed try", title, steps, losses: revert.losses }, options, ui))) {
    return { report: undefined, failure: undefined };
  }
  const phases: TrialPhase[] = [];
  const began = new Date(clock.now());
  const failure = await applySteps(
    hypervisor.host,
    steps.map((step) => timed(step, phases)),
    progress,
  ).then(
    () => undefined,
    (error: unknown) => error ?? new Error("failed without a message"),
  );
  const nodes = await Promise.all(vms.map(({ name }) => describe(name, state)));
  const storages = [...new Set(vms.flatMap(({ config }) => config.disks.map(({ storage }) => storage)))];
  const kernel = (await hypervisor.host.run(["uname", "-r"])).stdout.trim();
  const report = {
    tailmox: `${options.version} (sha256 ${options.executable.sha256.slice(0, 12)})`,
    began: began.toISOString(),
    seconds: (clock.now() - began.getTime()) / 1000,
    succeeded: failure === undefined,
    host: { pve: hypervisor.pve, kernel, storages },
    nodes,
    phases,
  };
  return { report, failure };
}

/** Looks for foreign devices through the API if there are credentials, and through this host's own tailscaled. */
async function assertAlone(
  hypervisor: TestbedHost,
  { plane, tag }: TryOptions,
  vms: readonly TestVm[],
): Promise<void> {
  if (plane) assertNoForeignDevices(await taggedDevices(plane, tag), vms, tag);
  assertNoForeignDevices(await taggedPeers(hypervisor.host, tag).catch(() => []), vms, tag);
}

/** Wraps a step so that it records its result and its duration. */
function timed(step: Step, phases: TrialPhase[]): Step {
  return {
    ...step,
    do: async (host, onProgress) => {
      const since = clock.monotonic();
      const note = (ok: boolean, message: string) =>
        phases.push({ name: step.name, seconds: (clock.monotonic() - since) / 1000, ok, words: message });
      try {
        const result = await step.do(host, onProgress);
        note(true, resultText(result));
        return result;
      } catch (error) {
        note(
          false,
          error instanceof UserError ? `${error.code}: ${error.message}\n${error.likely}` : String(error),
        );
        throw error;
      }
    },
  };
}

async function describe(name: string, { hosts, outcomes }: TrialState): Promise<TrialNode> {
  const shell = hosts.get(name)?.shell;
  const unknown = {
    name,
    pve: "unknown",
    kernel: "unknown",
    tailscale: "unknown",
    outcome: outcomes.get(name),
  };
  if (!shell) return unknown;
  const [node, kernel, tailnet] = await Promise.all([
    readLocalNode(shell).catch(() => undefined),
    shell.run(["uname", "-r"], { timeoutMs: 10_000 }),
    readTailnet(shell).catch(() => undefined),
  ]);
  return {
    ...unknown,
    pve: node?.pve.version ?? "unknown",
    kernel: kernel.stdout.trim() || "unknown",
    tailscale: tailnet?.kind === "answers" ? tailnet.status.version : (tailnet?.kind ?? "unknown"),
  };
}

function tooFew(vms: readonly TestVm[]): UserError {
  return new UserError(
    "E_TESTBED_NONE",
    `a test run needs at least two VMs, but the testbed has ${vms.length}`,
    {
      likely: "it was created with --nodes 1",
      fix: "add more with tailmox testbed create --template VMID --nodes 3",
    },
  );
}
