import { messageOf } from "../errors.ts";
import type { Argv } from "../host/host.ts";
import { concurrently } from "../host/run.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { findSshEndpoint, logIn, tryGuest } from "./guest.ts";
import type { VmState } from "./vms.ts";
import {
  chooseVms,
  readSnapshotMark,
  readTestbed,
  readVmStates,
  type TestbedHost,
  type TestVm,
} from "./vms.ts";

/** The `result` of `tailmox testbed status --json`. */
export interface TestbedStatus {
  readonly node: string;
  readonly vms: readonly VmStatus[];
  /** Clones of test VMs, which have inherited a marker. They are never changed. */
  readonly copies: readonly { readonly vmid: number; readonly name: string }[];
}

export interface VmStatus {
  readonly vmid: number;
  readonly name: string;
  readonly stage: TestVm["mark"]["stage"];
  readonly power: string;
  readonly lock?: string;
  /** The snapshot to which `revert` rolls back. */
  readonly snapshot: string;
  readonly snapshots: readonly { readonly name: string; readonly own: boolean }[];
  /** This is absent if the VM is not running, or does not respond. */
  readonly answersBy?: "agent" | "ssh";
  readonly address?: string;
  /** This is absent if the VM could not be asked, and null if it is in no tailnet. */
  readonly tailnet?: { readonly name: string; readonly address: string } | null;
  /** How many tailnet devices it has had. */
  readonly devices: number;
}

export async function testbedStatus(hypervisor: TestbedHost): Promise<TestbedStatus> {
  const { vms, copies } = await readTestbed(hypervisor.host, hypervisor.node);
  const states = await readVmStates(hypervisor, vms);
  return {
    node: hypervisor.node,
    vms: await concurrently(states, (one) => vmStatus(hypervisor, one)),
    copies,
  };
}

async function vmStatus(hypervisor: TestbedHost, { vm, power, snapshots }: VmState): Promise<VmStatus> {
  const { vmid, name, mark, config } = vm;
  const guest = power === "running" ? await tryGuest(hypervisor, vm).catch(() => undefined) : undefined;
  const endpoint = guest && (await findSshEndpoint(hypervisor, guest).catch(() => undefined));
  const tailnet = guest && (await readTailnet(guest.inside).catch(() => undefined));
  const self = tailnet?.kind === "answers" ? tailnet.status.self : undefined;
  return {
    ...{ vmid, name, power, stage: mark.stage, snapshot: mark.snapshot, devices: mark.devices.length },
    ...(config.lock !== undefined && { lock: config.lock }),
    snapshots: snapshots.map((one) => ({
      name: one.name,
      own: readSnapshotMark(one.description, mark) !== undefined,
    })),
    ...(guest && { answersBy: guest.by }),
    ...(endpoint && { address: endpoint.address }),
    ...(tailnet && { tailnet: self?.address ? { name: self.name, address: self.address } : null }),
  };
}

/** What a command did in one VM; the `result` of `tailmox testbed run --json` is a list of these. */
export interface InsideResult {
  readonly name: string;
  readonly vmid: number;
  /** The command's exit status. It is null if the command did not finish, or the VM was not reached. */
  readonly exitCode: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs a command as root in the test VMs concurrently, and calls `onEnd` as each one finishes. */
export async function runInside(
  hypervisor: TestbedHost,
  { wanted, argv, timeoutMs }: { wanted: readonly string[]; argv: Argv; timeoutMs: number },
  onEnd: (result: InsideResult) => void,
): Promise<InsideResult[]> {
  const vms = chooseVms((await readTestbed(hypervisor.host, hypervisor.node)).vms, wanted);
  return Promise.all(
    vms.map(async (vm) => {
      const result = await runIn(hypervisor, vm, argv, timeoutMs).catch((error: unknown) => ({
        exitCode: null,
        stdout: "",
        stderr: messageOf(error),
      }));
      const { exitCode, stdout, stderr } = result;
      const ended = { name: vm.name, vmid: vm.vmid, exitCode, stdout, stderr };
      onEnd(ended);
      return ended;
    }),
  );
}

async function runIn(hypervisor: TestbedHost, vm: TestVm, argv: Argv, timeoutMs: number) {
  const guest = await tryGuest(hypervisor, vm);
  if (!guest) throw new Error("neither its guest agent nor SSH responds");
  // SSH is preferred, because the guest agent truncates long output and stops commands at its timeout.
  const endpoint = await findSshEndpoint(hypervisor, guest).catch(() => undefined);
  const inside = (endpoint && (await logIn(hypervisor, vm, endpoint))) ?? guest.inside;
  const change = {
    what: `run ${argv[0]} in ${vm.name}`,
    undo: "tailmox testbed revert (discards all changes in the test VMs)",
  };
  const result = await inside.change(change, (writer) => writer.run(argv, { timeoutMs }));
  if (!result.timedOut) return result;
  return {
    ...result,
    exitCode: null,
    stderr: `${result.stderr}it was stopped after ${timeoutMs / 1000} s\n`,
  };
}
