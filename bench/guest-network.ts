import { availableParallelism, loadavg } from "node:os";
import { applyEdits, modify } from "jsonc-parser";
import { heal, setLink } from "../lab/fabric/relay-control.ts";
import { median } from "../lab/measure.ts";
import { DEVICE_PROGRAM } from "../lab/pve/guests/lab-paths.ts";
import scenario from "../lab/scenarios/lans.ts";
import { headscalePolicy, setHeadscalePolicy } from "../lab/tailnet/headscale.ts";
import { poll } from "../src/host/run.ts";
import { succeeds } from "../test/scenarios/failovers.ts";
import type { Fixture } from "../test/scenarios/fixture.ts";
import {
  applyPolicy,
  CURL,
  eventually,
  guestOn,
  laptopRoutes,
  listedOn,
  openConnection,
  type Place,
  placeOf,
  runAt,
  startGuest,
  startLanCluster,
  tailnetAddress,
  untilReaches,
} from "../test/scenarios/guest-lans.ts";

const NODES = ["pve1", "pve2"];
const GUEST = "192.168.1.50";
const PRINTER = "192.168.1.30";
const RUNS = 3;
const RATE_MBIT = 20;
const BYTES = 12_000_000;
const IDLE_SECONDS = 60;

/** Measures a VM of the mock that uses DHCP, is at home on pve1, and keeps its address on pve2. */
export async function benchGuestNetwork(): Promise<void> {
  const lab = await startLanCluster("bench-guest-network", scenario);
  const lines: string[] = [];
  try {
    await startGuest(lab, 100);
    await untilReaches(placeOf(lab, "printer"), GUEST, "100@pve1");
    await succeeds(lab, "pve1", "network enable");
    await applyPolicy(lab);
    await eventually(() => listedOn(lab, "pve1"), [`100 ${GUEST} pve1: home LAN`]);
    const before = await countMemberships(lab);
    // The last two need the guest on pve2, where `restarts` leaves it.
    for (const measure of [idleUse, liveMigrations, restarts, throughput, idleUse]) {
      lines.push(...(await measure(lab)));
      lines.push(`  load average ${loadavg()[0]?.toFixed(1)} on ${availableParallelism()} cores`);
    }
    lines.push(`Membership changes of corosync: ${(await countMemberships(lab)) - before} (goal: 0)`);
  } finally {
    console.log(`\n${lines.join("\n")}`);
    await lab.close();
  }
}

async function liveMigrations(lab: Fixture): Promise<string[]> {
  const pause = async (from: string, to: string) => {
    const connection = await openConnection(await guestOn(lab, from, 100), PRINTER);
    await succeeds(lab, from, `migrate 100 ${to} --rate 100mbit`);
    return (await connection.end()) / 1000;
  };
  const away: number[] = [];
  const home: number[] = [];
  for (let run = 0; run < RUNS; run++) {
    away.push(await pause("pve1", "pve2"));
    home.push(await pause("pve2", "pve1"));
  }
  return [
    "A TCP connection to the home LAN survived each live migration. Its longest pause:",
    row("to the other site", away, "s"),
    row("back home", home, "s"),
  ];
}

/** Each run begins without a route. The guest has started when its process ID is written. */
async function restarts(lab: Fixture): Promise<string[]> {
  const seconds: number[] = [];
  for (let run = 0; run < RUNS; run++) {
    if (run > 0) await succeeds(lab, "pve2", "migrate 100 pve1 --rate 100mbit");
    await eventually(() => laptopRoutes(lab), []);
    const [reachedMs] = await Promise.all([
      timeOfFirstAnswer(placeOf(lab, "laptop")),
      succeeds(lab, "pve1", "migrate 100 pve2 --restart --rate 100mbit"),
    ]);
    const startedMs = Number(await lab.sh("pve2", "date -r /run/qemu-server/100.pid +%s%3N"));
    seconds.push((reachedMs - startedMs) / 1000);
  }
  return [
    "From the guest's start at the other site (goal: 5 s):",
    row("until the laptop reaches it", seconds, "s"),
  ];
}

async function timeOfFirstAnswer(from: Place): Promise<number> {
  const ms = await poll(120_000, 100, async () => {
    const { stdout } = await runAt(from, [...CURL, "--connect-timeout", "0.3", `http://${GUEST}/`]);
    return stdout.startsWith("100@pve2") ? Date.now() : undefined;
  });
  if (ms === undefined) throw new Error(`${from.name} did not reach the guest`);
  return ms;
}

/** The plain tailnet is a download from pve2 itself over the same link. The two kinds of download take turns. */
async function throughput(lab: Fixture): Promise<string[]> {
  const node = await tailnetAddress(lab, "pve2");
  await lab.sh("pve2", `systemd-run ${DEVICE_PROGRAM} serve -name pve2 -listen ${node}`);
  await allowHttp(lab, node);
  const lines = [`Downloads of ${BYTES / 1e6} MB at ${RATE_MBIT} Mbit/s (goal: 90 % of the plain tailnet):`];
  for (const [peer, client] of [
    ["laptop", "laptop"],
    ["pve1", "printer"],
  ] as const) {
    await setLink(lab.plan, peer, "pve2", { rateMbit: RATE_MBIT });
    await untilReaches(placeOf(lab, peer), node, "pve2");
    const plain: number[] = [];
    const guest: number[] = [];
    for (let run = 0; run < RUNS; run++) {
      plain.push(await download(placeOf(lab, peer), node));
      guest.push(await download(placeOf(lab, client), GUEST));
    }
    const percent = (100 * (median(guest) ?? 0)) / (median(plain) ?? 0);
    lines.push(
      row(`${peer} from pve2`, plain, "Mbit/s"),
      row(`${client} from the guest`, guest, `Mbit/s, ${percent.toFixed(0)} % by the medians`),
    );
  }
  await heal(lab.plan);
  return lines;
}

async function allowHttp({ plan }: Fixture, address: string): Promise<void> {
  const policy = await headscalePolicy(plan);
  const rule = { action: "accept", src: ["*"], dst: [`${address}:80`] };
  await setHeadscalePolicy(plan, applyEdits(policy, modify(policy, ["acls", -1], rule, {})));
}

/** Returns the rate in Mbit/s. */
async function download(from: Place, address: string): Promise<number> {
  const flags = ["--output", "/dev/null", "--write-out", "%{speed_download}"];
  const { exitCode, stdout } = await runAt(
    from,
    [...CURL, ...flags, `http://${address}/bytes/${BYTES}`],
    120_000,
  );
  if (exitCode !== 0) throw new Error(`${from.name} could not download from ${address}`);
  return (Number(stdout) * 8) / 1e6;
}

/** The CPU time includes the programs that the service starts, but not dnsmasq, which has its own unit. */
async function idleUse(lab: Fixture): Promise<string[]> {
  const show = "systemctl show tailmox-network -P";
  const script = `${show} CPUUsageNSec; sleep ${IDLE_SECONDS}; ${show} CPUUsageNSec
    awk '/^(VmRSS|RssAnon)/ { print $2 }' /proc/$(${show} MainPID)/status`;
  const rows = NODES.map(async (node) => {
    const [before = 0, after = 0, resident = 0, own = 0] = (await lab.sh(node, script))
      .split("\n")
      .map(Number);
    const memory = `${(resident / 1000).toFixed(0)} MB, of which ${(own / 1000).toFixed(0)} are not pages of the program`;
    return row(node, [(after - before) / 1e7 / IDLE_SECONDS], `% of a core; ${memory}`);
  });
  const measured = await Promise.all(rows);
  return [`The idle service for ${IDLE_SECONDS} s, with guest ${await listedOn(lab, "pve1")}`, ...measured];
}

async function countMemberships({ sh }: Fixture): Promise<number> {
  return Number(await sh("pve1", "journalctl -u corosync | grep -c 'A new membership'"));
}

function row(title: string, values: readonly number[], unit: string): string {
  return `  ${title.padEnd(30)}${values.map((value) => value.toFixed(1)).join(", ")} ${unit}`;
}
