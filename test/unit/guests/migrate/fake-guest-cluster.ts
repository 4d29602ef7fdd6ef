import { planMigrations } from "../../../../src/guests/migrate/migrate.ts";
import { findMigrations, type MigrationRequest } from "../../../../src/guests/migrate/plan.ts";
import { type Argv, type Host, openGate, openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { MIGRATIONS_DIR } from "../../../../src/pve/state/migration.ts";
import { confOf } from "../../health/cluster-of.ts";
import { endedAfter } from "../../membership/ended-after.ts";
import { fakeChangePve } from "../../pve/files/fake-change-pve.ts";

const NODES = ["pve1", "pve2", "pve3"];

interface Answer {
  readonly stdout?: string;
  readonly stderr?: string;
  readonly exitCode?: number;
}

const failure = (stderr: string, exitCode = 255): Answer => ({ stderr, exitCode });

/**
 * Three nodes with one /etc/pve, and guest 100 running on pve1. It plays qm, pct and HA as far as `move` uses them, on a
 * clock that advances only when something waits.
 */
export class FakeGuestCluster {
  nowMs = Date.UTC(2026, 0, 1);
  home = "pve1";
  isOn = true;
  /** How long the guest takes to power off. */
  shutdownMs = 5_000;
  /** The nodes on which its start fails. */
  cannotStartOn: readonly string[] = [];
  unreachable: readonly string[] = [];
  lock: string | undefined;
  /** HA's state of the guest, and on how many other nodes HA tries to start it. */
  ha: { state: string; relocations: number } | undefined;
  /** Replaces the answer to a command. */
  intercept: (node: string, line: string) => Answer | undefined = () => undefined;
  /** Every command that changes something, after the name of its node. */
  readonly changes: string[] = [];
  readonly files = new Map<string, string>();
  private events: { atMs: number; happen: () => void }[] = [];

  constructor(readonly tool: "qm" | "pct" = "qm") {}

  /** Such as "running on pve1". */
  get state(): string {
    return `${this.isOn ? "running" : "off"} on ${this.home}`;
  }

  get records(): string[] {
    return [...this.files.keys()].filter((path) => path.startsWith(MIGRATIONS_DIR) && path.endsWith(".json"));
  }

  after(ms: number, happen: () => void): void {
    this.events.push({ atMs: this.nowMs + ms, happen });
  }

  pass(ms: number): void {
    this.nowMs += ms;
    const due = this.events.filter(({ atMs }) => atMs <= this.nowMs);
    this.events = this.events.filter((event) => !due.includes(event));
    for (const { happen } of due) happen();
  }

  /** Runs `tailmox move` on pve3, and returns the result of each step, or "killed" after that many changes. */
  async move(request: Partial<MigrationRequest> = {}, killAfter = Infinity): Promise<string[] | "killed"> {
    const { promise: killed, resolve } = Promise.withResolvers<"killed">();
    const limit = this.changes.length + killAfter;
    const open = (name: string): Host => ({
      ...openHost(
        endedAfter(this.transport(name), this.changes, limit, () => resolve("killed")),
        openGate(noJournal),
        noJournal,
      ),
      ssh: (login) => open(login.name),
    });
    const usual = { guests: ["100"], target: "pve2", from: undefined, limitMbit: undefined };
    const whole = { ...usual, restart: false, overcommit: false, ...request };
    const run = async () => {
      const here = open("pve3");
      const { migrations } = await findMigrations(openCluster(here), whole);
      const results: string[] = [];
      for (const step of (await planMigrations(openCluster(here), migrations, whole)).steps)
        results.push(await step.do(here, () => undefined));
      return results;
    };
    return Promise.race([run(), killed]);
  }

  private transport(name: string): Writer {
    return {
      name,
      run: async (argv, options) => {
        const answer = this.answer(name, argv, options?.input ?? "");
        return { argv, exitCode: 0, stdout: "", stderr: "", timedOut: false, durationMs: 1, ...answer };
      },
      text: async (path) => this.texts()[path] ?? this.files.get(path),
      list: async (path) =>
        [...this.files.keys()].flatMap((file) =>
          file.startsWith(`${path}/`) ? file.slice(path.length + 1) : [],
        ),
      write: () => Promise.reject(new Error("move writes no local file")),
      remove: () => Promise.reject(new Error("move removes no local file")),
    };
  }

  private texts(): Record<string, string> {
    const folder = this.tool === "qm" ? "qemu-server" : "lxc";
    const wanted = this.ha?.state === "disabled" ? "disabled" : "started";
    return {
      "/etc/corosync/corosync.conf": confOf(3),
      "/etc/pve/.vmlist": JSON.stringify({ version: 1, ids: { 100: { node: this.home } } }),
      [`/etc/pve/nodes/${this.home}/${folder}/100.conf`]: `memory: 512\n${this.lock ? `lock: ${this.lock}\n` : ""}`,
      "/etc/pve/ha/resources.cfg": this.ha ? `${this.sid.replace(":", ": ")}\n\tstate ${wanted}\n` : "",
      "/proc/meminfo": "MemAvailable: 8000000 kB\n",
      ...Object.fromEntries(
        NODES.map((node) => [`/etc/pve/nodes/${node}/ssh_known_hosts`, `${node} ssh-rsa AAAA`]),
      ),
    };
  }

  private get sid(): string {
    return this.tool === "qm" ? "vm:100" : "ct:100";
  }

  private answer(node: string, argv: Argv, input: string): Answer {
    const [program, first = "", ...rest] = argv;
    if (this.unreachable.includes(node)) return failure("ssh: Connection timed out");
    const isReading = ["true", "grep", "dpkg-query"].includes(program) || first === "status";
    const written = fakeChangePve(argv, input, this.files);
    if (written) {
      this.changes.push(`${node} write ${written.paths.join(" ")}`);
      return written;
    }
    if (!isReading) this.changes.push(`${node} ${argv.join(" ")}`);
    const replaced = this.intercept(node, argv.join(" "));
    if (replaced) return replaced;
    if (program === this.tool) return this.guestCommand(node, first, rest);
    if (program === "ha-manager") return this.haCommand(first, rest);
    return {};
  }

  private guestCommand(node: string, verb: string, [, second = "", third]: readonly string[]): Answer {
    if (node !== this.home) return failure("Configuration file does not exist", 2);
    if (verb === "status") return { stdout: `status: ${this.isOn ? "running" : "stopped"}\n` };
    if (this.lock) return failure(`VM is locked (${this.lock})`);
    if (verb === "start") {
      if (this.isOn) return failure("VM 100 already running");
      this.isOn = !this.cannotStartOn.includes(node);
      return this.isOn ? {} : failure(`start failed on ${node}: QEMU exited with code 1`);
    }
    if (verb === "migrate") {
      if (this.isOn && third !== "--online") return failure("can't migrate running VM without --online");
      this.home = second;
      return {};
    }
    if (!this.isOn) return this.tool === "qm" ? {} : failure("CT 100 not running");
    this.after(this.shutdownMs, () => {
      this.isOn = false;
      // A second request does not shut the guest down again after its next start.
      this.events = [];
    });
    this.pass(Math.min(this.shutdownMs, Number(third) * 1_000));
    return this.isOn ? failure("VM quit/powerdown failed - got timeout") : {};
  }

  private haCommand(verb: string, [, second = "", third = ""]: readonly string[]): Answer {
    const { ha } = this;
    if (!ha) return failure("no such resource");
    if (verb === "status") return { stdout: `quorum OK\nservice ${this.sid} (${this.home}, ${ha.state})\n` };
    if (ha.state === "error" && third !== "disabled")
      return failure("in error state, must be disabled and fixed first");
    const origin = this.home;
    const start = (relocations: number) => {
      ha.state = "starting";
      this.after(100_000, () => {
        this.isOn = !this.cannotStartOn.includes(this.home);
        ha.state = this.isOn ? "started" : "error";
        if (this.isOn || relocations === 0) return;
        this.home = origin;
        start(relocations - 1);
      });
    };
    if (verb === "set" && third === "started") start(0);
    else if (verb === "set") ha.state = "disabled";
    else {
      const wasDisabled = ha.state === "disabled";
      ha.state = verb;
      this.isOn = false;
      this.after(20_000, () => {
        this.home = second;
        if (wasDisabled) ha.state = "disabled";
        else start(ha.relocations);
      });
    }
    return {};
  }
}
