import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { VERSION } from "../version.ts";
import type { Host, Reader } from "./host.ts";
import { FIND_OTHER_COPIES, PROGRAM } from "./programs.ts";
import { ownProgram } from "./run.ts";
import PUT_PROGRAM from "./scripts/put-program.sh" with { type: "text" };
import { quote } from "./ssh.ts";
import type { Step } from "./step.ts";
import { unix } from "./unix-text.ts";

/** A local copy of the executable for a host's CPU. */
export interface Program {
  readonly path: string;
  readonly sha256: string;
}

/** Maps the output of `uname -m` to the architecture in the names of the released files. */
const ARCHES: Readonly<Record<string, string>> = { x86_64: "x64", aarch64: "arm64" };

const found = new Map<string, Promise<Program>>();

/**
 * Finds the executable for a host: this one if the platform matches, otherwise the one beside it that has its release
 * name. Throws E_SEAT_PROGRAM.
 */
export async function programFor(host: Reader): Promise<Program> {
  const machine = (await host.run(["uname", "-m"], { timeoutMs: 20_000 })).stdout.trim();
  const arch = ARCHES[machine];
  if (arch === undefined)
    throw noProgram(
      `${host.name} has an unsupported CPU architecture, "${machine}"`,
      "leave this host out: Proxmox VE runs on x86-64 and on arm64",
    );
  if (arch === "x64") await assertCpu(host);
  const program = found.get(arch) ?? readProgram(arch, host.name);
  found.set(arch, program);
  return program;
}

/** The executable crashes without these features (docs/dev/facts/hosts.md#cpu). */
const NEEDED_FLAGS = ["pni", "ssse3", "sse4_1", "sse4_2", "popcnt"];

/**
 * Throws E_SEAT_PROGRAM if the host's CPU is known to be too old. One that cannot be read is left to `copyProgram`, which
 * tries the executable before it installs it.
 */
export async function assertCpu(host: Reader, fix?: string): Promise<void> {
  const { stdout } = await host.run(["grep", "-E", "-m1", "^flags", "/proc/cpuinfo"], { timeoutMs: 20_000 });
  const flags = stdout.split(unix(/\s+/));
  const lacking = NEEDED_FLAGS.filter((flag) => !flags.includes(flag));
  if (flags[0] !== "flags" || lacking.length === 0) return;
  const what = `tailmox needs an x86-64-v2 CPU, but that of ${host.name} lacks ${lacking.join(", ")}`;
  const advice = flags.includes("hypervisor") ? OLD_CPU_TYPE : OLD_CPU;
  throw new UserError("E_SEAT_PROGRAM", what, { likely: advice.likely, fix: fix ?? advice.fix });
}

const OLD_CPU_TYPE = {
  likely: "it is a VM with a CPU type such as kvm64, which is the default of qm create",
  fix:
    "set the VM's CPU type to host or x86-64-v2-AES, then shut it down and start it. " +
    "If it runs on Proxmox VE, run there: qm set VMID --cpu host",
};

const OLD_CPU = {
  likely: "the CPU is too old",
  fix: "use a host with at least an Intel Nehalem or AMD Bulldozer CPU",
};

async function readProgram(arch: string, name: string): Promise<Program> {
  const [own, ...script] = ownProgram();
  const isOwn = script.length === 0 && process.platform === "linux" && process.arch === arch;
  const path = isOwn ? own : join(dirname(own), `tailmox-linux-${arch}`);
  if (!(await Bun.file(path).exists())) {
    throw noProgram(
      `${name} needs tailmox for Linux on ${arch}`,
      `on this machine, save tailmox-linux-${arch} of the same version as ${path}`,
    );
  }
  return programAt(path);
}

export async function programAt(path: string): Promise<Program> {
  return { path, sha256: Bun.SHA256.hash(await Bun.file(path).bytes(), "hex") };
}

function noProgram(what: string, fix: string): UserError {
  return new UserError("E_SEAT_PROGRAM", what, {
    likely: "tailmox copies itself to each host, but has no matching binary for this one",
    fix,
  });
}

/** Whether the host already has exactly this executable. */
export async function hasProgram(host: Reader, { sha256 }: Program): Promise<boolean> {
  const { stdout } = await host.run(["sha256sum", PROGRAM], { timeoutMs: 60_000 });
  return stdout.startsWith(sha256);
}

/** The version of tailmox on a host, if it is newer than `own`. */
export async function newerThere(host: Reader, own: string): Promise<string | undefined> {
  const there = await versionThere(host);
  return there !== undefined && Bun.semver.order(there, own) > 0 ? there : undefined;
}

/** Whether the host has this version of tailmox or a newer one. */
async function hasCurrentProgram(host: Reader): Promise<boolean> {
  const version = await versionThere(host);
  return version !== undefined && Bun.semver.order(version, VERSION) >= 0;
}

/** Whether the host has exactly this version. The scripts of one release must not call the executable of another. */
export async function isInstalledProgram(host: Reader): Promise<boolean> {
  return (await versionThere(host)) === VERSION;
}

/** Returns the step that installs this version of tailmox on a host, unless that is unnecessary. */
export async function programSteps(host: Host): Promise<Step[]> {
  if (await hasCurrentProgram(host)) return [];
  const program = await programFor(host);
  const step: Step = {
    name: "tailmox",
    title: `install this version of tailmox on ${host.name} as ${PROGRAM}`,
    usually: "usually under 1 min",
    do: async () => {
      await copyProgram(host, program, VERSION);
      return `installed ${VERSION} on ${host.name}`;
    },
  };
  return [step];
}

/** The version of tailmox on a host, or undefined if it has none that runs. */
export async function versionThere(host: Reader, timeoutMs = 20_000): Promise<string | undefined> {
  const { stdout } = await host.run([PROGRAM, "--version"], { timeoutMs });
  return /^tailmox (\d+\.\d+\.\d+(?:-[\w.]{1,40})?)$/.exec(stdout.trim())?.[1];
}

/** The command that uninstalls tailmox from a host, or null if it has none. A copied binary is not a package. */
export async function uninstallCommand(host: Reader): Promise<string | null> {
  const query = ["dpkg-query", "-W", "-f", `\${db:Status-Status}`, "tailmox"] as const;
  if ((await host.run(query, { timeoutMs: 20_000 })).stdout === "installed") return "apt purge tailmox";
  // Purging deletes only what `undo` has deleted before; for a copied binary, apt would remove nothing.
  return (await versionThere(host)) === undefined ? null : `rm ${PROGRAM}`;
}

/**
 * Returns a warning for each executable that a shell could run instead of tailmox, such as an old
 * /usr/local/bin/tailmox.
 */
export async function otherCopies(host: Reader): Promise<string[]> {
  const { stdout } = await host.run([...FIND_OTHER_COPIES, PROGRAM], { timeoutMs: 60_000 });
  // /sbin and /usr/sbin are the same directory, so lines may repeat.
  const lines = new Set(stdout.replace(/[^\n\x20-\x7e]/g, "").split("\n"));
  return [...lines].flatMap((line) => {
    const [, first, path, is = ""] = unix(/^([01]) (\/\S+) (.*)$/).exec(line) ?? [];
    if (path === undefined) return [];
    const runs = first === "1" ? `and it runs instead of ${PROGRAM}` : `although ${PROGRAM} takes precedence`;
    const what = is.slice(0, 64) || "another program";
    return [`!! ${host.name}: ${path} is ${what}, ${runs}. Remove it on that host: rm ${quote(path)}`];
  });
}

/**
 * Copies the executable to a host, and replaces the old one only after the new one has run there. Throws
 * E_COMMAND_FAILED, or E_SEAT_PROGRAM if it does not run or has another version.
 */
export async function copyProgram(host: Host, { path }: Program, version: string): Promise<void> {
  const change = { what: `copy tailmox to ${host.name}:${PROGRAM}`, undo: `on ${host.name}: rm ${PROGRAM}` };
  const inputBytes = await packed(path);
  const wanted = `tailmox ${version}`;
  const { exitCode, stdout, stderr } = await host.change(change, (writer) =>
    writer.run(["sh", "-c", PUT_PROGRAM, "tailmox", PROGRAM, wanted], { inputBytes, timeoutMs: COPY_MS }),
  );
  if (exitCode === OTHER_PROGRAM) {
    const problem =
      stdout.trim() === ""
        ? `does not run on ${host.name}`
        : `is "${stdout.trim()}", but ${wanted} is needed`;
    throw noProgram(`${path} ${problem}`, `on this machine, save ${wanted} for that host's CPU as ${path}`);
  }
  if (exitCode !== 0) {
    throw new UserError("E_COMMAND_FAILED", `tailmox could not be copied to ${host.name}`, {
      likely: lastLines(stderr, 2) || "the connection was lost, or is very slow",
      fix: "check whether that host's disk is full, then run the same command again",
    });
  }
  // As in packaging/postinst, a failure is no reason to stop: `doctor` shows what is outdated.
  await host.change({ what: "start the update of tailmox's services", undo: "nothing" }, (writer) =>
    writer.run([PROGRAM, "config", "apply", "--updated"], { timeoutMs: 30_000 }),
  );
}

/** Compression halves the size, which matters on a slow uplink. Each executable is compressed only once. */
function packed(path: string): Promise<Uint8Array> {
  const pack = async () => {
    // The services import this file, and would keep the module in memory all year.
    const { gzip } = await import("node:zlib");
    return promisify(gzip)(await Bun.file(path).bytes(), { level: 1 });
  };
  const now = packing.get(path) ?? pack();
  packing.set(path, now);
  return now;
}

const packing = new Map<string, Promise<Uint8Array>>();

/** The exit status of put-program.sh when the binary does not run or reports another version. */
const OTHER_PROGRAM = 90;

/** This is enough for 60 MB at 1 Mbit/s. */
const COPY_MS = 600_000;
