/** Times the main commands on two default hosts with the real Proxmox programs, each beside what Proxmox itself needs. */

import { parseArgs } from "node:util";
import { z } from "zod";
import { setLink } from "../lab/fabric/relay-control.ts";
import { median } from "../lab/measure.ts";
import { loadLab } from "../lab/store.ts";
import { alignColumns } from "../src/format.ts";
import { MONITOR_PORT } from "../src/health/dashboard-address.ts";
import { QUEUE_FILE } from "../src/state/records/initial-syncs.ts";
import { type DefaultHosts, type HostName, prepareDefaultHosts } from "../test/real/default-hosts.ts";
import { bringBack, cutPower, HELPERS } from "../test/real/on-default-hosts.ts";
import { typeSetup } from "../test/real/setup-with-enter.ts";
import { CONTAINER_TEMPLATE } from "../test/real/writing-guests.ts";
import { type Fixture, fixtureOf } from "../test/scenarios/fixture.ts";

const USAGE = `npm run bench -- commands --rootfs DIR [--guests 8] [--storage lvm|zfs] [--keep]
npm run bench -- commands --lab NAME [--host first]   only the read-only commands, in a lab that is up`;

const LAB = "bench-commands";
const FIRST_GUEST = 100;
const ROUNDS = 5;
const LIMIT_MS = 7_200_000;

interface Row {
  readonly what: string;
  readonly seconds: number;
  readonly baseline?: Baseline;
}

interface Baseline {
  readonly what: string;
  readonly seconds: number;
}

export async function benchCommands(args: readonly string[]): Promise<void> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      rootfs: { type: "string" },
      guests: { type: "string", default: "8" },
      storage: { type: "string", default: "lvm" },
      keep: { type: "boolean" },
      lab: { type: "string" },
      host: { type: "string", default: "first" },
    },
  });
  if (values.lab !== undefined)
    return printTable(timeReads(fixtureOf(await loadLab(values.lab)), values.host));
  if (values.rootfs === undefined) throw new Error(`Usage:\n${USAGE}`);
  const count = z.coerce.number().int().min(2).parse(values.guests);
  const storage = z.enum(["lvm", "zfs"]).parse(values.storage);
  const guests = Array.from({ length: count }, (_, index) => FIRST_GUEST + index);
  const installed = { first: storage, second: storage };
  const hosts = await prepareDefaultHosts(LAB, [values.rootfs], guestScripts(guests, storage), installed);
  try {
    await setLink(hosts.lab.plan, "router-home", "router-parents", { rttMs: 30, rateMbit: 20 });
    await printTable(timeAll(hosts, guests));
  } finally {
    if (!values.keep) await hosts.lab.close();
  }
}

/** The rows that were measured before a failure are printed too. */
async function printTable(rows: AsyncIterable<Row>): Promise<void> {
  const table = [["tailmox", "seconds", "Proxmox's own", "seconds", "ratio"]];
  try {
    for await (const { what, seconds, baseline } of rows) {
      const beside = baseline
        ? [baseline.what, baseline.seconds.toFixed(2), (seconds / baseline.seconds).toFixed(2)]
        : [];
      table.push([what, seconds.toFixed(2), ...beside]);
      console.log(`== ${what}: ${seconds.toFixed(2)} s`);
    }
  } finally {
    console.log(`\n${alignColumns(table).join("\n")}`);
  }
}

/** All guests are containers on the first host. `timeAll` starts them. */
function guestScripts(guests: readonly number[], storage: "lvm" | "zfs"): Record<HostName, string> {
  const forEach = `${CONTAINER_TEMPLATE}\nfor id in ${guests.join(" ")}; do`;
  const first = `${forEach}
  pct create $id /tmp/template.tar.gz --ostype unmanaged --arch amd64 --memory 64 --hostname guest$id --onboot 1 \\
    --unprivileged 1 --rootfs local-${storage}:0.03125
done`;
  // LXC sees only a plain directory at a subvolume's mount point (docs/dev/lab.md#real-volumes), which no sync fills.
  const programs = `${forEach}
  root=/rpool/data/subvol-$id-disk-0; mkdir -p $root; cp -a /tmp/template/. $root; chown -Rh 100000:100000 $root
done`;
  return { first, second: storage === "zfs" ? programs : "true" };
}

async function* timeAll(hosts: DefaultHosts, guests: readonly number[]): AsyncGenerator<Row> {
  const { lab } = hosts;
  const forEach = (script: string) => `for id in ${guests.join(" ")}; do ${script}; done`;
  const allRun = forEach("lxc-wait --name $id --state RUNNING --timeout 60");
  // Without lxc-monitord, Proxmox may report a start as failed, so `allRun` decides.
  const startAll = {
    what: "pvenode startall",
    seconds: await time(lab, "first", "pvenode startall || true"),
  };
  await sh(lab, "first", allRun);
  const [restartSeconds = 0] = await downtimes(lab, "first", [FIRST_GUEST], () =>
    sh(lab, "first", `pct shutdown ${FIRST_GUEST}; start ${FIRST_GUEST}`),
  );
  const restart = { what: "pct shutdown; pct start", seconds: restartSeconds };

  const sinceMs = performance.now();
  const secondsSince = () => (performance.now() - sinceMs) / 1000;
  // It would follow the syncs in the background, and disturb the other measurements.
  await typeSetup(hosts, "--skip test-failover");
  yield { what: "setup on both hosts", seconds: secondsSince() };
  const isProtected = `[[ $(tailmox status) = *"All ${guests.length} guests are protected"* ]]`;
  await sh(lab, "first", `while [ -e ${QUEUE_FILE} ]; do [ $SECONDS -lt 3600 ]; sleep 1; done`);
  await sh(lab, "first", `until ${isProtected}; do [ $SECONDS -lt 1800 ]; sleep 10; done`);
  yield { what: "setup, until all are protected", seconds: secondsSince() };

  yield* timeReads(lab, "first");

  await cutPower(hosts, "first");
  // The tailnet lists the node as online for some minutes more.
  const failover = "tailmox failover pve --yes --accept-risk node-is-off alive second-start";
  yield { what: "failover", seconds: await time(lab, "second", failover), baseline: startAll };
  await sh(
    lab,
    "second",
    `${allRun}\n${forEach("files $id 'head -c 600000 /dev/urandom >photo; sync photo'")}`,
  );

  await bringBack(hosts, "first");
  let seconds = 0;
  const down = await downtimes(lab, "second", guests, async () => {
    seconds = await time(lab, "second", "tailmox failback --yes");
    await sh(lab, "first", allRun);
  });
  yield { what: "failback of 0.6 MB for each guest", seconds, baseline: startAll };
  yield { what: "a guest's downtime in it, median", seconds: median(down) ?? 0, baseline: restart };
  yield { what: "a guest's downtime in it, longest", seconds: Math.max(...down), baseline: restart };

  // Three guests at once share the lab's two cores, and its one kernel for all volumes.
  await time(lab, "first", `tailmox migrate ${FIRST_GUEST} pve2 --yes`);
  const [alone = 0] = await downtimes(lab, "second", [FIRST_GUEST], () =>
    time(lab, "second", `tailmox migrate ${FIRST_GUEST} pve --yes`),
  );
  yield { what: "a guest's downtime when it moves alone", seconds: alone, baseline: restart };

  await sh(lab, "first", `settle pct snapshot ${FIRST_GUEST} own`);
  const restore = `tailmox restore ${FIRST_GUEST} own --yes`;
  yield { what: "restore to a snapshot", seconds: await time(lab, "first", restore), baseline: restart };
}

const RESOURCES = "pvesh get /cluster/resources";
/** Its exit status is 1 if it has a serious finding. */
const DOCTOR = "{ tailmox doctor || [ $? = 1 ]; }";
const READS = {
  status: "tailmox status",
  replicate: "tailmox replicate",
  "restore --list": `tailmox restore ${FIRST_GUEST} --list`,
  config: "tailmox config",
  doctor: DOCTOR,
  // It shows its progress only on a terminal.
  "doctor, its first line": `{ read -rn1; ended=$EPOCHREALTIME; cat; } < <(script -qc "tailmox doctor" /dev/null)`,
  "the dashboard and its data": `curl -fsS --compressed http://$(tailscale ip -4):${MONITOR_PORT}/{,api/view}`,
};

/** The commands take turns, so that a sync or a run of the timer does not fall on all runs of one of them. */
async function* timeReads(lab: Fixture, host: string): AsyncGenerator<Row> {
  const scripts = [RESOURCES, ...Object.values(READS)];
  const runs: { script: string; seconds: number }[] = [];
  for (let round = 0; round < ROUNDS; round++)
    for (const script of scripts)
      runs.push({ script, seconds: await time(lab, host, `{ ${script}; } >/dev/null`) });
  const medianOf = (wanted: string) =>
    median(runs.flatMap(({ script, seconds }) => (script === wanted ? seconds : []))) ?? 0;
  const baseline = { what: RESOURCES, seconds: medianOf(RESOURCES) };
  for (const [what, script] of Object.entries(READS)) yield { what, seconds: medianOf(script), baseline };
}

/** The seconds from the end of each container's init process on `from` to the start of its next one on the first host. */
async function downtimes(
  lab: Fixture,
  from: HostName,
  guests: readonly number[],
  action: () => Promise<unknown>,
): Promise<number[]> {
  const inits = `$(for id in ${guests.join(" ")}; do lxc-info -Hp $id; done)`;
  const watch = `pids=(${await sh(lab, from, `echo ${inits}`)}); ends=()
while [ \${#ends[@]} -lt ${guests.length} ]; do
  for at in \${!pids[@]}; do [ -e /proc/\${pids[at]} ] || ends[at]=\${ends[at]:-$EPOCHREALTIME}; done
  sleep 0.1
done
echo \${ends[@]}`;
  const [ends] = await Promise.all([sh(lab, from, watch), action()]);
  // Field 22 is the start of a process in hundredths of a second. That of cut itself ties it to the lab's one clock.
  const starts = await sh(
    lab,
    "first",
    `for pid in ${inits}; do
      ticks=($(cut -d' ' -f22 /proc/$pid/stat /proc/self/stat)); echo $((\${EPOCHREALTIME/./} + (ticks[0] - ticks[1]) * 10000))
    done`,
  );
  const endSeconds = numbersIn(ends, guests.length);
  return numbersIn(starts, guests.length).map((micros, at) => micros / 1e6 - (endSeconds[at] ?? 0));
}

/** Times a script on the host, so that entering the host does not count. The script may set `ended` itself. */
async function time(lab: Fixture, host: string, script: string): Promise<number> {
  const text = await sh(
    lab,
    host,
    `exec 2>&1; began=$EPOCHREALTIME\n${script}\nprintf '\\n%s %s' $began \${ended:-$EPOCHREALTIME}`,
  );
  const last = text.lastIndexOf("\n");
  if (last > 0) console.log(`${host}# ${script}\n${text.slice(0, last)}`);
  const [began = 0, ended = 0] = numbersIn(text.slice(last), 2);
  return ended - began;
}

function numbersIn(text: string, count: number): number[] {
  return z.array(z.coerce.number().positive()).length(count).parse(text.trim().split(/\s+/));
}

/** The stories' own `sh` ends after 15 minutes, which is too short for 30 guests. */
function sh(lab: Fixture, host: string, script: string): Promise<string> {
  return lab.sh(host, `set -eo pipefail; ${HELPERS}\n${script}`, LIMIT_MS);
}
