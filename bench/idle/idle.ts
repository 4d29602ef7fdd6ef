/**
 * What an idle node costs, with 1 and with 100 guests. Only the real Proxmox programs have a pvestatd to compare with:
 *
 *     TAILMOX_LAB_ROOTFS=DIR npm run bench -- idle idle-thin
 *
 * TAILMOX_BENCH_LAB=NAME measures a running lab as it is, and TAILMOX_BENCH_SECONDS replaces the 20 minutes.
 */

import { median } from "../../lab/measure.ts";
import type { HostPlan, LabPlan } from "../../lab/plan.ts";
import { loadLab } from "../../lab/store.ts";
import { type Fixture, fixtureOf } from "../../test/scenarios/fixture.ts";
import { nodesOf } from "../../test/scenarios/guest-lans.ts";
import { addGuests, type Storage, startIdleCluster } from "./cluster.ts";
import { countTraffic } from "./traffic.ts";
import { KEEP_COUNTERS, readUsage, recordStarts, type Start, type Usage } from "./units.ts";

/** This includes the rounds that the monitor and the protection make only once in 20 minutes. */
const SECONDS = Number(process.env.TAILMOX_BENCH_SECONDS ?? 1_220);
/** The services check more often for a while after a change. */
const SETTLE_MS = 300_000;
const MEMORY_SAMPLES = 7;

/** Beside pvestatd, these units do work on behalf of our probes. SSH sessions are in "ssh" or "user". */
const OTHERS = ["pvestatd", "pve-cluster", "corosync", "tailscaled", "ssh", "user", "dbus", "init"];

export async function benchIdle(storage: Storage): Promise<void> {
  const running = process.env.TAILMOX_BENCH_LAB;
  if (running) return measure(fixtureOf(await loadLab(running)), `the lab ${running}`);
  const lab = await startIdleCluster("bench-idle", storage);
  try {
    await settle(lab);
    await measure(lab, "1 guest");
    await addGuests(lab, storage);
    await settle(lab);
    await measure(lab, "100 guests");
  } finally {
    await lab.close();
  }
}

/** New guests get their initial sync and their first restore point at once. */
async function settle(lab: Fixture): Promise<void> {
  const list =
    "systemctl list-units --no-legend --state=active,activating tailmox-copy.service tailmox-restore-points.service";
  const script = `for round in 1 2; do systemctl start tailmox-config; while ${list} | grep -q .; do sleep 5; done; done`;
  await lab.sh("pve1", script, 3_600_000);
  await Bun.sleep(SETTLE_MS);
}

async function measure(lab: Fixture, title: string): Promise<void> {
  console.log(`\n${title}, idle for ${SECONDS} s`);
  const nodes = nodesOf(lab);
  await Promise.all(nodes.map((node) => lab.sh(node, KEEP_COUNTERS)));
  const printTraffic = await countTraffic(lab, nodes[0] ?? "");
  try {
    const tables = await Promise.all(nodes.map((node) => measureNode(lab.plan, lab.host(node))));
    console.log(tables.flat().join("\n"));
  } finally {
    await printTraffic();
  }
}

async function measureNode(plan: LabPlan, host: HostPlan): Promise<string[]> {
  const [starts, samples] = await Promise.all([recordStarts(plan, host, SECONDS), sampleUsage(host)]);
  const running = samples.flat().filter(({ pssMb }) => pssMb > 0);
  const names = new Set([...running, ...starts].map(({ unit }) => unit));
  // The run of a job on LVM-thin has a unit with the guest's VMID. Like one of Proxmox's runs, it is no idle cost.
  const runs = [...names].filter((name) => /^tailmox \d+$/.test(name));
  const ours = [...names].filter((name) => name.startsWith("tailmox") && !runs.includes(name)).sort();
  const row = (title: string, units = [title]) => {
    const series = (key: Exclude<keyof Usage, "unit">) =>
      samples.map((all) => all.reduce((sum, one) => sum + (units.includes(one.unit) ? one[key] : 0), 0));
    const growth = (values: number[]) => (values.at(-1) ?? 0) - (values[0] ?? 0);
    return formatRow(title, [
      growth(series("cpuS")).toFixed(2),
      starts.filter(({ unit }) => units.includes(unit)).length,
      ...[series("pssMb"), series("anonMb")].map((values) => (median(values) ?? 0).toFixed(1)),
      ...[series("readKb"), series("writtenKb")].map((values) => Math.round(growth(values))),
    ]);
  };
  return [
    "",
    formatRow(host.name, ["CPU s", "programs", "PSS MB", "anon MB", "read kB", "write kB"]),
    ...ours.map((unit) => row(unit)),
    row("all of tailmox", ours),
    ...(runs.length > 0 ? [row("replication runs", runs)] : []),
    ...OTHERS.filter((unit) => names.has(unit)).map((unit) => row(unit)),
    ...ours.flatMap((unit) => listPrograms(unit, starts)),
  ];
}

async function sampleUsage(host: HostPlan): Promise<Usage[][]> {
  const startedMs = performance.now();
  const samples: Usage[][] = [];
  for (let step = 0; step <= MEMORY_SAMPLES; step++) {
    await Bun.sleep(Math.max(0, startedMs + (step * SECONDS * 1000) / MEMORY_SAMPLES - performance.now()));
    samples.push(await readUsage(host));
  }
  return samples;
}

function formatRow(title: string, cells: readonly (string | number)[]): string {
  return title.padEnd(20) + cells.map((cell) => String(cell).padStart(10)).join("");
}

function listPrograms(unit: string, starts: readonly Start[]): string[] {
  const own = starts.filter((start) => start.unit === unit);
  const counts = [...Map.groupBy(own, ({ program }) => program)].map(
    ([name, all]) => `${all.length} ${name}`,
  );
  return counts.length === 0 ? [] : [`${unit} started ${counts.join(", ")}`];
}
