import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Ui } from "../host/ui.ts";
import { readLocalNode } from "../pve/node.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { assertNoForeignDevices, taggedByApi, taggedPeers } from "./destroy.ts";
import { planRevert, readyVms } from "./revert.ts";
import { waysBack } from "./snapshots.ts";
import {
  type TrialNode,
  type TrialPhase,
  type TrialReport,
  type TrialState,
  type TryOptions,
  trialSteps,
} from "./try-steps.ts";
import { lookAtVms, type TestbedHost, type TestVm } from "./vms.ts";

/** Ready, or undefined for a dry run; `failure` is what the run ended with. */
interface TryOutcome {
  readonly report: TrialReport | undefined;
  readonly failure: unknown;
}

/**
 * The whole acceptance run on real Proxmox: revert, copy this executable, `up --staging`, a snapshot "staged", `up` on
 * all, verify. What fails after the consent is in the report. Throws UserError when it does not start.
 */
export async function tryTestbed(hypervisor: TestbedHost, options: TryOptions, ui: Ui): Promise<TryOutcome> {
  const { progress } = ui;
  const phase = progress.phase("Testbed", `checking its VMs, and that no other host has ${options.tag}`);
  const vms = await readyVms(hypervisor, []);
  if (vms.length < 2) throw tooFew(vms);
  const vmStates = await lookAtVms(hypervisor, vms);
  const ways = waysBack(vmStates, options.snapshot);
  await assertAlone(hypervisor, options, vms);
  phase.ok(`${vms.map(({ name }) => name).join(", ")}; no other host with ${options.tag} found`);
  const revert = planRevert(hypervisor, options, vmStates, ways);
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

/** Asks the API where there are credentials, and tailscaled on this host where it is in the tailnet itself. */
async function assertAlone(
  hypervisor: TestbedHost,
  { plane, tag }: TryOptions,
  vms: readonly TestVm[],
): Promise<void> {
  if (plane) assertNoForeignDevices(await taggedByApi(plane, tag), vms, tag);
  assertNoForeignDevices(await taggedPeers(hypervisor.host, tag).catch(() => []), vms, tag);
}

/** The step, which also notes its result and how long it took. */
function timed(step: Step, phases: TrialPhase[]): Step {
  return {
    ...step,
    do: async (host, doing) => {
      const since = clock.monotonic();
      const note = (ok: boolean, words: string) =>
        phases.push({ name: step.name, seconds: (clock.monotonic() - since) / 1000, ok, words });
      try {
        const words = await step.do(host, doing);
        note(true, words);
        return words;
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
