import { syncUnit } from "../../src/pve/replication/thin-jobs.ts";
import { lateSchedule, makeBootable, succeeds } from "./failovers.ts";
import { type Fixture, STARTABLE } from "./fixture.ts";

/** The random data that both disks have together at first. */
export const DATA_BYTES = 16 * 2 ** 20;

/** A script that runs a guest's first job now. The unit is the guest's lock, without which a scheduled run could collide with it. */
export function thinSyncScript(guest: number): string {
  const unit = syncUnit(String(guest));
  return `while systemctl -q is-active ${unit}; do sleep 1; done
systemd-run --quiet --collect --pipe --unit ${unit} --setenv HOME=/root tailmox copy --now ${guest}-thin0`;
}

/** A running VM with two disks on real LVM-thin, which the test writes to. No scheduled sync runs, so the checksums of every version are known. */
export class ThinVm {
  readonly disks: readonly string[];

  constructor(
    private readonly lab: Fixture,
    readonly id: number,
  ) {
    this.disks = [0, 1].map((number) => `vm-${id}-disk-${number}`);
  }

  async create(host: string): Promise<void> {
    const disks = "--scsi0 local-lvm:0.015625 --scsi1 local-lvm:0.015625";
    await this.sh(host, `qm create ${this.id} ${STARTABLE} --onboot 1 ${disks}`);
    await makeBootable(this.lab, host, `/dev/pve/${this.disks[0]}`);
    await this.write(host, 1, DATA_BYTES / 2 ** 21);
    await this.sh(host, `qm start ${this.id}`);
  }

  /** Writes random data to both disks, and returns their checksums. The offset and the length are in MiB. */
  async write(host: string, offset: number, length: number): Promise<string[]> {
    const where = `bs=1M seek=${offset} count=${length} iflag=fullblock oflag=direct conv=fsync`;
    await this.sh(
      host,
      this.disks.map((name) => `dd if=/dev/urandom of=/dev/pve/${name} ${where}`).join("; "),
    );
    return this.checksums(host);
  }

  /** Waits for the initial sync. */
  async replicate(host: string, target: string): Promise<void> {
    await succeeds(this.lab, host, `${this.command(target)} --rate 100mbit --schedule ${lateSchedule()}`);
    await this.sh(host, "while systemctl is-active -q tailmox-copy; do sleep 2; done");
  }

  /** Has the scheduler run the job now, and waits for the end of that run. */
  async sync(host: string, target: string): Promise<void> {
    const runs = `jq '.targets[].runs // 0' /var/lib/tailmox/replication/${this.id}.json`;
    const before = Number(await this.sh(host, runs));
    await succeeds(this.lab, host, this.command(target));
    await this.sh(host, `until [ $(${runs}) -gt ${before} ]; do sleep 2; done`);
  }

  async checksums(host: string, volumes = this.disks): Promise<string[]> {
    const read = (name: string) => `dd if=/dev/pve/${name} bs=1M iflag=direct status=none | md5sum`;
    return (await this.sh(host, `set -o pipefail; ${volumes.map(read).join("; ")}`)).trim().split("\n");
  }

  /** Those volumes are inactive, so it reads snapshots of them. */
  async checksumsOf(kind: "replica" | "saved data", host: string): Promise<string[]> {
    const pattern = new RegExp(kind === "replica" ? `^tmx_vm-${this.id}-.*_sync-` : `kept-${this.id}-`);
    const probe = `probe${this.id}`;
    const found = [];
    for (const name of (await this.sh(host, "lvs --noheadings -o name")).split(/\s+/)) {
      if (!pattern.test(name)) continue;
      await this.sh(host, `lvcreate -s -kn -n ${probe} pve/${name}`);
      found.push(...(await this.checksums(host, [probe])));
      await this.sh(host, `lvremove -y pve/${probe}`);
    }
    return found;
  }

  /** The hosts report the kernel of the lab's machine. */
  private command(target: string): string {
    return `replicate ${this.id} ${target} --accept-risk thin-kernel`;
  }

  private sh(host: string, script: string): Promise<string> {
    return this.lab.sh(host, `set -e; ${script}`, 900_000);
  }
}
