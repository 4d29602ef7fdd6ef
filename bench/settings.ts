import { succeeds } from "../test/scenarios/failovers.ts";
import { DATA, twoSites } from "../test/scenarios/replicas.ts";

/** What the timer's run costs on a node with 100 guests when nothing has changed, and whether it writes anything. */
export async function benchSettings(): Promise<void> {
  const lab = await twoSites("bench-settings", "pve9");
  try {
    await lab.sh("pve1", GUESTS, 900_000);
    for (const command of [
      "monitor on",
      "replicate --auto --rate 50mbit",
      "config set test-failover yearly",
      "config set start-without-quorum all",
      "config apply",
    ])
      await succeeds(lab, "pve1", command);
    await lab.sh("pve1", "systemctl start tailmox-config; touch /root/before");
    const version = () => lab.sh("pve1", "stat -c '%n %Y' /etc/pve/*.* /etc/pve/priv /etc/pve/priv/*");
    const before = await version();
    const runs: number[] = [];
    for (let run = 0; run < 9; run++) runs.push(Number(await lab.sh("pve1", CPU_MICROSECONDS)) / 1_000);
    const [least, , , , median, , , , most] = runs.sort((a, b) => a - b).map(Math.round);
    console.log(
      `CPU time of 9 runs, with all child processes: median ${median} ms, from ${least} to ${most} ms`,
    );
    console.log(`/etc/pve: ${before === (await version()) ? "unchanged" : "CHANGED"}`);
    console.log(`Files written: ${(await lab.sh("pve1", WRITTEN)).trim() || "none"}`);
  } finally {
    await lab.close();
  }
}

/** 90 guests have a replication job, which is kept from running. The other 10 are on a storage that cannot replicate. */
const GUESTS = `set -e; systemctl stop pvescheduler || true
for id in $(seq 100 199); do
  disk=local:$id/vm-$id-disk-0.qcow2
  if [ $id -lt 190 ]; then
    disk=local-zfs:vm-$id-disk-0; zfs create -s -V 16M ${DATA}/vm-$id-disk-0
    printf 'local: %s-0\\n\\ttarget pve2\\n\\tsource pve1\\n\\n' $id >> /root/jobs
  fi
  printf 'name: vm%s\\nmemory: 32\\nonboot: 1\\nkvm: 0\\nscsi0: %s,size=16M\\n' $id $disk > /etc/pve/qemu-server/$id.conf
done
cat /root/jobs > /etc/pve/replication.cfg`;

const CPU_MICROSECONDS = `systemd-run --quiet --wait --pipe --collect --unit=bench env $(systemctl show -P Environment tailmox-config) sh -c \\
  'tailmox config apply --service && sed -n "s/^usage_usec //p" /sys/fs/cgroup/system.slice/bench.service/cpu.stat'`;

const WRITTEN =
  "find /etc /var/lib/tailmox /var/log/tailmox.log /run/tailmox/config* -xdev -type f -newer /root/before";
