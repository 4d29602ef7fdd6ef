import { once } from "node:events";
import { existsSync } from "node:fs";
import { copyFile, mkdir, mkdtemp, rename, rm, writeFile } from "node:fs/promises";
import { connect, type Socket } from "node:net";
import { basename, join } from "node:path";
import { installDebian } from "../../lab/images/bootstrap.ts";
import { cacheDir } from "../../lab/paths.ts";
import { ensureKernel, kernelDir } from "../../lab/zfs/kernel.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { openGate } from "../../src/host/gate.ts";
import { type Argv, type Host, openHost, type StreamingProcess } from "../../src/host/host.ts";
import { noJournal } from "../../src/host/log.ts";
import { type RunResult, waitFor } from "../../src/host/run.ts";
import { filesByCommand } from "../../src/host/ssh.ts";

/** There is neither udev nor swap, and locking memory would take most of each command's time in this kernel. */
const LVM_CONF = `devices { obtain_device_list_from_udev = 0 filter = ["a|ubd[ab]|", "r|.*|"] md_component_detection = 0 }
activation { udev_sync = 0 udev_rules = 0 monitoring = 0 reserved_memory = 0 reserved_stack = 0 mlock_filter = ["0"] }
global { io_memory_size = 2048 }
`;

/** The lab's user-mode kernel with Debian's LVM and three disks, as a `Host`. It needs a network namespace with tap0. */
export class Machine {
  readonly host: Host;
  private kernel: Bun.Subprocess | undefined;
  private readonly sockets = new Set<Socket>();
  private connected: Promise<unknown> = Promise.resolve();

  static async install(suite: string): Promise<string> {
    const root = join(cacheDir, `thin-${suite}`);
    const packages = [
      "lvm2",
      "thin-provisioning-tools",
      "perl",
      "zstd",
      "e2fsprogs",
      "iproute2",
      "mount",
      "strace",
      "time",
      "zfsutils-linux",
    ];
    if (!existsSync(root)) {
      await mkdir(cacheDir, { recursive: true });
      await installDebian(
        { suite, packages, arguments: ["--variant=essential", "--components=main,contrib"] },
        `${root}.partial`,
      );
      await rename(`${root}.partial`, root);
    }
    await ensureKernel(console.error);
    return root;
  }

  static async create(root: string): Promise<Machine> {
    const work = await mkdtemp(join(root, "work-"));
    for (const name of ["etc", "lib"]) await mkdir(join(work, name));
    await writeFile(join(work, "etc/lvm.conf"), LVM_CONF);
    await copyFile(join(import.meta.dir, "agent.pl"), join(work, "agent.pl"));
    await runOk(["truncate", "--size=3T", ...[0, 1, 2].map((disk) => join(work, `disk${disk}`))]);
    const machine = new Machine(root, work);
    await machine.boot();
    return machine;
  }

  readonly root: string;
  readonly work: string;

  private constructor(root: string, work: string) {
    [this.root, this.work] = [root, work];
    const run = (argv: Argv) => this.run(argv);
    const transport = { name: "thin", run, spawn: (argv: Argv) => this.spawn(argv) };
    this.host = openHost(
      { ...transport, ...filesByCommand("thin", run, "") },
      openGate(noJournal),
      noJournal,
    );
  }

  async boot(): Promise<void> {
    const [log, work] = [join(this.work, "console"), `/${basename(this.work)}`];
    await writeFile(log, "");
    this.kernel = Bun.spawn(
      [
        ...[
          "setpriv",
          "--pdeathsig=KILL",
          "unshare",
          "--pid",
          "--kill-child",
          "timeout",
          "--foreground",
          "1d",
        ],
        ...[join(kernelDir(), "linux"), "mem=1G", "rootfstype=hostfs", `hostfs=${this.root}`, "rw", "quiet"],
        ...[0, 1, 2].map((disk) => `ubd${disk}=${this.work}/disk${disk}`),
        ...["vec0:transport=tap,ifname=tap0,mtu=60000", "con=null", "con0=null,fd:1", `uml_dir=${this.work}`],
        ...[`work=${work}`, `init=${work}/agent.pl`],
      ],
      // lab/zfs/lab-zfs.service explains the variable.
      {
        stdout: "pipe",
        stderr: Bun.file(log),
        detached: true,
        env: { ...process.env, GLIBC_TUNABLES: "glibc.pthread.rseq=0" },
      },
    );
    let text = "";
    const { stdout } = this.kernel;
    const collect = new WritableStream({
      write: (chunk) => {
        text += Buffer.from(chunk);
      },
    });
    if (stdout instanceof ReadableStream) stdout.pipeTo(collect).catch(() => undefined);
    if (!(await waitFor(90_000, 50, async () => /^ready/m.test(text))))
      throw new Error(`the kernel did not boot: ${text}${await Bun.file(log).text()}`);
    await runOk(["ip", "neigh", "flush", "all"]);
  }

  /** Everything in the kernel's memory is lost. The disks keep each write that they have completed. */
  async cutPower(): Promise<void> {
    this.kernel?.kill("SIGKILL");
    await this.kernel?.exited;
    this.kernel = undefined;
    for (const socket of this.sockets) socket.destroy(new Error("the power is off"));
    await waitFor(30_000, 100, async () => (await Bun.$`ip link show tap0`.text()).includes("NO-CARRIER"));
  }

  async remove(): Promise<void> {
    await this.cutPower();
    await rm(this.work, { recursive: true });
  }

  /** Runs a shell script, and returns its output. Throws if it fails. */
  async sh(script: string, ...args: readonly (string | number)[]): Promise<string> {
    const { exitCode, stdout, stderr } = await this.run(["sh", "-ec", script, "sh", ...args.map(String)]);
    if (exitCode !== 0) throw new Error(`${script.slice(0, 200)}: ${stdout}${stderr}`);
    return stdout.trim();
  }

  async run(argv: Argv): Promise<RunResult> {
    const started = performance.now();
    const child = this.spawn(argv);
    const stdout = Buffer.concat(await Array.fromAsync(child.output)).toString();
    return { argv, stdout, ...(await child.ended), timedOut: false, durationMs: performance.now() - started };
  }

  private async open(port: number): Promise<Socket> {
    if (!this.kernel) throw new Error("the power is off");
    const socket = connect({ host: "10.99.0.2", port, noDelay: true });
    this.sockets.add(socket);
    socket.on("error", () => undefined).on("close", () => this.sockets.delete(socket));
    await once(socket, "connect");
    return socket;
  }

  private spawn(argv: Argv): StreamingProcess {
    // The agent pairs the connections by their order.
    const pair = this.connected
      .then(async () => ({ control: await this.open(7000), stream: await this.open(7001) }))
      .catch(() => undefined);
    this.connected = pair;
    async function* read(name: "control" | "stream"): AsyncGenerator<Uint8Array> {
      try {
        yield* (await pair)?.[name] ?? [];
      } catch {
        // The exit status tells the rest.
      }
    }
    const ended = pair.then(async (sockets) => {
      sockets?.control.write(`${argv.map((arg) => Buffer.from(arg).toString("hex")).join()}\n`);
      const [stderr = "", status = 255] = Buffer.concat(await Array.fromAsync(read("control")))
        .toString()
        .split("\0");
      return { stderr, exitCode: Number(status) };
    });
    return {
      ended,
      output: read("stream"),
      write: async (chunk) => {
        const stream = (await pair)?.stream;
        const written = new Promise<boolean>((resolve) => stream?.write(chunk, (error) => resolve(!error)));
        return Promise.race([ended.then(() => false), written]);
      },
      closeInput: async () => void (await pair)?.stream.end(),
      kill: () => void pair.then((sockets) => sockets?.control.write("x")),
    };
  }
}
