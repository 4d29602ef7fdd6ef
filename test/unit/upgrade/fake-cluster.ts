import { afterEach, beforeEach, mock, spyOn } from "bun:test";
import { UserError } from "../../../src/errors.ts";
import { LIST_REBOOT_REASONS, LIST_UPDATES } from "../../../src/host/apt-updates.ts";
import { CONTROL_ADDRESSES, TRY_CONNECT } from "../../../src/host/control-server.ts";
import {
  type Argv,
  closedGate,
  type Host,
  openGate,
  openHost,
  PROGRAM,
  type Writer,
} from "../../../src/host/host.ts";
import * as interrupt from "../../../src/host/interrupt.ts";
import { noJournal } from "../../../src/host/log.ts";
import type { Progress } from "../../../src/host/ui.ts";
import { openCluster } from "../../../src/pve/cluster.ts";
import type { NodeFacts } from "../../../src/pve/probes.ts";
import { readableCheckpoint, UPGRADE_RECORD } from "../../../src/pve/state/upgrade.ts";
import { type UpgradeOptions, upgradeCluster } from "../../../src/upgrade/upgrade.ts";
import { fakeChangePve } from "../pve/files/fake-change-pve.ts";
import { clusterOf, confOf } from "../health/cluster-of.ts";

export const [OLD_KERNEL, NEW_KERNEL] = ["6.8.12-9-pve", "6.8.12-10-pve"];
export const [PIN, NEXT_PIN] = ["/etc/kernel/proxmox-boot-pin", "/etc/kernel/next-boot-pin"];

/** Makes every wait of the tests in this file end at once, and advances the clock instead. */
export function useFakeClock(): void {
  beforeEach(() => {
    let nowMs = 0;
    spyOn(performance, "now").mockImplementation(() => nowMs);
    spyOn(Bun, "sleep").mockImplementation(async (ms) => {
      nowMs += Number(ms);
    });
  });
  afterEach(() => mock.restore());
}

/** The real flag cannot be reset, and would end all later tests in this process. */
export function pressCtrlC(): void {
  spyOn(interrupt, "assertNotStopped").mockImplementation(() => {
    throw interrupt.interrupted("between");
  });
}

export type Reply =
  | string
  | { readonly exitCode: number; readonly stderr?: string; readonly stdout?: string };

export class FakeNode {
  readonly files = new Map([[`/boot/vmlinuz-${OLD_KERNEL}`, ""]]);
  boots = 1;
  isUp = true;
  kernel = OLD_KERNEL;
  /** What the boot loader was last told; undefined means the newest kernel. */
  bootDefault: string | undefined;
  /** A kernel with which the node has no network. */
  badKernel: string | undefined;
  /** What apt would print. */
  pending = "";
  rebootRequired = false;
  isLrmRunning = true;
  aptState = "inactive";
  startedInThisBoot = new Set<string>();
}

interface Guest {
  node: string;
  running: boolean;
  readonly config: string;
  /** The state that is configured in HA. */
  ha?: string;
  /** Changes that no replica has. */
  isDirty: boolean;
}

/**
 * Three nodes in memory, as far as `tailmox upgrade` can tell. They follow docs/facts/proxmox.md#reboots, with the
 * shutdown policy "failover". The run is on pve1.
 */
export class FakeCluster {
  readonly pve1 = new FakeNode();
  readonly pve2 = new FakeNode();
  readonly pve3 = new FakeNode();
  readonly guests = new Map<string, Guest>();
  /** The files of /etc/pve. */
  readonly shared = new Map<string, string>();
  /** The commands that changed something, such as "pve2 qm start 200". */
  readonly log: string[] = [];
  /** The lines of the plans that were shown. */
  readonly shown: string[] = [];
  facts: Record<string, Partial<NodeFacts>> = {};
  private readonly hooks: [RegExp, (line: string) => Reply | undefined][] = [];

  /** Calls `hook` for each command that matches "NODE COMMAND". If it returns a reply, the command is not run. */
  on(pattern: RegExp, hook: Reply | ((line: string) => Reply | undefined)): void {
    this.hooks.unshift([pattern, typeof hook === "function" ? hook : () => hook]);
  }

  addGuest(id: string, node: string, { config = "", ha = "", replica = "" } = {}): void {
    this.guests.set(id, { node, running: true, config, isDirty: true, ...(ha && { ha }) });
    const jobs = this.shared.get("/etc/pve/replication.cfg") ?? "";
    if (replica)
      this.shared.set("/etc/pve/replication.cfg", `${jobs}local: ${id}-0\n\ttarget ${replica}\n\n`);
  }

  offerKernel(node: FakeNode): void {
    node.pending = `Inst proxmox-kernel-${NEW_KERNEL}-signed (6.8.12-10 Proxmox [amd64])\n`;
  }

  /** Such as ["200 pve2"]. */
  get running(): string[] {
    return [...this.guests].flatMap(([id, { node, running }]) => (running ? `${id} ${node}` : []));
  }

  get record() {
    return readableCheckpoint(this.shared.get(UPGRADE_RECORD));
  }

  commands(pattern: RegExp): string[] {
    return this.log.filter((line) => pattern.test(line));
  }

  upgrade(options: Partial<UpgradeOptions> = {}) {
    const gate = options.dryRun ? closedGate : openGate(noJournal);
    // `other` is the only way to another node, so no test can reach the real ssh.
    const open = (name: string): Host => ({
      ...openHost(this.transport(name), gate, noJournal),
      ssh: (login) => open(login.name),
    });
    const shown = { update() {}, ok() {}, absent() {}, warn() {}, pause() {} };
    const plan: Progress["plan"] = (_, steps, losses) =>
      this.shown.push(...steps.map(({ title }) => title), ...losses);
    const progress: Progress = { phase: () => shown, step: () => shown, note() {}, visit() {}, plan };
    const defaults = {
      command: "upgrade",
      move: [],
      acceptRisks: [],
      waitMs: 1_200_000,
      yes: true,
      dryRun: false,
    };
    const ui = { progress, gate, journal: noJournal, ask: undefined };
    return upgradeCluster(openCluster(open("pve1")), { ...defaults, ...options }, ui, async () =>
      clusterOf({ ...this.facts, pve1: { upgrade: this.record, ...this.facts.pve1 } }),
    );
  }

  /** The error with which the run has to end. */
  async failure(options: Partial<UpgradeOptions> = {}): Promise<UserError> {
    const ended = await this.upgrade(options).catch((error: unknown) => error);
    if (ended instanceof UserError) return ended;
    throw ended instanceof Error ? ended : new Error(`it succeeded: ${JSON.stringify(ended)}`);
  }

  /** A reboot, or a power cycle. */
  boot(name: string): void {
    const node = this.node(name);
    const kernels = [...node.files.keys()].flatMap((path) => /vmlinuz-(.*)/.exec(path)?.[1] ?? []);
    for (const guest of this.guests.values()) {
      if (guest.node !== name) continue;
      if (guest.ha !== undefined && node.isLrmRunning) guest.node = "pve3";
      guest.running = guest.ha === undefined ? guest.config.includes("onboot: 1") : guest.ha === "started";
    }
    node.kernel = node.bootDefault ?? kernels.at(-1) ?? "";
    if (node.files.delete(NEXT_PIN)) node.bootDefault = node.files.get(PIN);
    Object.assign(node, { isLrmRunning: true, rebootRequired: false, aptState: "inactive" });
    node.boots += 1;
    node.isUp = node.kernel !== node.badKernel;
    node.startedInThisBoot.clear();
  }

  private node(name: string): FakeNode {
    return name === "pve1" ? this.pve1 : name === "pve2" ? this.pve2 : this.pve3;
  }

  private filesOf(name: string): Map<string, string> {
    const guests = [...this.guests];
    const resources = guests.flatMap(([id, { ha }]) => (ha ? `vm: ${id}\n\tstate ${ha}\n\n` : []));
    const ids = Object.fromEntries(guests.map(([id, { node }]) => [id, { node }]));
    return new Map([
      ["/etc/corosync/corosync.conf", confOf(5)],
      ["/etc/pve/.vmlist", JSON.stringify({ version: 1, ids })],
      ["/etc/pve/ha/resources.cfg", resources.join("")],
      ["/proc/sys/kernel/random/boot_id", `boot-${this.node(name).boots}\n`],
      ...["pve1", "pve2", "pve3"].map(
        (one) => [`/etc/pve/nodes/${one}/ssh_known_hosts`, `${one} ssh-rsa AAAA`] as const,
      ),
      ...guests.map(
        ([id, { node, config }]) => [`/etc/pve/nodes/${node}/qemu-server/${id}.conf`, config] as const,
      ),
      ...guests.flatMap(([id, { node, running }]) =>
        running && node === name ? [[`/run/qemu-server/${id}.pid`, "1"] as const] : [],
      ),
      ...this.shared,
      ...this.node(name).files,
    ]);
  }

  private transport(name: string): Writer {
    const node = this.node(name);
    return {
      name,
      run: async (argv, options) => {
        const line = `${name} ${argv.join(" ")}`;
        const hooked = () => {
          for (const [pattern, hook] of this.hooks) {
            const reply = pattern.test(line) ? hook(line) : undefined;
            if (reply !== undefined) return reply;
          }
          return undefined;
        };
        // Only a Writer runs its commands in their own session.
        if (options?.ownSession)
          this.log.push(line.replace(/systemd-run .*(pvesr|systemctl|apt-get) /, "$1 "));
        const reply = node.isUp
          ? (hooked() ?? this.answer(name, argv) ?? this.change(name, argv, options?.input ?? ""))
          : { exitCode: 255 };
        const result = { argv, exitCode: 0, stdout: "", stderr: "", timedOut: false, durationMs: 1 };
        return { ...result, ...(typeof reply === "string" ? { stdout: reply } : reply) };
      },
      text: async (path) => this.filesOf(name).get(path),
      list: async (path) => {
        const below = [...this.filesOf(name).keys()].filter((file) => file.startsWith(`${path}/`));
        return [...new Set(below.map((file) => file.slice(path.length + 1).split("/")[0] ?? ""))];
      },
      write: async (path, content) => void node.files.set(path, content.toString()),
      remove: async (path) => void node.files.delete(path),
    };
  }

  private answer(name: string, argv: Argv): Reply | undefined {
    const node = this.node(name);
    const services = [...this.guests].flatMap(([id, { node: home, ha }]) =>
      ha ? `service vm:${id} (${home}, ${this.node(home).isLrmRunning ? ha : "freeze"})\n` : [],
    );
    const hasStarted = node.startedInThisBoot.has(argv[argv.indexOf("--vmid") + 1] ?? "");
    const answers: [string, Reply][] = [
      [LIST_UPDATES.join(" "), `Offered 9.2.11\n${node.pending}`],
      [LIST_REBOOT_REASONS.join(" "), node.rebootRequired ? "a package\n" : ""],
      ["systemctl show --property=SystemState", "SystemState=running\n"],
      ["systemctl show --property=UserspaceTimestamp", "UserspaceTimestamp=@1\n"],
      ["systemctl show pve-guests", "Job=\n\nJob=\n"],
      ["systemctl show tailmox-upgrade", `ActiveState=${node.aptState}\nJob=\n`],
      ["systemctl is-active", { exitCode: 3 }],
      ["uname -r", `${node.kernel}\n`],
      ["pveversion", "pve-manager/9.2.11/0123\n"],
      ["df", "Avail\n50000000000\n"],
      [
        "tailscale status",
        JSON.stringify({ Version: "1.90", BackendState: "Running", Self: { Online: true } }),
      ],
      ["tailscale debug prefs", '{"ControlURL": "https://hs.example.org"}'],
      ["qm status", `status: ${this.guests.get(argv[2] ?? "")?.running ? "running" : "stopped"}\n`],
      ["ha-manager status", `quorum OK\nfencing armed\n${services.join("")}`],
      ["pvesh get", JSON.stringify(hasStarted ? [{ upid: "UPID", type: "qmstart", status: "OK" }] : [])],
      ...[CONTROL_ADDRESSES.join(" "), TRY_CONNECT.join(" "), PROGRAM, "true", "stat", "ip", "ping"]
        .concat("systemctl show", "corosync-quorumtool", "journalctl")
        .map((words): [string, Reply] => [words, ""]),
    ];
    return answers.find(([words]) => argv.join(" ").startsWith(words))?.[1];
  }

  private change(name: string, argv: Argv, input: string): Reply {
    const node = this.node(name);
    const line = argv.join(" ");
    const [program, first = ""] = argv;
    const [beforeLast = "", last = ""] = argv.slice(-2);
    const id = /(?:shutdown |start |vm:|--id )(\d+)/.exec(line)?.[1] ?? "";
    const guest = this.guests.get(id);
    const written = fakeChangePve(argv, input, this.shared);
    if (written) return written;
    if (program === "dd") this.shared.set(first.slice("of=".length), input);
    else if (program === "mv") this.shared.set(last, this.shared.get(beforeLast) ?? "");
    else if (program === "rm" || program === "rmdir") this.shared.delete(last);
    else if (program === "mkdir" && first !== "-p") {
      if (this.shared.has(last)) return { exitCode: 1, stderr: "File exists" };
      this.shared.set(last, "");
    } else if (program.endsWith("proxmox-boot-tool")) bootTool(node, argv);
    else if (line.includes("dist-upgrade")) {
      if (node.pending.includes("kernel")) node.files.set(`/boot/vmlinuz-${NEW_KERNEL}`, "");
      Object.assign(node, { pending: "", aptState: "active" });
    } else if (line.endsWith("systemctl reboot")) this.boot(name);
    else if (last === "pve-ha-lrm.service") node.isLrmRunning = first === "start";
    else if (guest && line.includes("pvesr run")) guest.isDirty = guest.running;
    else if (guest && first === "shutdown")
      Object.assign(guest, { running: false }, guest.ha && { ha: "stopped" });
    else if (guest && program === "ha-manager") guest.ha = last;
    else if (guest && first === "start") {
      guest.running = true;
      node.startedInThisBoot.add(id);
    }
    for (const one of this.guests.values())
      if (one.ha === "started" && this.node(one.node).isLrmRunning) one.running = true;
    return "";
  }
}

/** A host that boots from an ESP, where only `refresh` reaches the boot loader. */
function bootTool(node: FakeNode, [, first, verb, kernel = "", flag]: Argv): void {
  if (first === "refresh") node.bootDefault = node.files.get(NEXT_PIN) ?? node.files.get(PIN);
  if (verb === "pin") node.files.set(flag === "--next-boot" ? NEXT_PIN : PIN, kernel);
  if (verb === "unpin") node.files.delete(NEXT_PIN);
  if (verb === "unpin" && kernel === "") node.files.delete(PIN);
}
