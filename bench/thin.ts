import { setLink } from "../lab/fabric/relay-control.ts";
import { givenRoots, ROOTS_VARIABLE } from "../lab/images/roots.ts";
import lvm from "../lab/scenarios/lvm.ts";
import { loginServer } from "../lab/tailnet/login-server.ts";
import { lateSchedule, newJob } from "../test/scenarios/failovers.ts";
import { type Fixture, startFixture } from "../test/scenarios/fixture.ts";
import { BOTH, DATA, sentBytes } from "../test/scenarios/replicas.ts";
import { done, PROXMOX_TCP } from "./bandwidth.ts";

/** The link is slow so that it, and not the lab's kernel, limits the transfer. */
const LINE = { rateMbit: 10, rttMs: 20, loss: 0, queueBytes: 250_000 };
const MIB = 384;
const LIMIT_MS = 1_800_000;

const THIN = {
  id: 300,
  storage: "local-lvm",
  // The rate is above the link's, because pvesr has no limit either.
  first: `tailmox replicate 300 pve2 --yes --rate 100mbit --schedule ${lateSchedule()} --accept-risk thin-kernel &&
    while systemctl is-active -q tailmox-copy; do sleep 1; done`,
  next: "tailmox copy --now 300-thin0",
  snapshots: "lvs --noheadings -o name | grep tmx_vm-300-",
};
const ZFS = {
  id: 301,
  storage: "local-zfs",
  first: newJob("301-0", "pve2"),
  next: "pvesr run --id 301-0",
  snapshots: "zfs list -Ho name -t snapshot | grep vm-301-",
};

/** Prints a boot sector that halts. Without one, the VM would keep rebooting and use a whole core. */
const HALT = String.raw`printf '\xf4\xeb\xfd%507s\x55\xaa'`;
const WRITE = "dd of=$disk iflag=fullblock oflag=direct conv=fsync status=none";
const INCREMENTS = {
  "no writes": "true",
  "1000 scattered blocks of 4 KiB": `for n in {1..1000}; do
    ${WRITE} if=/dev/urandom bs=4k count=1 seek=$((n * 7919 % ${MIB * 256})); done`,
  "32 MiB of random data": `${WRITE} if=/dev/urandom bs=1M count=32`,
  "32 MiB of programs": `tar -c /usr/bin | ${WRITE} bs=1M count=32`,
};

/** Replicates the same writes to two running VMs, on LVM-thin and with `pvesr` on ZFS, over the same link. */
export async function benchThin(): Promise<void> {
  if (givenRoots().length === 0) {
    console.log(`Skipped, because it needs the real Proxmox programs in ${ROOTS_VARIABLE}.`);
    return;
  }
  const hosts = lvm.hosts.map((host) => ({ ...host, zfs: true, realZvols: true }));
  const lab = await startFixture("bench-thin", { sites: lvm.sites, hosts });
  try {
    const up = ["up", "--login-server", loginServer(lab.plan)];
    await done(lab, "pve1", [...up, "--create"]);
    await done(lab, "pve2", up);
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    for (const host of BOTH) await lab.sh(host, PROXMOX_TCP);
    await setLink(lab.plan, "pve1", "pve2", LINE);
    for (const vm of [THIN, ZFS]) await benchVm(lab, vm);
  } finally {
    await lab.close();
  }
}

async function benchVm(lab: Fixture, { id, storage, first, next, snapshots }: typeof THIN): Promise<void> {
  const sh = (script: string) => lab.sh("pve1", script, LIMIT_MS);
  const [monitor, events] = [`/run/bench-${id}.qmp`, `/run/bench-${id}.events`];
  // Only a guest with several disks is paused. A second monitor receives QEMU's own times for that.
  await sh(`set -e; qm create ${id} --memory 32 --kvm 0 --boot order=virtio1 --args '-qmp unix:${monitor},server=on,wait=off' \\
      --virtio0 ${storage}:${MIB / 1024} --virtio1 ${storage}:0.015625
    ${HALT} >$(pvesm path ${storage}:vm-${id}-disk-1)
    qm start ${id}
    echo '{"execute":"qmp_capabilities"}' >${monitor}.in
    systemd-run -p StandardInput=file:${monitor}.in -p StandardOutput=append:${events} \\
      socat -t 86400 - UNIX-CONNECT:${monitor},shut-none
    until grep -qs return ${events}; do sleep 1; done`);

  let replica = "";
  async function measure(what: string, writes: string, sync: string): Promise<number> {
    await sh(`set -e; disk=$(pvesm path ${storage}:vm-${id}-disk-0); test -b $disk; ${writes}; : >${events}`);
    const [before, fromMs] = [await sentBytes(lab), performance.now()];
    await sh(sync);
    const seconds = (performance.now() - fromMs) / 1000;
    const megabytes = ((await sentBytes(lab)) - before) / 1e6;
    const arrived = await lab.sh("pve2", snapshots);
    if (arrived === replica) throw new Error(`No new snapshot has arrived on ${storage} after ${what}.`);
    replica = arrived;
    const pause = pausedSeconds(await sh(`cat ${events}`));
    console.log(
      `${storage}, ${what}: ${seconds.toFixed(0)} s, ${megabytes.toFixed(1)} MB with all other cluster traffic, paused for ${pause.toFixed(2)} s`,
    );
    return seconds;
  }

  const seconds = await measure(
    `initial sync of ${MIB} MiB`,
    `${WRITE} if=/dev/urandom bs=1M count=${MIB}`,
    first,
  );
  const share = (MIB * 2 ** 20 * 8) / seconds / (LINE.rateMbit * 1e6);
  console.log(`${storage}: the data took ${(100 * share).toFixed(0)} % of the link, over the whole command`);
  for (const [what, writes] of Object.entries(INCREMENTS)) await measure(what, writes, next);
  await sh(`qm stop ${id}`);
}

function pausedSeconds(events: string): number {
  const changes = events.matchAll(/"seconds": (\d+), "microseconds": (\d+)\}, "event": "(STOP|RESUME)"/g);
  let sum = 0;
  for (const [, seconds, micros, event] of changes)
    sum += (event === "STOP" ? -1 : 1) * (Number(seconds) + Number(micros) / 1e6);
  if (sum < 0) throw new Error("The VM is still paused after the sync.");
  return sum;
}
