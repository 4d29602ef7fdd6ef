import { expect } from "bun:test";
import { hostLines } from "../../lab/machines/lines.ts";
import { poll } from "../../src/host/run.ts";
import {
  decodeFailover,
  FAILOVERS_FILE,
  type StoredFailover,
} from "../../src/state/records/failover-format.ts";
import { isOpen } from "../../src/state/records/failovers.ts";
import { storedFailovers } from "../sim/stored-failovers.ts";
import { type Fixture, STARTABLE } from "./fixture.ts";
import { DATA } from "./replicas.ts";

/** A VM on pve1 that starts at boot, with a disk of 16 MiB, and with replicas that no schedule updates during a test. */
export async function replicatedVm(
  { sh }: Fixture,
  id: number,
  more = "",
  targets = ["pve2"],
): Promise<void> {
  await sh("pve1", `qm create ${id} ${STARTABLE} --onboot 1 --scsi0 ${SMALL_DISK} ${more}`);
  for (const [number, target] of targets.entries()) await sh("pve1", newJob(`${id}-${number}`, target));
}

export const SMALL_DISK = "local-zfs:0.015625";

/** A time of day that no test lives to see. */
export function lateSchedule(): string {
  return `${(new Date().getUTCHours() + 12) % 24}:07`;
}

/** A boot sector: writes itself to the next sector, waits for the ACPI power button, and switches the VM off. */
const BOOT = Buffer.alloc(512);
BOOT.write(
  "b80103b90200b600bb007ccd13" + "fbba0206b80001ef" + "f4ba0006edf6c40174f6" + "ba0406b80020ef",
  "hex",
);
BOOT.write("55aa", 510, "hex");

/** Makes every VM of a host boot that sector: to QEMU each volume is the lab's scratch disk. */
export async function makeBootable(
  { sh }: Fixture,
  host: string,
  device = `/dev/zvol/${DATA}/vm-100-disk-0`,
): Promise<void> {
  await sh(host, `base64 -d <<< ${BOOT.toString("base64")} | dd of=${device} conv=fsync`);
}

/** An empty VM does not hear its power button: this ends it 3 s after the next `qm shutdown`. */
export async function obeyShutdown({ sh }: Fixture, host: string, id: number): Promise<void> {
  const asked = `until pgrep -f 'q[m] shutdown ${id}'; do sleep 0.2; done`;
  await sh(host, `systemd-run --collect sh -c "${asked}; sleep 3; pkill -F /run/qemu-server/${id}.pid"`);
}

/** A script that fills a folder with the least that a container needs: an init that can be ended, and `true`. */
export function containerRoot(folder: string): string {
  return `set -e; mkdir -p ${folder}; cd ${folder}; mkdir -p sbin etc dev proc sys
  cp --parents -L /bin/bash /bin/sleep /bin/true $(ldd /bin/bash /bin/sleep | grep -o '/[^ ]*lib[^ ]*' | sort -u) .
  printf '#!/bin/bash\\ntrap exit PWR RTMIN+3\\nwhile :; do /bin/sleep 1; done\\n' >sbin/init; chmod +x sbin/init`;
}

/** A script that makes a job, and runs it. The scheduler may run it, too: a new job is due at once. */
export function newJob(id: string, target: string): string {
  return `pvesr create-local-job ${id} ${target} --schedule ${lateSchedule()} && pvesr run --id ${id}`;
}

/** tailmox with these words and --yes, which has to succeed; gives what it said. */
export async function succeeds(lab: Fixture, host: string, words: string): Promise<string> {
  const { exitCode, text } = await lab.tailmox(host, ...words.split(" "), "--yes");
  if (exitCode !== 0) throw new Error(`tailmox ${words}: ${text}`);
  return text.replace(/ +/g, " ");
}

export async function failoversOn({ sh }: Fixture, host: string): Promise<StoredFailover[]> {
  const script = `test -e /etc/pve/.vmlist && { cat ${FAILOVERS_FILE} 2>/dev/null || true; }`;
  return storedFailovers(await sh(host, script));
}

/**
 * Waits until the service on `host` has saved everything and is gone, and returns what is kept. Many guests take longer
 * than one, so the time limit starts again whenever fewer are left than ever before.
 */
export async function untilSaved(lab: Fixture, host = "pve2"): Promise<StoredFailover[]> {
  let fewest = Number.POSITIVE_INFINITY;
  for (;;) {
    const progress = await poll(600_000, 1_000, async () => {
      const isWorking = await lab.holds(host, "test -e /etc/systemd/system/tailmox-takeover.service");
      // /etc/pve is missing for a moment whenever pve-cluster restarts.
      const records = await failoversOn(lab, host).catch(() => undefined);
      if (!records) return undefined;
      const left = records.map(decodeFailover).filter(isOpen).length + Number(isWorking);
      return left < fewest ? { left, records } : undefined;
    });
    if (!progress) break;
    if (progress.left === 0) return progress.records;
    fewest = progress.left;
  }
  throw new Error(await lab.sh(host, `cat ${FAILOVERS_FILE}; journalctl -u tailmox-takeover -n 40`));
}

/** Numbers of the VMs that have a process on a host, whatever /etc/pve says. */
export async function runningOn({ sh }: Fixture, host: string): Promise<number[]> {
  const script = `cd /run/qemu-server 2>/dev/null && for file in *.pid; do
    pgrep -F "$file" >/dev/null 2>&1 && echo "\${file%.pid}"; done; true`;
  return (await sh(host, script)).split("\n").filter(Boolean).map(Number);
}

export async function deleteKept(lab: Fixture, host = "pve2"): Promise<void> {
  for (const { guest } of await failoversOn(lab, host))
    await succeeds(lab, host, `failover --unreplicated ${guest} --delete`);
}

/** Words after it: the pid file of a VM, its volume, the first sector. Prints each sector once it is on the disk. */
const WRITE = `pid=$(cat "$1")
coproc zfs-exec sh -c 'while read -r sector; do
  printf "%-511s\\n" "record-$sector" | dd of="$0" bs=512 seek="$sector" conv=fsync 2>/dev/null || exit
  echo "$sector"
done' "/dev/zvol/${DATA}/$2"
# One at a time: on a busy machine a queue of them would still be written when the VM has ended.
for sector in $(seq "$3" $(($3 + 1999))); do
  kill -0 "$pid" && echo "$sector" >&"\${COPROC[1]}" && read -r written <&"\${COPROC[0]}" || exit
  echo "$written"
  sleep 1
done`;

/** Plays programs in guests, which cannot reach the lab's pools: each writes a record a second while its VM runs. */
export class Writers {
  /** What each host has acknowledged, by volume. */
  private readonly all: { host: string; volume: string; sectors: string[] }[] = [];

  constructor(private readonly lab: Fixture) {}

  async start(host: string, ...volumes: string[]): Promise<void> {
    for (const volume of volumes) {
      const sectors: string[] = [];
      const first = 2000 * this.all.filter((one) => one.volume === volume).length;
      const pidFile = `/run/qemu-server/${volume.split("-")[1]}.pid`;
      const argv = ["bash", "-c", WRITE, "writer", pidFile, volume, String(first)];
      const note = (line: string) => /^\d+$/.test(line) && sectors.push(line);
      hostLines(this.lab.plan, this.lab.host(host), argv, note, { timeoutMs: 2_000_000 }).catch(
        console.error,
      );
      this.all.push({ host, volume, sectors });
      expect(await poll(60_000, 100, async () => sectors[0])).toBeDefined();
    }
  }

  /** All that was acknowledged is in the guest on `home`; what `lost` acknowledged may be in what is kept instead. */
  async expectAll(home: string, lost?: string, only?: string): Promise<void> {
    for (const volume of only ? [only] : new Set(this.all.map((one) => one.volume))) {
      const writers = this.all.filter((one) => one.volume === volume);
      const acknowledged = writers.map(({ sectors }) => [...sectors]);
      const [live, kept] = [await this.read(home, volume), await this.read(home, `kept-*-${volume}`)];
      const missing = writers.flatMap(({ host }, place) =>
        (acknowledged[place] ?? []).filter((one) => !live.has(one) && !(host === lost && kept.has(one))),
      );
      expect({ volume, missing }).toEqual({ volume, missing: [] });
    }
  }

  /** Drops from the books what only the kept volumes have, before those are deleted. */
  async forgetKept(home: string): Promise<void> {
    for (const writer of this.all) {
      const live = await this.read(home, writer.volume);
      writer.sectors.splice(0, Infinity, ...writer.sectors.filter((one) => live.has(one)));
    }
  }

  private async read(host: string, volumes: string): Promise<Set<string>> {
    const script = `zfs-exec sh -c 'cat /dev/zvol/${DATA}/${volumes} 2>/dev/null' | grep -ao 'record-[0-9]*' || true`;
    return new Set((await this.lab.sh(host, script)).match(/\d+/g));
  }
}
