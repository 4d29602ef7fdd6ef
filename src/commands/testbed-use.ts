import { spawn } from "node:child_process";
import { once } from "node:events";
import { z } from "zod";
import { defineCommand, lookFlags } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, lookJournal } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { alignColumns } from "../format.ts";
import { closedGate, openGate, openHost } from "../host/host.ts";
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

export const TESTBED_HELP = `Run on a Proxmox host as root. Only VMs with the testbed's mark in their
description are ever touched. More: tailmox help testbed

Examples:
  tailmox testbed create --template 9000 --nodes 3
  tailmox testbed status
  tailmox testbed try --auth-key-file key
  tailmox testbed revert --yes
  tailmox testbed destroy`;

const statusCommand = defineCommand({
  name: "status",
  summary: "Show the testbed's VMs: power, address, tailnet, snapshots. Changes nothing.",
  flags: lookFlags,
  help: TESTBED_HELP,
  async run({ json }) {
    assertRoot();
    const carrier = localTransport("this host");
    const ground = await openTestbedHost(openHost(carrier, closedGate, noJournal), carrier);
    const result = await testbedStatus(ground);
    if (result.vms.length === 0 && !json) throw noTestbed();
    console.log(json ? envelope({ ok: true, result }) : plain(statusLines(result).join("\n")));
    return 0;
  },
});

/** For people: verdict, rows, what is odd, what next. */
export function statusLines({ node, vms, copies }: TestbedStatus): string[] {
  const running = vms.filter(({ power }) => power === "running");
  const silent = running.filter(({ answersBy }) => answersBy === undefined).length;
  const rows = vms.map((vm) => [
    `  ${vm.vmid}`,
    vm.name,
    vm.power,
    vm.answersBy ?? (vm.power === "running" ? "silent" : "-"),
    vm.address ?? "-",
    tailnetWords(vm.tailnet),
    vm.snapshots.map(({ name, own }) => (own ? name : `${name} (not ours)`)).join(", ") || "none",
  ]);
  return [
    `testbed on ${node}: ${vms.length} VMs, ${running.length} running, ${running.length - silent} answer`,
    ...alignColumns([["  vm", "name", "power", "by", "address", "tailnet", "snapshots"], ...rows]),
    ...vms.flatMap(oddities),
    ...copies.map(({ vmid, name }) => `VM ${vmid} "${name}" bears a copy of a mark: never touched`),
    vms.every(({ stage }) => stage === "ready")
      ? "Next: tailmox testbed try. To discard all changes: tailmox testbed revert"
      : "Next: tailmox testbed create, with the same flags",
  ];
}

function oddities({ vmid, name, stage, lock, snapshot, snapshots }: VmStatus): string[] {
  const missing = stage === "ready" && !snapshots.some((one) => one.name === snapshot);
  return [
    ...(stage === "ready" ? [] : [`!! ${name} is not finished ("${stage}"): tailmox testbed create goes on`]),
    ...(lock === undefined ? [] : [`!! VM ${vmid} is locked (${lock})`]),
    ...(missing ? [`!! ${name} has lost its snapshot "${snapshot}"`] : []),
  ];
}

function tailnetWords(tailnet: VmStatus["tailnet"]): string {
  if (tailnet === undefined) return "unknown";
  return tailnet === null ? "-" : `${tailnet.name} ${tailnet.address}`;
}

/** Exit status 0 only when the command ended with it in each VM. */
const runCommand = defineCommand({
  name: "run",
  summary: "Run a command as root in all VMs at once, and show the output of each.",
  args: "<COMMAND...>",
  flags: {
    on: ["--on <NODE...>", "only on these", z.array(z.string()).default([])],
    timeout: ["--timeout <TIME>", "how long it may take", duration("1s", "1d").prefault("10m")],
    ...lookFlags,
  },
  help: `Exit status 0 only when the command ended with 0 in every VM, else 1.

Examples:
  tailmox testbed run -- pveversion
  tailmox testbed run --on tailmox-test1 -- journalctl -u corosync -n 20`,
  async run(flags, [program = "", ...args]) {
    assertRoot();
    const carrier = localTransport("this host");
    const journal = lookJournal(flags);
    stopBetweenChanges((line) => console.error(line));
    const ground = await openTestbedHost(openHost(carrier, openGate(journal), journal), carrier);
    const asked = { wanted: flags.on, argv: [program, ...args] as const, timeoutMs: flags.timeout };
    const results = await runInside(ground, asked, (result) => {
      if (!flags.json) process.stdout.write(plain(insideText(result)));
    });
    const failed = results.filter(({ exitCode }) => exitCode !== 0);
    if (flags.json) console.log(envelope({ ok: true, result: { failed: failed.length, nodes: results } }));
    else if (failed.length > 0) {
      const names = failed.map(({ name, exitCode }) => `${name} (${exitCode ?? "not ended"})`);
      console.error(`failed on ${failed.length} of ${results.length}: ${names.join(", ")}`);
    }
    return failed.length === 0 ? 0 : 1;
  },
});

const sshCommand = defineCommand({
  name: "ssh",
  summary: "Open a root shell in one VM, or run one command there on this terminal.",
  args: "<NODE> [COMMAND...]",
  flags: lookFlags,
  help: `Examples:
  tailmox testbed ssh tailmox-test1
  tailmox testbed ssh tailmox-test1 -- tail /var/log/tailmox.log`,
  async run(_, [name = "", ...words]) {
    assertRoot();
    const carrier = localTransport("this host");
    const ground = await openTestbedHost(openHost(carrier, openGate(noJournal), noJournal), carrier);
    const { vms } = await readTestbed(ground.host, ground.node);
    const [vm] = chooseVms(vms, [name]);
    const guest = vm && (await tryGuest(ground, vm));
    if (!guest) {
      throw new UserError("E_TESTBED_SILENT", `${name} does not answer, by guest agent or ssh`, {
        likely: "it is off, or still boots",
        fix: "tailmox testbed status; tailmox testbed start",
      });
    }
    const { address, key } = await findSshEndpoint(ground, guest);
    const argv = [...sshOptions(address, key), `root@${address}`, ...words];
    const child = spawn("ssh", argv, { stdio: "inherit" });
    const [code]: (number | null)[] = await once(child, "exit");
    return code ?? 128;
  },
});

export const testbedUseCommands = [statusCommand, runCommand, sshCommand];

/** What one VM printed, under its name; what it complained is marked. */
function insideText({ name, exitCode, stdout, stderr }: InsideResult): string {
  const status = exitCode === 0 ? "ok" : exitCode === null ? "!! did not end" : `!! exit ${exitCode}`;
  const lines = [...linesOf(stdout), ...linesOf(stderr).map((line) => `! ${line}`)];
  return `${[`${name}  ${status}`, ...lines.map((line) => `  ${line}`)].join("\n")}\n`;
}

function linesOf(text: string): string[] {
  return text === "" ? [] : text.replace(/\n$/, "").split("\n");
}
