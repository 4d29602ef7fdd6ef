import { spawn } from "node:child_process";
import { once } from "node:events";
import { z } from "zod";
import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import { assertRoot, envelope, printResult } from "../cli/report-error.ts";
import { readOnlyJournal } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { alignColumns, counted } from "../format.ts";
import { closedGate, openGate } from "../host/gate.ts";
import { openHost } from "../host/host.ts";
import { stopBetweenChanges } from "../host/interrupt.ts";
import { localTransport } from "../host/local.ts";
import { noJournal, plain } from "../host/log.ts";
import { sshOptions } from "../host/ssh.ts";
import { findSshEndpoint, tryGuest } from "../testbed/guest.ts";
import {
  type InsideResult,
  runInside,
  type TestbedStatus,
  testbedStatus,
  type VmStatus,
} from "../testbed/vm-status.ts";
import { chooseVms, noTestbed, openTestbedHost, readTestbed } from "../testbed/vms.ts";

export const TESTBED_HELP = `Run these commands as root on a Proxmox VE host. They change only VMs that have
the testbed marker in their description. See tailmox help testbed.

Examples:
  tailmox testbed create --template 9000 --nodes 3
  tailmox testbed status
  tailmox testbed try --auth-key-file key
  tailmox testbed revert --yes
  tailmox testbed destroy`;

const statusCommand = defineCommand({
  name: "status",
  summary: "Show each test VM's state, address, tailnet device and snapshots.",
  flags: readOnlyFlags,
  help: TESTBED_HELP,
  async run({ json }) {
    assertRoot();
    const hypervisor = await openTestbedHost(openHost(localTransport("this host"), closedGate, noJournal));
    const result = await testbedStatus(hypervisor);
    if (result.vms.length === 0 && !json) throw noTestbed();
    printResult(json, result, statusLines(result));
    return 0;
  },
});

/** Formats the status as a verdict, a table, any problems, and the next command. */
export function statusLines({ node, vms, copies }: TestbedStatus): string[] {
  const running = vms.filter(({ power }) => power === "running");
  const silent = running.filter(({ answersBy }) => answersBy === undefined).length;
  const rows = vms.map((vm) => [
    `  ${vm.vmid}`,
    vm.name,
    vm.power,
    vm.answersBy ?? (vm.power === "running" ? "none" : "-"),
    vm.address ?? "-",
    formatDevice(vm.tailnet),
    vm.snapshots.map(({ name, own }) => (own ? name : `${name} (manual)`)).join(", ") || "none",
  ]);
  return [
    `testbed on ${node}: ${counted(vms.length, "VM")}, ${running.length} running, ${running.length - silent} responding`,
    ...alignColumns([["  vm", "name", "power", "access", "address", "tailnet", "snapshots"], ...rows]),
    ...vms.flatMap(problemLines),
    ...copies.map(({ vmid, name }) => `VM ${vmid} "${name}" is a clone of a test VM, and is left alone`),
    vms.every(({ stage }) => stage === "ready")
      ? "Next: tailmox testbed try. To discard all changes: tailmox testbed revert"
      : "Next: run tailmox testbed create again with the same options",
  ];
}

function problemLines({ vmid, name, stage, lock, snapshot, snapshots }: VmStatus): string[] {
  const missing = stage === "ready" && !snapshots.some((one) => one.name === snapshot);
  return [
    ...(stage === "ready"
      ? []
      : [`!! ${name} is not fully set up: tailmox testbed create resumes the setup`]),
    ...(lock === undefined ? [] : [`!! VM ${vmid} is locked (${lock})`]),
    ...(missing ? [`!! ${name} no longer has its snapshot "${snapshot}"`] : []),
  ];
}

function formatDevice(tailnet: VmStatus["tailnet"]): string {
  if (tailnet === undefined) return "unknown";
  return tailnet === null ? "-" : `${tailnet.name} ${tailnet.address}`;
}

const runCommand = defineCommand({
  name: "run",
  summary: "Run a command as root in all test VMs at once, and show each one's output.",
  args: "<COMMAND...>",
  flags: {
    on: ["--on <NODE...>", "run it only in these VMs", z.array(z.string()).default([])],
    timeout: ["--timeout <TIME>", "how long the command may run", duration("1s", "1d").prefault("10m")],
    ...readOnlyFlags,
  },
  help: `Exits with 0 if the command succeeded in every VM, and with 1 otherwise.

Examples:
  tailmox testbed run -- pveversion
  tailmox testbed run --on tailmox-test1 -- journalctl -u corosync -n 20`,
  async run(flags, [program = "", ...args]) {
    assertRoot();
    const journal = readOnlyJournal(flags);
    stopBetweenChanges((line) => console.error(line));
    const hypervisor = await openTestbedHost(
      openHost(localTransport("this host"), openGate(journal), journal),
    );
    const asked = { wanted: flags.on, argv: [program, ...args] as const, timeoutMs: flags.timeout };
    const results = await runInside(hypervisor, asked, (result) => {
      if (!flags.json) process.stdout.write(plain(insideText(result)));
    });
    const failed = results.filter(({ exitCode }) => exitCode !== 0);
    if (flags.json) console.log(envelope({ ok: true, result: { failed: failed.length, nodes: results } }));
    else if (failed.length > 0) {
      const names = failed.map(({ name, exitCode }) => `${name} (${exitCode ?? "did not finish"})`);
      console.error(`failed on ${failed.length} of ${results.length}: ${names.join(", ")}`);
    }
    return failed.length === 0 ? 0 : 1;
  },
});

const sshCommand = defineCommand({
  name: "ssh",
  summary: "Open a root shell in a test VM, or run one command there interactively.",
  args: "<NODE> [COMMAND...]",
  flags: readOnlyFlags,
  help: `Examples:
  tailmox testbed ssh tailmox-test1
  tailmox testbed ssh tailmox-test1 -- tail /var/log/tailmox.log`,
  async run(_, [name = "", ...args]) {
    assertRoot();
    const hypervisor = await openTestbedHost(
      openHost(localTransport("this host"), openGate(noJournal), noJournal),
    );
    const { vms } = await readTestbed(hypervisor.host, hypervisor.node);
    const [vm] = chooseVms(vms, [name]);
    const guest = vm && (await tryGuest(hypervisor, vm));
    if (!guest) {
      throw new UserError("E_TESTBED_SILENT", `${name} responds to neither the guest agent nor SSH`, {
        likely: "it is powered off, or still booting",
        fix: "check tailmox testbed status, and start the VM with tailmox testbed start",
      });
    }
    const { address, key } = await findSshEndpoint(hypervisor, guest);
    const argv = [...sshOptions(address, key), `root@${address}`, ...args];
    const child = spawn("ssh", argv, { stdio: "inherit" });
    const [code]: (number | null)[] = await once(child, "exit");
    return code ?? 128;
  },
});

export const testbedUseCommands = [statusCommand, runCommand, sshCommand];

/** Formats one VM's output under its name, with "!" before each line of its error output. */
function insideText({ name, exitCode, stdout, stderr }: InsideResult): string {
  const status = exitCode === 0 ? "ok" : exitCode === null ? "!! did not finish" : `!! exit ${exitCode}`;
  const lines = [...linesOf(stdout), ...linesOf(stderr).map((line) => `! ${line}`)];
  return `${[`${name}  ${status}`, ...lines.map((line) => `  ${line}`)].join("\n")}\n`;
}

function linesOf(text: string): string[] {
  return text === "" ? [] : text.replace(/\n$/, "").split("\n");
}
