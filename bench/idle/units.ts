/** What each systemd unit of a lab host uses. It is read from outside, so that measuring costs the host nothing. */

import { readdir, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { cgroupOf } from "../../lab/machines/cgroup.ts";
import type { HostPlan, LabPlan } from "../../lab/plan.ts";
import { run } from "../../src/host/run.ts";

export interface Usage {
  readonly unit: string;
  readonly cpuS: number;
  readonly pssMb: number;
  /** The part of the PSS that no file backs, which the kernel cannot reclaim. */
  readonly anonMb: number;
  readonly readKb: number;
  readonly writtenKb: number;
}

/** The cgroup of a timer's service disappears after each run, but a slice around it keeps the CPU time. */
export const KEEP_COUNTERS = `file=/run/systemd/system/tailmox-.service.d/bench.conf
[ -e $file ] || { printf '[Service]\\nSlice=tailmox-%%j.slice\\n' | install -D -m 644 /dev/stdin $file; systemctl daemon-reload; }`;

/** Names the unit of a cgroup. Our units get the last word of their names, as their slices do. */
function unitOf(cgroup: string): string {
  const name = /payload\/(?:(?:system|tailmox)\.slice\/)?([^/]+)/.exec(cgroup)?.[1] ?? "";
  return name.replace(/\.\w+$/, "").replace(/^tailmox-(?:.*-)?/, "tailmox ");
}

/** The counters since each unit started. The disk access of a unit that has ended is counted for "init". */
export async function readUsage(host: HostPlan): Promise<Usage[]> {
  const root = join(await cgroupOf(host), "payload");
  const cgroups = [join(root, "init.scope"), join(root, "user.slice")];
  for (const slice of ["system.slice", "tailmox.slice"]) cgroups.push(...(await below(join(root, slice))));
  return Promise.all(cgroups.map(usageOf));
}

async function usageOf(cgroup: string): Promise<Usage> {
  const lists = await textOf([cgroup, ...(await below(cgroup))].map((one) => join(one, "cgroup.procs")));
  const files = (lists.match(/\d+/g) ?? []).flatMap((pid) => [
    `/proc/${pid}/smaps_rollup`,
    `/proc/${pid}/io`,
  ]);
  const text = await textOf([join(cgroup, "cpu.stat"), ...files]);
  const sum = (key: string) =>
    [...text.matchAll(new RegExp(`^${key} +(\\d+)`, "gm"))].reduce((all, [, one]) => all + Number(one), 0);
  return {
    unit: unitOf(cgroup),
    cpuS: sum("usage_usec") / 1e6,
    pssMb: sum("Pss:") * 1.024e-3,
    anonMb: sum("Pss_Anon:") * 1.024e-3,
    readKb: sum("read_bytes:") / 1e3,
    writtenKb: sum("write_bytes:") / 1e3,
  };
}

async function below(cgroup: string): Promise<string[]> {
  const entries = await readdir(cgroup, { withFileTypes: true }).catch(() => []);
  return entries.filter((entry) => entry.isDirectory()).map(({ name }) => join(cgroup, name));
}

/** Processes and cgroups may end at any moment. */
async function textOf(paths: readonly string[]): Promise<string> {
  return (await Promise.all(paths.map((path) => readFile(path, "utf8").catch(() => "")))).join("\n");
}

export interface Start {
  readonly unit: string;
  readonly program: string;
}

/** Waits for this long, and returns the programs that the host has started meanwhile. */
export async function recordStarts(plan: LabPlan, host: HostPlan, seconds: number): Promise<Start[]> {
  const file = join(plan.dir, `starts-${host.name}-${process.pid}`);
  const perf = async (...args: string[]) => {
    const { exitCode, stdout, stderr } = await run(["perf", ...args], { timeoutMs: (seconds + 120) * 1000 });
    if (exitCode !== 0) throw new Error(`perf (from the package linux-perf) failed: ${stderr}`);
    return stdout;
  };
  const events = ["-a", "-e", "sched:sched_process_exec", "-G", host.namespace, "--all-cgroups"];
  await perf("record", ...events, "--no-buildid", "--synth=cgroup", "-o", file, "sleep", String(seconds));
  const columns = ["--fields", "sample,cgroup,comm", "--field-separator", ";", "--column-widths", "9,300,16"];
  const report = await perf("report", "-i", file, "--stdio", "--quiet", ...columns);
  await rm(file);
  return report.split("\n").flatMap((line) => {
    const [count, cgroup = "", program = ""] = line.split(";").map((field) => field.trim());
    return Array.from({ length: Number(count) }, () => ({ unit: unitOf(cgroup), program }));
  });
}
