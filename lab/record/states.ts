import { hostOf } from "../commands/lab-option.ts";
import { crashHost } from "../machines/power.ts";
import { get } from "./questions.ts";
import type { Recorder } from "./recorder.ts";
import { REFUSED } from "./refused.ts";

/** Something that a host can be in, and the steps that lead there from the state before it. */
export interface State {
  readonly name: string;
  readonly record: (lab: Recorder) => Promise<void>;
}

/**
 * In this order, since each goes on from the one before. pve1, pve2 and pve3 begin as Proxmox's installer leaves them;
 * pve3 has the guests, witness is a small Debian machine.
 */
export const STATES: readonly State[] = [
  { name: "standalone", record: (lab) => lab.look("pve1") },
  { name: "standalone-guests", record: makeGuests },
  { name: "backed-up", record: backUp },
  { name: "one-member", record: createCluster },
  { name: "joining", record: join },
  { name: "three-members", record: (lab) => lab.look("pve1") },
  { name: "refused", record: refuse },
  { name: "in-use", record: use },
  { name: "disarmed", record: disarm },
  { name: "locked", record: lock },
  { name: "not-mounted", record: stopFileSystem },
  { name: "removed", record: removeMember },
  { name: "no-quorum", record: loseQuorum },
  { name: "third-vote", record: addVote },
];

/** As in a tailnet: what tells members by their addresses has to see such ones. */
const ADDRESS = { pve1: "100.64.0.1", pve2: "100.64.0.2", pve3: "100.64.0.3" } as const;
const WITNESS = "192.168.1.14";
const ZFS = "\\nzfspool: local-zfs\\n\\tpool rpool/data\\n\\tcontent images,rootdir\\n";
/** Disks, too: the installer lets them in elsewhere. */
const LOCAL_FOR_ALL =
  "printf 'dir: local\\n\\tpath /var/lib/vz\\n\\tcontent backup,images,iso,rootdir,snippets,vztmpl\\n' > /etc/pve/storage.cfg";
const IMAGE = "/var/lib/vz/template/cache/empty.tar.gz";

async function makeGuests(lab: Recorder): Promise<void> {
  const say = (words: string, variant?: string) =>
    lab.say("pve3", words, variant === undefined ? {} : { variant });
  await lab.sh("pve3", "ip link show vmbr0 || ip link add vmbr0 up type bridge");
  await lab.sh("pve3", LOCAL_FOR_ALL);
  await say(
    "qm create 100 --name web --description first-VM --memory 64 --ostype l26 --agent 1 --net0 virtio,bridge=vmbr0",
  );
  await say("qm create 100 --name again");
  await say("qm set 100 --scsi0 local:1,format=qcow2 --boot order=scsi0");
  await say("qm start 100", "no-kvm");
  await lab.sh("pve3", "qm set 100 --kvm 0");
  await say("qm snapshot 100 clean --description as-it-was");
  await say("qm snapshot 100 clean --description twice");
  await say("qm start 100");
  await say("qm start 100", "already-running");
  await say("qm guest exec 100 --timeout 3 -- true");
  await say("qm create 103 --name template --memory 64 --scsi0 local:1,format=qcow2");
  await say("qm template 103");
  await say("qm clone 103 104 --name linked --description copy");
  await say("qm destroy 103 --purge 1");
  await say("qm destroy 104 --purge 1");
  await lab.sh("pve3", `mkdir -p /tmp/empty/etc $(dirname ${IMAGE}) && tar -czf ${IMAGE} -C /tmp/empty .`);
  await say(`pct create 101 ${IMAGE} --rootfs local:0 --hostname dns --ostype unmanaged --unprivileged 0`);
  await lab.say("pve3", tasksOf("qmclone"));
  await lab.look("pve3", [100, 103]);
}

const tasksOf = (type: string) =>
  get("/nodes/pve3/tasks", "--source", "all", "--typefilter", type, "--limit", "50");

/** Of a VM that runs, a container and a template. */
async function backUp(lab: Recorder): Promise<void> {
  for (const guest of [100, 101, 103]) {
    await lab.say("pve3", `vzdump ${guest} --storage local --compress zstd`);
  }
  await lab.say("pve3", tasksOf("vzdump"));
  await lab.look("pve3");
}

async function createCluster(lab: Recorder): Promise<void> {
  for (const host of ["pve1", "pve2", "pve3"] as const) await moveName(lab, host);
  await lab.say("pve1", `pvecm create tailmox --link0 address=${ADDRESS.pve1} --nodeid 10`);
  // pmxcfs joins its group some seconds after the quorum.
  await lab.until("pve1", "corosync-quorumtool -s && corosync-cpgtool | grep pve_dcdb", 60);
  await lab.look("pve1");
}

/** Node names lead to addresses of the cluster, which pmxcfs publishes from its next start on. */
async function moveName(lab: Recorder, host: keyof typeof ADDRESS): Promise<void> {
  const names = Object.entries(ADDRESS).map(([name, address]) => `${address} ${name}`);
  await lab.sh(
    host,
    `ip address add ${ADDRESS[host]}/10 dev lan0 && sed -i 's/ ${host}$//' /etc/hosts &&
      printf '%s\\n' ${names.map((line) => `'${line}'`).join(" ")} >> /etc/hosts && systemctl restart pve-cluster`,
  );
  await lab.until(host, "pvesh get /version", 60);
}

async function join(lab: Recorder): Promise<void> {
  const add = (host: keyof typeof ADDRESS, more: string) =>
    lab.say(host, `pvecm add ${ADDRESS.pve1} --link0 address=${ADDRESS[host]} ${more} --use_ssh 1`);
  for (const host of ["pve2", "pve3"]) await exchangeKeys(lab, host);
  await add("pve3", "--nodeid 30");
  // A join replaces all of /etc/pve: whoever forces it has to bring his guests along.
  await lab.sh("pve3", "cp -r /etc/pve/nodes/pve3 /root/before");
  await add("pve3", "--nodeid 30 --force 1");
  await lab.until("pve3", "cp -r /root/before/qemu-server /root/before/lxc /etc/pve/nodes/pve3", 90);
  await add("pve2", "--nodeid 20");
  await lab.until("pve1", `[ "$(grep -c '"online": 1' /etc/pve/.members)" = 3 ]`, 90);
  // Until pvestatd of each has told the others about its guests.
  await lab.until("pve1", "pvesh get /cluster/resources --type vm --output-format json | grep -q web", 60);
}

/** Before `pvecm add` by ssh, as tailmox does it. */
async function exchangeKeys(lab: Recorder, host: string): Promise<void> {
  const key = (await lab.sh(host, "cat /root/.ssh/id_rsa.pub")).trim();
  await lab.sh("pve1", `echo '${key}' >> /root/.ssh/authorized_keys`);
  await lab.sh(host, `ssh-keyscan ${ADDRESS.pve1} >> /root/.ssh/known_hosts 2>/dev/null`);
}

async function refuse(lab: Recorder): Promise<void> {
  for (const argv of REFUSED) await lab.say("pve3", argv);
}

async function use(lab: Recorder): Promise<void> {
  const say = (words: string) => lab.say("pve1", words);
  await lab.sh("pve1", `mkdir -p /srv/backup && ${LOCAL_FOR_ALL}`);
  await say("pvesm add dir backup --path /srv/backup --content backup,iso --nodes pve1,pve2");
  await say("pvesh set /cluster/options --migration type=insecure,network=100.64.0.0/10");
  await say(
    "pvesh create /cluster/backup --id nightly --schedule 21:00 --all 1 --storage local --mode snapshot",
  );
  await say(
    "pvesh create /cluster/backup --id web-only --schedule 03:00 --vmid 100 --storage local --node pve3",
  );
  await say("pveum group add admins --comment all");
  await say("pveum user add anna@pve --firstname Anna --email anna@example.org --groups admins");
  await say("pveum user token add anna@pve monitor --privsep 1");
  await say("pveum pool add parents --comment theirs");
  await say("pveum acl modify / --groups admins --roles PVEAdmin");
  await say("pvesh create /cluster/firewall/aliases --name lan --cidr 192.168.1.0/24 --comment home");
  await say("pvesh create /cluster/firewall/ipset --name management");
  await say("pvesh create /cluster/firewall/ipset/management --cidr 100.64.0.0/10 --comment tailnet");
  await say("pvesh create /cluster/firewall/rules --type in --action ACCEPT --macro SSH --enable 1");
  await say("pvesh set /cluster/firewall/options --enable 0 --policy_in DROP");
  await say("qm create 105 --name mail --memory 64");
  await say("qm create 106 --name kept --memory 16");
  // Of a disk that is there on paper alone, since a lab has no ZFS.
  await lab.sh("pve1", `printf '${ZFS}' >> /etc/pve/storage.cfg`);
  await lab.sh("pve1", "echo 'scsi1: local-zfs:vm-105-disk-0,size=1G' >> /etc/pve/qemu-server/105.conf");
  await say("pvesr create-local-job 105-0 pve2 --schedule */15 --comment to-the-parents");
  await say("qm set 105 --scsi0 local:1,format=qcow2");
  await say("pvesr run --id 105-0 --verbose");
  await say("ha-manager add vm:106 --state stopped --comment important");
  // The one is for Proxmox VE 9, the other for 8: each says on the other release why not.
  await say("ha-manager rules add node-affinity home --resources vm:106 --nodes pve1:2,pve3:1");
  await say("ha-manager groupadd home --nodes pve1:2,pve3:1");
  await lab.until("pve1", "ha-manager status | grep -q '^service vm:106 (pve., stopped)'", 180);
  await lab.look("pve1", [105]);
}

async function disarm(lab: Recorder): Promise<void> {
  const status = "ha-manager status";
  await lab.say("pve1", "ha-manager crm-command disarm-ha freeze");
  await lab.say("pve1", status, { variant: "at-once" });
  // Proxmox VE 8 cannot, and stays as it is.
  await lab.until(
    "pve1",
    "ha-manager status | grep -q '^fencing disarmed' || pveversion | grep -q manager/8",
    120,
  );
  await lab.say("pve1", status);
  await lab.say("pve1", "ha-manager crm-command arm-ha");
  await lab.until("pve1", "! ha-manager status | grep -q '^fencing disarmed'", 120);
  await lab.say("pve1", status, { variant: "armed-again" });
}

async function lock(lab: Recorder): Promise<void> {
  await lab.sh("pve2", "mkdir /etc/pve/priv/lock/file-storage_cfg");
  await lab.say("pve1", "pvesm set backup --content backup");
  await lab.sh("pve2", "rmdir /etc/pve/priv/lock/file-storage_cfg");
  await lab.say("pve1", "qm set 105 --lock backup");
  await lab.say("pve1", "qm start 105");
  await lab.say("pve1", "qm snapshot 105 clean --description x");
  await lab.say("pve1", "qm destroy 105 --purge 1");
  await lab.say("pve1", get("/nodes/pve1/qemu/105/config"));
  await lab.say("pve1", "qm unlock 105");
}

async function stopFileSystem(lab: Recorder): Promise<void> {
  await lab.sh("pve2", "systemctl stop pve-cluster");
  await lab.look("pve2");
  await lab.say("pve2", "pvecm updatecerts --force");
  await lab.say("pve2", "qm start 100");
  await lab.sh("pve2", "systemctl start pve-cluster");
  await lab.until("pve2", "[ -e /etc/pve/corosync.conf ] && pvesh get /version", 60);
}

async function removeMember(lab: Recorder): Promise<void> {
  await crashHost(lab.plan, hostOf(lab.plan, "pve3"));
  await lab.until("pve1", "corosync-quorumtool -s | grep -q '^Total votes: *2'", 60);
  await lab.say("pve1", "pvecm status", { variant: "one-away" });
  await lab.say("pve1", "pvecm delnode pve3");
  await lab.look("pve1");
}

async function loseQuorum(lab: Recorder): Promise<void> {
  await lab.sh("pve1", "systemctl stop corosync");
  await lab.until("pve2", "corosync-quorumtool -s | grep -q '^Quorate: *No'", 60);
  // A corosync that stops says goodbye: its link counts as down only some seconds later.
  await lab.until("pve2", "corosync-cmapctl -m stats | grep -q 'node10.link0.connected .* = 0'", 60);
  await lab.say("pve1", "pvecm status", { variant: "corosync-down" });
  await lab.look("pve2");
  await lab.say("pve2", "mkdir /etc/pve/priv/lock/file-storage_cfg");
  await lab.say("pve2", "pvecm delnode pve1");
  await lab.say("pve2", "pvesh set /cluster/options --delete migration");
  await lab.say("pve2", "qm create 107 --name late");
  await lab.say("pve2", "ha-manager crm-command disarm-ha freeze");
  await lab.sh("pve1", "systemctl start corosync");
  // pmxcfs finds its group again some seconds after the quorum.
  await lab.until("pve1", "corosync-quorumtool -s && touch /etc/pve/try && rm /etc/pve/try", 90);
}

/** For two members, as Proxmox wants it. */
async function addVote(lab: Recorder): Promise<void> {
  await lab.sh(
    "witness",
    "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y corosync-qnetd",
  );
  const key = (await lab.sh("pve1", "cat /root/.ssh/id_rsa.pub")).trim();
  await lab.sh("witness", `install -d -m 700 /root/.ssh && echo '${key}' >> /root/.ssh/authorized_keys`);
  await lab.sh("pve1", `ssh-keyscan ${WITNESS} >> /root/.ssh/known_hosts 2>/dev/null`);
  await lab.say("pve1", `pvecm qdevice setup ${WITNESS}`, { seconds: 180 });
  await lab.until("pve1", "corosync-quorumtool -siH | grep -q 'A,V,NMW'", 60);
  await lab.look("pve1");
  await lab.say("pve1", "pvecm qdevice remove", { seconds: 180 });
  await lab.until("pve1", "! corosync-cmapctl quorum.device. | grep -q model", 60);
  // corosync keeps a device without a vote until it is restarted.
  await lab.say("pve1", "corosync-quorumtool -siH", { variant: "removed" });
}
