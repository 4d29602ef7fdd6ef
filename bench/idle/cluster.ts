import { putTailmox } from "../../lab/machines/exec.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { pointSnapshot } from "../../src/storage-tools/zfs/names.ts";
import { TWO_HOMES } from "../../test/real/linux-guests.ts";
import { lateSchedule, SMALL_DISK, succeeds } from "../../test/scenarios/failovers.ts";
import { type Fixture, startFixture } from "../../test/scenarios/fixture.ts";
import { applyPolicy, startGuest } from "../../test/scenarios/guest-lans.ts";
import { DATA } from "../../test/scenarios/replicas.ts";
import { addThinGuests, growPools } from "./thin.ts";

export type Storage = "zfs" | "thin";

/** Two nodes at two sites, with the defaults of `setup` and one running VM on pve1. */
export async function startIdleCluster(name: string, storage: Storage): Promise<Fixture> {
  const isThin = storage === "thin";
  const hosts = TWO_HOMES.hosts.map((host) => ({ ...host, zfs: !isThin, lvm: isThin }));
  const lab = await startFixture(name, { ...TWO_HOMES, hosts });
  if (isThin) await growPools(lab);
  // Hosts that shared one executable would each be charged for only half of its pages.
  for (const host of lab.plan.hosts) await putTailmox(lab.plan, host);
  const server = `--login-server ${loginServer(lab.plan)}`;
  await succeeds(lab, "pve1", `up ${server} --password-file /root/passwords --create --site home`);
  await succeeds(lab, "pve2", `up ${server} --password-file /root/passwords --site parents`);
  if (!isThin)
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images,rootdir --sparse 1`);
  const disk = isThin ? "local-lvm:0.015625" : SMALL_DISK;
  const address = "--ipconfig0 ip=192.168.1.50/24,gw=192.168.1.1";
  await startGuest(lab, 100, { options: `--onboot 1 --scsi0 ${disk} --boot order=scsi0 ${address}` });
  // The VM has no operating system that a test failover could boot, and the lab has no mail server for a test alert.
  await succeeds(lab, "pve1", `setup ${server} --start-without-quorum all --skip test-failover alerts`);
  await succeeds(lab, "pve1", "monitor on");
  await applyPolicy(lab);
  // Its firmware would keep looking for a boot disk. pvestatd queries a paused VM like any other.
  await lab.sh("pve1", "qm suspend 100");
  return lab;
}

/**
 * Adds 99 stopped VMs with an address, a job, a replica and a restore point. The usual commands would take most of an hour
 * for that. The jobs are not due during the benchmark, because replication is no idle cost.
 */
export async function addGuests(lab: Fixture, storage: Storage): Promise<void> {
  const ids = Array.from({ length: 99 }, (_, index) => 101 + index);
  if (storage === "thin") await addThinGuests(lab, ids);
  else await lab.sh("pve1", zfsGuests(ids, lateSchedule()), 900_000);
  await succeeds(lab, "pve1", "config apply");
}

const zfsGuests = (
  ids: readonly number[],
  schedule: string,
) => `set -e; systemctl stop pvescheduler tailmox-config.timer; now=$(date +%s)
to_pve2='ssh -o UserKnownHostsFile=/etc/pve/nodes/pve2/ssh_known_hosts -o ControlMaster=auto -o ControlPersist=9 -S /run/bench pve2'
stamp=$(date +%Y%m%d-%H%M); mkdir -p /etc/pve/priv/tailmox-saved
{ cat /etc/pve/replication.cfg; echo; } >jobs
for id in ${ids.join(" ")}; do
  disk=vm-$id-disk-0; snapshot=${DATA}/$disk@__replicate_$id-0_$now'__'
  zfs create -s -V 8M ${DATA}/$disk; zfs snapshot $snapshot
  zfs send $snapshot | $to_pve2 zfs receive ${DATA}/$disk
  zfs snapshot ${DATA}/$disk@${pointSnapshot("$stamp")}
  tee /etc/pve/priv/tailmox-saved/$id-auto-$stamp.conf >/etc/pve/qemu-server/$id.conf <<END
ipconfig0: ip=192.168.1.$id/24,gw=192.168.1.1
kvm: 0
memory: 32
net0: virtio=BC:24:11:00:01:\${id#1},bridge=vmbr0
scsi0: local-zfs:$disk,size=8M
END
  printf 'local: %s-0\\n\\ttarget pve2\\n\\tschedule %s\\n\\tsource pve1\\n\\n' $id ${schedule} >>jobs
  state+=$(printf ',"%s":{"local/pve2":{"last_node":"pve1","last_sync":%s,"last_try":%s,"last_iteration":%s,%s}}' \\
    $id $now $now $now '"fail_count":0,"duration":1,"storeid_list":["local-zfs"]')
done
sed -i "s|}\\$|$state}|" /var/lib/pve-manager/pve-replication-state.json
cat jobs >/etc/pve/replication.cfg; systemctl start pvescheduler tailmox-config.timer`;
