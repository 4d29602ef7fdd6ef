/** A machine made of a network namespace and a mount namespace. Nothing runs in those of the machine with the tests. */

import { mkdir, mkdtemp, readlink, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOk } from "../../../scripts/run-ok.ts";
import { openGate } from "../../../src/host/gate.ts";
import { type Argv, type Host, openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { type RunOptions, type RunResult, run, waitFor } from "../../../src/host/run.ts";

const PEER = join(import.meta.dir, "peer.pl");

export interface Daemon {
  /** The lines that it has printed so far. */
  lines(): string[];
  isRunning(): boolean;
  stop(): Promise<void>;
  readonly ended: Promise<unknown>;
}

function startDaemon(argv: Argv): Daemon & { readonly pid: number } {
  const child = Bun.spawn([...argv], { stdin: "pipe", stdout: "pipe", stderr: "inherit" });
  let output = "";
  const ended = (async () => {
    for await (const chunk of child.stdout) output += Buffer.from(chunk).toString();
  })();
  return {
    pid: child.pid,
    ended,
    lines: () => output.split("\n").filter(Boolean),
    isRunning: () => child.exitCode === null && child.signalCode === null,
    async stop() {
      child.kill("SIGKILL");
      await child.exited;
    },
  };
}

async function untilReady<T extends Daemon>(daemon: T): Promise<T> {
  if (await waitFor(20_000, 10, async () => daemon.lines().includes("ready"))) return daemon;
  throw new Error("a program of the test did not start");
}

export type Machine = Awaited<ReturnType<typeof startMachine>>;

export async function startMachine(name: string) {
  const root = await mkdtemp(join(tmpdir(), "tailmox-kernel-"));
  await mkdir(join(root, "run"));
  // The namespaces end with cat, which ends with this process.
  const hold = 'mount --bind "$1/run" /run && echo ready && exec cat';
  const holder = await untilReady(startDaemon(["unshare", "--net", "--mount", "sh", "-c", hold, "sh", root]));
  if ((await readlink(`/proc/${holder.pid}/ns/net`)) === (await readlink("/proc/self/ns/net")))
    throw new Error(`${name} has no network namespace of its own`);
  const inside = (argv: Argv): Argv => ["nsenter", `--target=${holder.pid}`, "--net", "--mount", ...argv];
  const daemons: Daemon[] = [holder];
  const machine = {
    name,
    root,
    pid: holder.pid,
    run: (argv: Argv, options?: RunOptions) => run(inside(argv), options),
    must: (...argv: Argv) => runOk(inside(argv)),
    ip: (...lines: string[]) => runOk(inside(["ip", "-batch", "-"]), { input: `${lines.join("\n")}\n` }),
    sysctl: (...settings: string[]) => runOk(inside(["sysctl", "-q", "-e", "-w", ...settings])),
    /** Runs a client of peer.pl, and returns what it printed. */
    peer: async (...args: string[]) => (await run(inside(["perl", PEER, ...args]))).stdout.trim(),
    start(argv: Argv) {
      const daemon = startDaemon(inside(argv));
      daemons.push(daemon);
      return daemon;
    },
    startPeer: (...args: string[]): Daemon => machine.start(["perl", PEER, ...args]),
    serve: () => untilReady(machine.startPeer("serve", name)),
    sniff: (device: string) => untilReady(machine.startPeer("sniff", device)),
    async stop() {
      await Promise.all(daemons.map((daemon) => daemon.stop()));
      await rm(root, { recursive: true, force: true });
    },
  };
  await machine.ip("link set lo up");
  await machine.sysctl(
    "net.ipv4.ip_forward=0",
    "net.ipv4.conf.all.rp_filter=0",
    "net.ipv4.conf.default.rp_filter=0",
  );
  return machine;
}

export type Node = ReturnType<typeof asNode>;

/** Opens a machine as a host. systemd and tailscale are played here, and every other command really runs. */
export function asNode(machine: Machine) {
  const units = new Map<string, Daemon>();
  const control = {
    /** What `tailscale debug prefs` reports. Without it, tailscaled is down. */
    advertised: [] as string[] | undefined,
    /** The program whose runs time out without any effect. */
    hanging: "",
    /** The number of commands and file changes after which all further ones fail, as if the process had been killed. */
    stepsLeft: Number.POSITIVE_INFINITY,
  };
  const step = () => {
    control.stepsLeft -= 1;
    if (control.stepsLeft < 0) throw new Error("killed");
  };
  const play = async (argv: Argv, options?: RunOptions): Promise<RunResult> => {
    const result = (isOk: boolean, stdout = "") => {
      return { argv, exitCode: isOk ? 0 : 1, stdout, stderr: "", timedOut: false, durationMs: 0 };
    };
    const value = (prefix: string) => argv.find((arg) => arg.startsWith(prefix))?.slice(prefix.length) ?? "";
    const [program, verb, unit = ""] = argv;
    if (program === control.hanging) return { ...result(false), exitCode: null, timedOut: true };
    if (program === "tailscale")
      return result(true, control.advertised && JSON.stringify({ AdvertiseRoutes: control.advertised }));
    if (program === "grep")
      return machine.run([
        "grep",
        ...argv.slice(1).map((arg) => arg.replace(/^\/etc/, `${machine.root}/etc`)),
      ]);
    if (program === "systemctl" && verb === "is-active") return result(units.get(unit)?.isRunning() === true);
    if (argv.includes("-json") || argv.includes("list") || program.endsWith("-save"))
      return machine.run(argv, options);
    if (control.stepsLeft === 0 && argv.includes("-batch")) {
      const lines = options?.input?.split("\n") ?? [];
      await machine.run(argv, { input: `${lines.slice(0, lines.length / 2).join("\n")}\n` });
    }
    step();
    if (program === "systemctl") {
      await units.get(unit)?.stop();
      return result(true);
    }
    if (program !== "systemd-run") return machine.run(argv, { ...options, env: { PERL5LIB: machine.root } });
    if (units.get(value("--unit="))?.isRunning()) return result(false);
    const namespace = `--net=${value("--property=NetworkNamespacePath=")}`;
    units.set(value("--unit="), machine.start(["nsenter", namespace, ...argv.slice(argv.indexOf("--") + 1)]));
    return result(true);
  };
  const files = localTransport(machine.name, machine.root);
  const host: Host = openHost(
    {
      name: machine.name,
      text: files.text,
      list: files.list,
      run: play,
      write: async (...args) => {
        step();
        await files.write(...args);
      },
      remove: async (path) => {
        step();
        await files.remove(path);
      },
    },
    openGate(noJournal),
    noJournal,
  );
  const write = (path: string, text: string) => files.write(path, text, 0o644);
  return { ...machine, host, control, units, write };
}
