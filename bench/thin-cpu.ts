import { join } from "node:path";
import { givenRoots, ROOTS_VARIABLE } from "../lab/images/roots.ts";
import { cgroupOf } from "../lab/machines/cgroup.ts";
import lvm from "../lab/scenarios/lvm.ts";
import { loginServer } from "../lab/tailnet/login-server.ts";
import { lateSchedule, newJob } from "../test/scenarios/failovers.ts";
import { type Fixture, startFixture } from "../test/scenarios/fixture.ts";
import { DATA } from "../test/scenarios/replicas.ts";
import { done } from "./bandwidth.ts";

const ROUNDS = 3;
const LIMIT_MS = 600_000;

const KINDS = [
  {
    id: 300,
    storage: "local-lvm",
    first: `tailmox replicate 300 pve2 --yes --rate 100mbit --schedule ${lateSchedule()} --accept-risk thin-kernel &&
      while systemctl is-active -q tailmox-copy tailmox-sync-300; do sleep 1; done`,
    next: "tailmox copy --now 300-thin0",
  },
  { id: 301, storage: "local-zfs", first: newJob("301-0", "pve2"), next: "pvesr run --id 301-0" },
];

/** They run all the time, and have no part in a sync. */
const BACKGROUND = "pvestatd pvescheduler pveproxy pve-firewall pve-ha-lrm pve-ha-crm 'tailmox-*'";

/** The CPU time of a small increment of a running VM with one disk, on LVM-thin and with `pvesr` on ZFS. */
export async function benchThinCpu(): Promise<void> {
  if (givenRoots().length === 0) {
    console.log(`Skipped, because it needs the real Proxmox programs in ${ROOTS_VARIABLE}.`);
    return;
  }
  const hosts = lvm.hosts.map((host) => ({ ...host, zfs: true, realZvols: true }));
  const lab = await startFixture("bench-thin-cpu", { sites: lvm.sites, hosts });
  try {
    await measure(lab);
  } finally {
    await lab.close();
  }
}

async function measure(lab: Fixture): Promise<void> {
  const sh = (script: string) => lab.sh("pve1", `set -e; ${script}`, LIMIT_MS);
  const up = ["up", "--login-server", loginServer(lab.plan)];
  await done(lab, "pve1", [...up, "--create"]);
  await done(lab, "pve2", up);
  await sh(`pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
  // Without a boot sector that halts, the VM would use a whole core.
  for (const { id, storage, first } of KINDS)
    await sh(String.raw`qm create ${id} --memory 32 --kvm 0 --virtio0 ${storage}:0.03125
      printf '\xf4\xeb\xfd%507s\x55\xaa' >$(pvesm path ${storage}:vm-${id}-disk-0)
      qm start ${id}; ${first}`);
  for (const { name } of lab.plan.hosts) await lab.sh(name, `systemctl stop ${BACKGROUND}`, LIMIT_MS);
  for (let round = 0; round < ROUNDS; round++)
    for (const { id, storage, next } of KINDS) {
      await sh(
        `dd if=/dev/urandom of=$(pvesm path ${storage}:vm-${id}-disk-0) bs=64k count=4 seek=16 oflag=direct conv=fsync`,
      );
      const [before, fromMs] = [await cpuSeconds(lab), performance.now()];
      await sh(next);
      const [after, ms] = [await cpuSeconds(lab), performance.now() - fromMs];
      // The services that cannot be stopped are measured for as long again.
      await Bun.sleep(ms);
      const idle = await cpuSeconds(lab);
      const [source, target] = after.map((now, at) =>
        (2 * now - (before[at] ?? 0) - (idle[at] ?? 0)).toFixed(2),
      );
      console.log(`${storage}: ${source} CPU seconds on the source, and ${target} on the target`);
    }
}

/** It leaves out the user-mode kernel, in which the commands of LVM and ZFS cost many times what they do on a real host. */
function cpuSeconds(lab: Fixture): Promise<number[]> {
  const usage = async (cgroup: string) =>
    Number(/^usage_usec (\d+)/.exec(await Bun.file(join(cgroup, "cpu.stat")).text())?.[1]) / 1e6;
  return Promise.all(
    lab.plan.hosts.map(async (host) => {
      const root = join(await cgroupOf(host), "payload");
      return (await usage(root)) - (await usage(join(root, "system.slice/lab-zfs.service")));
    }),
  );
}
