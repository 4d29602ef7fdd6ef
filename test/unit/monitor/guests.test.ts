import { expect, test } from "bun:test";
import { mkdir, mkdtemp, rm, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { parseClusterFacts } from "../../../src/cluster/guests/cluster-facts.ts";
import type { Answer } from "../../../src/host/gather.ts";
import { guestsProbe, replicasOf } from "../../../src/monitor/guests.ts";
import { BACKUP_LISTINGS_STATE } from "../../../src/state/records/backup-listings.ts";
import { RELEASES, recordedHost } from "../../recordings/recorded.ts";

/** As vzdump writes it (docs/dev/facts/proxmox.md#backups). */
const begun = (id: string, archive: string) => `2025-12-20 01:00:02 INFO: Starting Backup of VM ${id} (qemu)
2025-12-20 01:00:02 INFO: status = running
2025-12-20 01:00:02 INFO: VM Name: web
2025-12-20 01:00:03 INFO: creating ${archive}
2025-12-20 01:00:13 INFO:   4% (1.3 GiB of 32.0 GiB) in 3s, read: 444.2 MiB/s, write: 90.1 MiB/s
`;
const onNas = (id: string) =>
  begun(id, `vzdump archive '/mnt/pve/nas/dump/vzdump-qemu-${id}-2025_12_20-01_00_02.vma.zst'`);
const FINISHED = "2025-12-20 01:05:00 INFO: Finished Backup of VM 100 (00:04:58)\n";
const FAILED = "2025-12-20 01:05:00 ERROR: Backup of VM 101 failed - no space left on device\n";
const LOCKED = `2025-12-20 01:00:02 INFO: Starting Backup of VM 105 (lxc)
2025-12-20 01:00:02 ERROR: Backup of VM 105 failed - CT is locked (snapshot)
`;

/** What the probe of a member with these files answers, by the program itself. */
async function asked(
  files: Readonly<Record<string, string>>,
  ended: number,
): Promise<{ answers: Map<string, Answer> }> {
  const root = await mkdtemp(join(tmpdir(), "tailmox-guests-"));
  try {
    for (const [path, text] of Object.entries(files)) {
      await mkdir(dirname(join(root, path)), { recursive: true });
      await writeFile(join(root, path), text);
      await utimes(join(root, path), ended, ended);
    }
    const argv = guestsProbe("pve1").argv.map((word) => word.replace(/^\/(etc|var)\//, `${root}/$1/`));
    const { exitCode, stdout } = Bun.spawnSync(argv);
    return { answers: new Map([["guests", { exitCode: exitCode ?? -1, stdout: stdout.toString() }]]) };
  } finally {
    await rm(root, { recursive: true });
  }
}

const own = "etc/pve/nodes/pve1";

test("each guest's last backup is listed with its target, and so are the guests without one", async () => {
  const pve1 = await asked(
    {
      [`${own}/qemu-server/100.conf`]: "cores: 2\nname: web\n\n[before]\nname: old\n",
      [`${own}/qemu-server/101.conf`]: "name: mail\n",
      [`${own}/qemu-server/102.conf`]: "memory: 512\n",
      [`${own}/qemu-server/103.conf`]: "name: debian\ntemplate: 1\n",
      [`${own}/lxc/104.conf`]: "hostname: dns\n",
      [`${own}/lxc/105.conf`]: "hostname: vpn\n",
      "var/log/vzdump/qemu-100.log": `${onNas("100")}${FINISHED}`,
      "var/log/vzdump/qemu-101.log": `${onNas("101")}${FAILED}`,
      "var/log/vzdump/lxc-104.log": begun("104", "vzdump archive '/var/lib/vz/dump/vzdump-lxc-104.tar.zst'"),
      "var/log/vzdump/lxc-105.log": LOCKED,
      // Of a guest that is gone.
      "var/log/vzdump/qemu-900.log": `${onNas("900")}${FINISHED}`,
    },
    1000,
  );
  const guest = { node: "pve1", kind: "backup" } as const;
  const { copies, notSaved } = replicasOf(new Map([["pve1", pve1]]));
  expect(copies.toSorted((a, b) => Number(a.guest) - Number(b.guest))).toEqual([
    { ...guest, guest: "100", name: "web", place: "nas", time: 1000, ok: true },
    { ...guest, guest: "101", name: "mail", place: "nas", time: null, ok: false },
    { ...guest, guest: "104", name: "dns", place: "/var/lib/vz", time: null, ok: true },
    { ...guest, guest: "105", name: "vpn", place: "", time: null, ok: false },
  ]);
  expect(notSaved).toEqual([{ guest: "102", name: null, node: "pve1" }]);
});

test.each(RELEASES)("backups as vzdump of %s logs them", (release) => {
  const root = recordedHost(`${release}/backed-up`).files;
  const argv = guestsProbe("pve3").argv.map((word) => word.replace(/^\/(etc|var)\//, `${root}/$1/`));
  const { exitCode, stdout } = Bun.spawnSync(argv);
  const answers = new Map([["guests", { exitCode: exitCode ?? -1, stdout: stdout.toString() }]]);
  const { copies, notSaved } = replicasOf(new Map([["pve3", { answers }]]));
  const place = "/var/lib/vz";
  expect(copies.toSorted((a, b) => Number(a.guest) - Number(b.guest))).toMatchObject([
    { guest: "100", name: "web", place, time: null, ok: false },
    { guest: "101", name: "dns", place, time: expect.any(Number), ok: true },
  ]);
  // Not the template 103.
  expect(notSaved).toEqual([]);
});

test("a migrated guest keeps its backup, and the newest one counts", async () => {
  const toServer = begun("100", "Proxmox Backup Server archive 'vm/100/2025-12-20T00:00:02Z'");
  const log = "var/log/vzdump/qemu-100.log";
  const before = await asked({ [log]: `${toServer}${FINISHED}` }, 2000);
  const older = await asked({ [`${own}/qemu-server/100.conf`]: "name: web\n", [log]: onNas("100") }, 1000);
  const told = replicasOf(
    new Map([
      ["pve2", before],
      ["pve1", older],
    ]),
  );
  expect(told).toEqual({
    copies: [
      {
        ...{ guest: "100", name: "web", node: "pve1", kind: "backup" },
        ...{ place: "Proxmox Backup Server", time: 2000, ok: true },
      },
    ],
    notSaved: [],
  });
});

test("a node that reports nothing about guests adds none to the list", () => {
  expect(replicasOf(new Map([["pve1", { answers: new Map() }]]))).toEqual({ copies: [], notSaved: [] });
});

test.each([
  ["pbs: store\n", "pve2", "Proxmox Backup Server"],
  ["nfs: store\n", "pve2", "store"],
  ["dir: store\n\tpath /srv/backups\n", "pve1", "/srv/backups"],
  ["dir: store\n\tpath /srv/backups\n", "pve2", "store@pve2"],
])("a backup that %j lists on %s has the label %j, as it had from the log", (storage, id, place) => {
  const archives = [{ guest: "100", volid: "store:backup/a", timeMs: 2000, bytes: 1 }];
  const listings = [{ id, occasion: "", archives, skipped: [], unreadable: [] }];
  const files = new Map([
    ["/etc/pve/storage.cfg", storage],
    [BACKUP_LISTINGS_STATE.path, JSON.stringify({ listings })],
  ]);
  const answers = new Map([["guests", { exitCode: 0, stdout: "guest 100 web\n" }]]);
  const cluster = parseClusterFacts((path) => files.get(path));
  expect(replicasOf(new Map([["pve1", { answers }]]), cluster).copies).toMatchObject([{ place, time: 2 }]);
});
