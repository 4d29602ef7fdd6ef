/** The parts of the idle cluster that differ on LVM-thin. */

import { bootHost } from "../../lab/machines/boot.ts";
import { shutdownHost } from "../../lab/machines/power.ts";
import { THIN_JOBS_FILE } from "../../src/pve/files/job-files.ts";
import { THIN_STATES_DIR } from "../../src/pve/replication/thin-state.ts";
import { type VersionLabel, versionTags } from "../../src/storage/thin/layout.ts";
import { lateSchedule } from "../../test/scenarios/failovers.ts";
import type { Fixture } from "../../test/scenarios/fixture.ts";

/**
 * tailmox checks a pool more often the less room it has, and the lab's own pool would always count as almost full.
 * This is about the room that a default installation on a disk of 256 GB has while its pool is half used.
 */
const POOL_GIB = 64;

export async function growPools(lab: Fixture): Promise<void> {
  for (const host of lab.plan.hosts) {
    await lab.sh(host.name, `truncate --size=${POOL_GIB + 1}G /var/lib/lab-zfs/lvm-disk`);
    await shutdownHost(lab.plan, host, 600_000);
    await bootHost(lab.plan, host);
    await lab.sh(host.name, `pvresize /dev/ubdb && lvextend --size ${POOL_GIB}G pve/data`);
  }
}

/** The services are stopped meanwhile, because they would delete the snapshots of a guest that has no job yet. */
export async function addThinGuests(lab: Fixture, ids: readonly number[]): Promise<void> {
  const nowMs = Date.now();
  const guests = ids.map((id) => scriptsFor(id, nowMs));
  const onBoth = (script: (node: "pve1" | "pve2") => string) =>
    Promise.all((["pve1", "pve2"] as const).map((node) => lab.sh(node, script(node), 900_000)));
  // A run of the timer that is under way would start the service again, so this waits for it.
  await onBoth(
    () => "systemctl stop tailmox-config.timer; systemctl start tailmox-config; systemctl stop tailmox-thin",
  );
  for (const guest of guests) await onBoth((node) => `set -e\n${guest[node]}`);
  await onBoth(() => "systemctl start tailmox-config.timer tailmox-thin");
}

function scriptsFor(id: number, nowMs: number) {
  const [disk, mac, nowS] = [
    `vm-${id}-disk-0`,
    `bc:24:11:00:01:${String(id).slice(1)}`,
    Math.floor(nowMs / 1000),
  ];
  const text = `ipconfig0: ip=192.168.1.${id}/24,gw=192.168.1.1
kvm: 0
memory: 32
net0: virtio=${mac.toUpperCase()},bridge=vmbr0
scsi0: local-lvm:${disk},size=8M
`;
  const config = Bun.SHA256.hash(text, "hex").slice(0, 24);
  const point = `auto-${new Date(nowMs).toISOString().slice(0, 16).replace(/[-:]/g, "").replace("T", "-")}`;
  const common = { history: `${id}`, timeMs: nowMs, takenOn: "pve1", config, diskCount: 1 };
  const versions: Record<string, VersionLabel> = {
    [point]: { ...common, id: `a${id}`, serial: 1 },
    [`sync-${nowS}-b${id}`]: { ...common, id: `b${id}`, serial: 2, takenFor: "pve2", jobNumber: 0 },
  };
  const create = (source: string) =>
    Object.entries(versions).map(([name, label]) => {
      const tags = versionTags(label, 0, "scsi0").map((tag) => `--addtag ${tag}`);
      return `lvcreate -pr -ky -n tmx_${disk}_${name} ${tags.join(" ")} ${source}`;
    });
  const write = (path: string, content: string) => `printf %s '${content}' >>${path}`;
  const stored = write(`/var/lib/tailmox/thin-configs/${config}.conf`, text);
  const settings = [
    "target pve2",
    `schedule ${lateSchedule()}`,
    "source pve1",
    `marks ;${mac};`,
    "deletion pve1:none",
  ];
  const state = { guest: `${id}`, targets: { pve2: { last_sync: nowS, last_try: nowS, runs: 1 } } };
  return {
    pve1: [
      `lvcreate -V 8M -T pve/data -n ${disk}`,
      ...create(`-s pve/${disk}`),
      stored,
      write(`/etc/pve/qemu-server/${id}.conf`, text),
      write(`/etc/pve/priv/tailmox-saved/${id}-${point}.conf`, text),
      write(THIN_JOBS_FILE, `\nthin: ${id}-thin0\n\t${settings.join("\n\t")}\n`),
      write(`${THIN_STATES_DIR}/${id}.json`, `${JSON.stringify(state)}\n`),
    ].join("\n"),
    pve2: [...create("-an -V 8M -T pve/data"), stored].join("\n"),
  };
}
