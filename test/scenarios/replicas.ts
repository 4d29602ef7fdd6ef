import { expect } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { poll } from "../../src/host/run.ts";
import { type InitialSync, parseQueue, QUEUE_FILE } from "../../src/state/records/initial-syncs.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { checksumOf, fillVolume } from "./volumes.ts";

export const BOTH = ["pve1", "pve2"];
export const DATA = "rpool/data";

/** A cluster of two hosts with real pools, as the storage local-zfs. */
export async function twoSites(name: string, second: "pve8" | "pve9" = "pve8"): Promise<Fixture> {
  const fixture = await startFixture(name, {
    sites: [{ name: "a" }, { name: "b" }],
    hosts: [
      { name: "pve1", site: "a", release: "pve9", tailscale: true, zfs: true },
      { name: "pve2", site: "b", release: second, tailscale: true, zfs: true },
    ],
  });
  await fixture.sh("pve1", "tailmox up --yes --password-file /root/passwords --create");
  await fixture.sh("pve2", "tailmox up --yes --password-file /root/passwords");
  await fixture.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images,rootdir --sparse 1`);
  return fixture;
}

/** A VM on pve1 whose disk is about full of random bytes. */
export async function makeVm(fixture: Fixture, id: number, mib: number): Promise<void> {
  await fixture.sh(
    "pve1",
    `qm create ${id} --name vm${id} --scsi0 local-zfs:${(Math.ceil(mib / 16) * 16) / 1024}`,
  );
  await fillVolume(fixture, "pve1", `vm-${id}-disk-0`, mib);
  await fixture.sh("pve1", "zpool sync; sync");
}

/** `tailmox replicate WORDS --yes`, which has to succeed; gives what it said. */
export async function copy(fixture: Fixture, words: string, host = "pve1"): Promise<string> {
  const { exitCode, text } = await fixture.tailmox(
    host,
    "replicate",
    ...words.split(" ").filter(Boolean),
    "--yes",
  );
  if (exitCode !== 0) throw new Error(`tailmox replicate ${words}: ${text}`);
  return text.replace(/ +/g, " ");
}

/** Until the queue of a host is as wanted. */
export async function untilQueue(
  { sh }: Fixture,
  isSo: (copies: readonly InitialSync[]) => unknown,
  host = "pve1",
): Promise<void> {
  const read = () => sh(host, `cat ${QUEUE_FILE} 2>/dev/null || true`);
  if (await poll(300_000, 500, async () => (isSo(parseQueue(await read())?.copies ?? []) ? true : undefined)))
    return;
  throw new Error(`not as expected: ${await read()}${await sh(host, "journalctl -u tailmox-copy -n 30")}`);
}

/** Waits until Proxmox has taken over; then both hosts have the same in these volumes, and nothing of ours. */
export async function expectReplicated(fixture: Fixture, ...volumes: string[]): Promise<void> {
  await Promise.all(BOTH.map((host) => untilQueue(fixture, (copies) => copies.length === 0, host)));
  for (const volume of volumes) {
    const list = `zfs list -H -t snapshot -s createtxg -o name,guid,userrefs ${DATA}/${volume}`;
    // Not in the middle of a scheduled run.
    const snapshots = await fixture.sh(
      "pve1",
      `flock /var/lock/pvesr.lck sh -c '${list}; echo; ${TO_PVE2} ${list}'`,
    );
    // Of its older snapshots a job may keep one until its next run.
    const [here, there] = snapshots
      .trim()
      .split("\n\n")
      .map((side) => side.replace(/.*@__replicate_[\d-]+_\d{10}__.*\n/g, ""));
    expect(there).toBe(here);
    expect(here).toMatch(/@__replicate_\d+-\d+_\d{10}__\t\d+\t0$/);
    expect(here).not.toMatch(/tailmox|_0__/);
    const [first, second] = await Promise.all(BOTH.map((host) => checksumOf(fixture, host, volume)));
    expect(second).toBe(first);
  }
}

const TO_PVE2 = "ssh -o UserKnownHostsFile=/etc/pve/nodes/pve2/ssh_known_hosts pve2";

/** Bytes that pve1 has sent through the tunnel, with their headers. */
export async function sentBytes({ sh }: Fixture): Promise<number> {
  return Number(await sh("pve1", "awk '/tailscale0/ { print $10 }' /proc/net/dev"));
}

/** Until pve1 has sent so much more. */
export async function untilSent(fixture: Fixture, bytes: number): Promise<void> {
  const goal = (await sentBytes(fixture)) + bytes;
  if (await poll(180_000, 200, async () => (await sentBytes(fixture)) >= goal || undefined)) return;
  throw new Error(`nothing is sent: ${await fixture.sh("pve1", "journalctl -u tailmox-copy -n 30")}`);
}

/**
 * The stream's connection dies as with a router that restarts: what is on its way is lost, and the target never hears of
 * it. Only the 30 s until ssh gives up are cut short. It waits for a stream, because ZFS may just have refused one.
 */
export async function breakStream({ sh }: Fixture): Promise<void> {
  await sh(
    "pve1",
    `set -e; port=
    until [ -n "$port" ]; do
      pid=$(pgrep -f '^ssh .*LC_ALL=C zfs recv -s') || { sleep 0.2; continue; }
      port=$(ss -Htnp | awk -v own="pid=$pid," 'index($0, own) { sub(/.*:/, "", $4); print $4 }')
    done
    iptables -I OUTPUT -p tcp --sport "$port" -j DROP; kill "$pid"`,
  );
}

export async function untilQuorate({ plan, host }: Fixture): Promise<void> {
  await waitForVotes(plan, BOTH.map(host), { quorate: true, votes: 2 });
}
