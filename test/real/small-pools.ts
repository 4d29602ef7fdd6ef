import { join } from "node:path";
import { putFile } from "../../lab/machines/exec.ts";
import { labDir } from "../../lab/paths.ts";
import lvm from "../../lab/scenarios/lvm.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { buildVariant } from "../../scripts/build.ts";
import { PROGRAM } from "../../src/host/programs.ts";
import { TESTS_STATE } from "../../src/state/records/scheduled-tests.ts";
import { lateSchedule, makeBootable } from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { BOTH } from "../scenarios/replicas.ts";
import { WEBHOOK_SERVER } from "../scenarios/webhook-server.ts";

/* Two nodes whose real thin pools are 70 % full with one VM, and on which days pass in about a minute. */

export const CHUNK_BYTES = 65_536;
const POOL_MIB = 128;
export const POOL_BYTES = POOL_MIB * 2 ** 20;
const DATA_CHUNKS = Math.round((0.7 * POOL_BYTES) / CHUNK_BYTES);
/** The disk begins with the boot sector and a small file system, which `overwrite` spares. */
const QUIET_CHUNKS = 64;
const SHIFT_FILE = "/etc/lab-shifted-days";
const STATE = "/var/lib/tailmox/replication/100.json";
/** LVM is so slow in the lab that a command can outlast the fixture's time limit. */
const LONGEST_MS = 900_000;

/** Takes a device, a number of chunks and their range. It writes random data to that many different ones. */
const WRITE = `use Fcntl; use IO::Handle; use List::Util "shuffle";
my ($device, $count, $first, $end) = @ARGV;
open(my $random, "<", "/dev/urandom") or die $!;
sysopen(my $disk, $device, O_WRONLY) or die "$device: $!";
for my $chunk (sort { $a <=> $b } (shuffle $first .. $end - 1)[0 .. $count - 1]) {
  read($random, my $data, ${CHUNK_BYTES});
  sysseek($disk, $chunk * ${CHUNK_BYTES}, 0) and syswrite($disk, $data) == ${CHUNK_BYTES} or die $!;
}
$disk->sync or die $!;`;

/** Appends the used and the total chunks, as the kernel counts them. */
const SAMPLE = `while sleep 4; do dmsetup status pve-data-tpool | cut -d" " -f6 >>/root/fill; done`;

export class SmallPools {
  constructor(readonly lab: Fixture) {}

  static async start(name: string): Promise<SmallPools> {
    return new SmallPools(await startFixture(name, { sites: lvm.sites, hosts: lvm.hosts }));
  }

  async join(): Promise<void> {
    const server = `--login-server ${loginServer(this.lab.plan)} --password-file /root/passwords`;
    await this.tailmox("pve1", `up --create ${server}`);
    await this.tailmox("pve2", `up ${server}`);
    await this.install();
    for (const host of BOTH)
      await this.sh(
        host,
        `lvremove -y pve/data
        lvcreate --type thin-pool -L ${POOL_MIB}M --chunksize 64K --poolmetadatasize 16M -n data pve`,
      );
  }

  async install(): Promise<void> {
    const { plan, host } = this.lab;
    const program = await buildVariant(join(import.meta.dir, "shifted-main.ts"), labDir(plan.name));
    for (const name of BOTH) {
      await this.sh(name, `test -e ${SHIFT_FILE} || echo 0 >${SHIFT_FILE}`);
      await putFile(plan, host(name), program, PROGRAM, 0o755);
      await this.sh(name, "systemctl try-restart tailmox-thin 2>/dev/null || true; sync");
    }
  }

  /** Replicates VM 100 with the restore points that `setup` chooses. LVM's own times are true, so the days begin in the past. */
  async protect(daysAgo: number): Promise<void> {
    await this.shift(-daysAgo);
    await this.sh("pve1", `qm create 100 ${STARTABLE} --onboot 1 --scsi0 local-lvm:${120 / 1024}`);
    await this.write("pve1", QUIET_CHUNKS, 0, QUIET_CHUNKS);
    await this.overwrite("pve1", (DATA_CHUNKS - QUIET_CHUNKS) / DATA_CHUNKS);
    await this.sh(
      "pve1",
      `mkfs.ext4 -qF -O ^has_journal -E nodiscard ${await this.diskOn("pve1")} ${QUIET_CHUNKS * 64}k`,
    );
    await this.addFile("pve1", "old.txt", new Date("2020-01-01"));
    await makeBootable(this.lab, "pve1", await this.diskOn("pve1"));
    await this.sh("pve1", "qm start 100");
    // The hosts report the kernel of the lab's machine.
    await this.tailmox(
      "pve1",
      `replicate 100 pve2 --rate 100mbit --schedule ${lateSchedule()} --accept-risk thin-kernel`,
    );
    await this.until("pve1", "! systemctl is-active -q tailmox-copy");
    await this.tailmox("pve1", "config set restore-points keep-daily=7,keep-weekly=4");
    await this.sh("pve1", `${WEBHOOK_SERVER}; touch /root/told; echo http://127.0.0.1:9000/ >/root/webhooks`);
    await this.tailmox("pve1", "monitor on --webhook-file /root/webhooks");
    for (const host of BOTH) await this.sample(host);
  }

  sh(host: string, script: string): Promise<string> {
    return this.lab.sh(host, `set -e; ${script}`, LONGEST_MS);
  }

  async until(host: string, condition: string): Promise<void> {
    await this.sh(host, `until ${condition}; do sleep 1; done`);
  }

  async tailmox(host: string, words: string): Promise<string> {
    const output = await this.sh(host, `tailmox ${words} --yes 2>&1`);
    console.log(output);
    return output;
  }

  /** The findings of the whole cluster. */
  async findings(host: string): Promise<{ id: string; what: string; fix: string }[]> {
    return JSON.parse(await this.sh(host, "tailmox doctor --json || true")).result.findings;
  }

  /** The guest rewrites this share of its data. */
  overwrite(host: string, share: number): Promise<void> {
    return this.write(host, Math.round(share * DATA_CHUNKS), QUIET_CHUNKS, DATA_CHUNKS);
  }

  private async write(host: string, chunks: number, first: number, end: number): Promise<void> {
    await this.sh(host, `perl -e '${WRITE}' ${await this.diskOn(host)} ${chunks} ${first} ${end}`);
  }

  /** Changes one chunk of the guest's disk beneath the pool, as a failing SSD does, so that no snapshot notices. */
  async damage(host: string, chunk: number): Promise<void> {
    const id = (await this.sh(host, `lvs --noheadings -o thin_id ${await this.diskOn(host)}`)).trim();
    const dump = await this.sh(
      host,
      `dmsetup message pve-data-tpool 0 reserve_metadata_snap
      thin_dump -m --dev-id ${id} /dev/mapper/pve-data_tmeta
      dmsetup message pve-data-tpool 0 release_metadata_snap`,
    );
    const ranges = dump.matchAll(/origin_\w+="(\d+)" data_\w+="(\d+)"(?: length="(\d+)")?/g);
    for (const [, first, place, length = 1] of ranges) {
      const offset = chunk - Number(first);
      if (offset < 0 || offset >= Number(length)) continue;
      const where = `bs=${CHUNK_BYTES} seek=${Number(place) + offset} count=1`;
      await this.sh(host, `zfs-exec dd if=/dev/urandom of=/dev/mapper/pve-data_tdata ${where} conv=fsync`);
      return;
    }
    throw new Error(`chunk ${chunk} is not mapped`);
  }

  /** Runs the timer's service on this node until the scheduled test has a result. */
  async untilTested(host: string): Promise<void> {
    await this.until(host, `systemctl start tailmox-config; sleep 10; grep -q outcome ${TESTS_STATE.path}`);
  }

  /** The guest creates a file, which contains its own name. */
  async addFile(host: string, name: string, time: Date): Promise<void> {
    const commands = `write /root/file ${name}\nsif ${name} ctime @${Math.floor(time.getTime() / 1000)}`;
    await this.sh(
      host,
      `echo ${name} >/root/file; debugfs -w -f - ${await this.diskOn(host)} <<<'${commands}'`,
    );
  }

  async diskOn(host: string): Promise<string> {
    const name = await this.sh(host, "grep -oP '^scsi0: local-lvm:\\K[^,]+' /etc/pve/qemu-server/100.conf");
    return `/dev/pve/${name.trim()}`;
  }

  async digestOfDisk(host: string): Promise<string> {
    return this.sh(host, `dd if=${await this.diskOn(host)} bs=1M iflag=direct status=none | md5sum`);
  }

  /** Of each volume whose name matches, in the order of their names. */
  async digests(host: string, pattern: RegExp): Promise<string[]> {
    const digests = [];
    for (const name of await this.volumes(host, pattern))
      digests.push(
        await this.sh(
          host,
          `lvcreate -qq -s -kn -n probe pve/${name}; dd if=/dev/pve/probe bs=1M status=none | md5sum; lvremove -qqy pve/probe`,
        ),
      );
    return digests;
  }

  async volumes(host: string, pattern: RegExp): Promise<string[]> {
    return (await this.sh(host, "lvs --noheadings -o name"))
      .split(/\s+/)
      .filter((name) => pattern.test(name));
  }

  async shift(days: number): Promise<void> {
    const script = `echo ${days} >${SHIFT_FILE}.new; sync ${SHIFT_FILE}.new; mv ${SHIFT_FILE}.new ${SHIFT_FILE}`;
    await Promise.all(BOTH.map((host) => this.sh(host, script)));
  }

  /** Moves the date on, and starts the timer's service at once. The schedulers do the rest. Returns the sync's error, or "". */
  async nextDay(home = "pve1"): Promise<string> {
    const ofJob = async (field: string) =>
      (await this.sh(home, `jq -r '.targets[].${field}' ${STATE}`)).trim();
    const runs = await ofJob("runs");
    await this.shift(Number(await this.sh(home, `cat ${SHIFT_FILE}`)) + 1);
    await this.sh(home, "systemctl start tailmox-config");
    await this.until(home, "! systemctl is-active -q tailmox-restore-points");
    await this.until(home, `[ $(jq '.targets[].runs' ${STATE}) -gt ${runs} ]`);
    return ofJob("error");
  }

  /** Begins to record the pool's fill anew. */
  async sample(host: string): Promise<void> {
    await this.sh(
      host,
      `: >/root/fill; systemctl is-active -q fill || systemd-run -q -u fill sh -c '${SAMPLE}'`,
    );
  }

  /** The pool's used share now, and the highest that has been seen. */
  async fill(host: string): Promise<{ now: number; peak: number }> {
    const text = await this.sh(
      host,
      `dmsetup status pve-data-tpool | cut -d" " -f6 >>/root/fill; cat /root/fill`,
    );
    const shares = [...text.matchAll(/(\d+)\/(\d+)/g)].map(([, used, all]) => Number(used) / Number(all));
    return { now: shares.at(-1) ?? Number.NaN, peak: Math.max(...shares) };
  }
}
