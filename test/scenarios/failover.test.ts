import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { FAILOVERS_FILE } from "../../src/state/records/failover-format.ts";
import { nameOf } from "../../src/state/records/failovers.ts";
import { describeLab } from "../lab-only.ts";
import {
  deleteKept,
  failoversOn,
  newJob,
  obeyShutdown,
  replicatedVm,
  runningOn,
  SMALL_DISK,
  succeeds,
  untilSaved,
  Writers,
} from "./failovers.ts";
import { findingsOn } from "./findings.ts";
import { type Fixture, STARTABLE } from "./fixture.ts";
import { BOTH, DATA, twoSites, untilQuorate, untilSent } from "./replicas.ts";
import { checksumOf, fillVolume } from "./volumes.ts";

/** The `zfs` command of a guest's last run at which its host is lost; the run of 105 is in the middle of a stream. */
const MOMENTS = {
  100: "snapshot*disk-1@",
  101: "send*disk-0@",
  102: "send*disk-1@",
  103: "destroy*disk-0@",
  104: "destroy*disk-1@",
};
const TEN = Array.from({ length: 10 }, (_, place) => 100 + place);
const WRITTEN = [
  ...Object.keys(MOMENTS).flatMap((id) => [`vm-${id}-disk-0`, `vm-${id}-disk-1`]),
  "vm-105-disk-0",
];
const SUBVOL = `${DATA}/subvol-120-disk-0`;
/** A boot sector that only halts, for the lab's scratch disk: ten QEMUs that look for one keep two cores busy. */
const HALTS = String.raw`{ printf '\364\353\375'; head -c 507 /dev/zero; printf '\125\252'; }`;

/** Two nodes without a QDevice. Each test continues the previous one. */
describeLab("a site fails, and returns", () => {
  let lab: Fixture;
  let writers: Writers;

  beforeAll(async () => {
    lab = await twoSites("proof-failover");
    writers = new Writers(lab);
    for (const id of TEN)
      await replicatedVm(lab, id, id <= 105 ? `--scsi1 ${SMALL_DISK}` : `--startup order=${110 - id}`);
    await replicatedVm(lab, 111);
    for (const host of BOTH)
      await lab.sh(host, `${HALTS} | dd of=/dev/zvol/${DATA}/vm-111-disk-0 conv=fsync`);
    await lab.sh(
      "pve1",
      `set -e; qm create 110 ${STARTABLE} --scsi0 ${SMALL_DISK}; qm set 111 --onboot 0
      zfs create -o refquota=16M ${SUBVOL}; echo old | zfs-exec tee /${SUBVOL}/old
      echo 'rootfs: local-zfs:subvol-120-disk-0,size=16M' >/etc/pve/lxc/120.conf; ${newJob("120-0", "pve2")}
      for id in ${TEN.join(" ")}; do qm start $id; done`,
    );
  });
  afterAll(() => lab.close());

  const datasets = (host: string) => lab.sh(host, "zfs list -H -t all -o name");
  const partialSyncs = async () => (await failoversOn(lab, "pve2")).filter((one) => one.isPartialSync);

  async function expectRefused(host: string, words: string, code: string): Promise<void> {
    const { text } = await lab.tailmox(host, ...words.split(" "), "--yes");
    expect(text).toContain(code);
    expect(text).toContain("Nothing was changed");
  }

  test("bad input, and a host that is there, change nothing", async () => {
    const before = await Promise.all([lab.files("pve2"), ...BOTH.map(datasets)]);
    await expectRefused("pve2", "failover pve7", "E_NO_SUCH_NODE");
    await expectRefused("pve2", "failover pve2", "E_OWN_NODE");
    await expectRefused("pve2", "failover pve1", "E_NODE_ALIVE");
    await expectRefused("pve2", "failover pve1 999 --test", "E_COPY_GUEST");
    await expectRefused("pve2", "failover --unreplicated 100", "E_NOT_KEPT");
    await expectRefused("pve2", "migrate 999 pve2", "E_COPY_GUEST");
    await expectRefused("pve2", "migrate 100 pve7", "E_NO_SUCH_NODE");
    expect(await succeeds(lab, "pve2", "migrate 100 pve2 --rate 1mbit --dry-run")).toContain("Dry run");
    expect(await Promise.all([lab.files("pve2"), ...BOTH.map(datasets)])).toEqual(before);
  });

  test("a test failover says that a guest does not boot, and leaves nothing", async () => {
    const before = await datasets("pve2");
    const { text } = await lab.tailmox(
      "pve2",
      "failover",
      "pve1",
      "106",
      "--test",
      "--boot-timeout",
      "3s",
      "--yes",
    );
    expect(text).toContain("106: the clone showed no sign of booting within 3");
    expect(await datasets("pve2")).toBe(before);
    expect(await lab.sh("pve2", "ls /etc/pve/qemu-server/")).toBe("");
    expect(await runningOn(lab, "pve2")).toEqual([]);
    expect(await succeeds(lab, "pve2", "failover")).toContain("0 of 1 guest started");
  });

  test("the power fails at each moment of a run; no failover starts until that is confirmed", async () => {
    await writers.start("pve1", ...WRITTEN);
    const cases = Object.entries(MOMENTS).map(([id, words]) => `*${words.replace("*", `*-${id}-`)}*`);
    const dying = `#!/bin/bash
      case "$*" in ${cases.join("|")}) systemctl kill -s KILL last-run; exit 1;; esac
      exec -a zfs /usr/lib/lab-zfs/agent "$@"`;
    await writeHostFile(lab.plan, lab.host("pve1"), "/root/zfs", dying, 0o755);
    await lab.sh("pve1", "ln -sf /root/zfs /usr/sbin/zfs");
    for (const id of Object.keys(MOMENTS)) {
      const run = `systemd-run --wait --collect --unit last-run pvesr run --id ${id}-0 2>&1 || true`;
      expect(await lab.sh("pve1", run)).toContain("KILL");
    }
    await lab.sh("pve1", "ln -sf /usr/lib/lab-zfs/agent /usr/sbin/zfs; sync");
    await fillVolume(lab, "pve1", "vm-105-disk-1", 16);
    await lab.sh("pve1", `echo new | zfs-exec dd of=/${SUBVOL}/new conv=fsync`);
    await lab.sh("pve1", "tc qdisc replace dev tailscale0 root tbf rate 8mbit burst 32k latency 50ms");
    await lab.sh("pve1", "systemd-run --collect pvesr run --id 105-0");
    await untilSent(lab, 4e6);
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    const plan = await succeeds(lab, "pve2", "failover pve1 --all --dry-run");
    expect(plan).toMatch(
      /guests? 100\b[^:]*: (?:each )?starts on pve2 from a replica that is (?:at most )?\d+ min old/,
    );
    expect(plan).toMatch(/guests? [\d, ]*102[\d, ]*: its last replication run was interrupted/);
    expect(plan).toMatch(/guest 110 cannot start: \w+ has no replica/);
    await expectRefused("pve2", "failover pve1 --accept-risk alive", "E_RISK");
  });

  test("ten guests run on the remaining node within three minutes, in their boot order", async () => {
    const beganMs = performance.now();
    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");
    const tookMs = performance.now() - beganMs;
    console.log(`== ten guests: ${Math.round(tookMs / 1000)} s`);
    expect(tookMs).toBeLessThan(180_000);
    expect(await runningOn(lab, "pve2")).toEqual(TEN);
    expect(await lab.sh("pve2", "cd /run/qemu-server; ls -tr 1*.pid | head -n 4 | xargs")).toBe(
      "109.pid 108.pid 107.pid 106.pid\n",
    );
    // Their last run had reached only the first disk.
    expect((await partialSyncs()).map(({ guest }) => guest).sort()).toEqual(["102", "105"]);
    await writers.start("pve2", ...WRITTEN);
    expect(await findingsOn(lab, "pve2")).toContain("takeover");
    await expectRefused("pve2", "migrate 100 pve1", "E_MEMBER_UNREACHED");
  });

  test("a guest that was moved by hand is reported, and its data saved, too", async () => {
    await lab.sh("pve2", "mv /etc/pve/nodes/pve1/lxc/120.conf /etc/pve/lxc/");
    expect(await findingsOn(lab, "pve2")).toContain("rollback-ahead");
    expect(await succeeds(lab, "pve2", "failover pve1")).toMatch(/already moved to pve2(?! by HA)/);
    expect(await findingsOn(lab, "pve2")).not.toContain("rollback-ahead");
  });

  test("when the host is back after a day, all that it acknowledged is kept, and no guest runs twice", async () => {
    // Data that is saved already has its time in its name.
    const fixed = (await partialSyncs()).map(({ takenMs }) => takenMs);
    const older = (field: string, key: string, ms: string) =>
      fixed.includes(Number(ms)) ? field : `"${key}":${Number(ms) - 86_400_000}`;
    const records = (await lab.sh("pve2", `cat ${FAILOVERS_FILE}`)).replace(/"(takenMs)":(\d+)/g, older);
    await lab.sh("pve2", `cat >${FAILOVERS_FILE} <<'END'\n${records.trim()}\nEND`);
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);
    const kept = (await untilSaved(lab)).filter((one) => !one.isPartialSync);
    // Those that wrote nothing have nothing to keep.
    expect(kept.map(({ guest }) => guest).sort()).toEqual(["100", "101", "102", "103", "104", "105", "120"]);
    expect(await runningOn(lab, "pve1")).toEqual([]);
    await writers.expectAll("pve2", "pve1");
    expect(await lab.sh("pve2", `zfs mount -a; zfs-exec sh -c 'cat /${DATA}/kept-120-*/new'`)).toBe("new\n");
    expect((await lab.tailmox("pve1", "status")).text).toMatch(
      /has been saved: .*changes from guest 100 since [\d :-]+ UTC, /,
    );
    await expectRefused("pve1", "leave", "E_RISK");
  });

  test("replication goes on the other way, and leaves saved data alone", async () => {
    expect(await lab.sh("pve2", "cat /etc/pve/replication.cfg")).not.toContain("disable");
    for (const id of [100, 101, 102, 103, 104, 105])
      await lab.sh("pve2", `qm stop ${id}; pvesr run --id ${id}-0`);
    for (const volume of WRITTEN)
      expect(await checksumOf(lab, "pve1", volume)).toBe(await checksumOf(lab, "pve2", volume));
    await writers.expectAll("pve2", "pve1");
    for (const host of BOTH) expect(await datasets(host)).not.toMatch(/data\/vm-.*@tailmox/);
  });

  test("saved data is mounted read-only, with the files that are newer than the replica", async () => {
    // To the host each volume is the lab's scratch disk.
    await lab.sh(
      "pve2",
      `set -e; mkdir /root/files; echo photo >/root/files/new.jpg
      mkfs.ext4 -qF -d /root/files /dev/zvol/${DATA}/vm-100-disk-0`,
    );
    const text = await succeeds(lab, "pve1", "failover --unreplicated 100");
    const folder = /On pve2: (\S+) new\.jpg/.exec(text)?.[1];
    expect(await lab.sh("pve2", `cat ${folder}/new.jpg`)).toBe("photo\n");
    expect(await lab.holds("pve2", `touch ${folder}/other`)).toBe(false);
    await succeeds(lab, "pve1", "failover --unreplicated 100 --delete");
    expect(await lab.sh("pve2", "ls /mnt/tailmox; zfs list -Ho name")).not.toContain("kept-100");
    expect((await failoversOn(lab, "pve2")).map(({ guest }) => guest)).toContain("101");
  });

  test("guests fail back with all that they wrote, also while saved data exists", async () => {
    await lab.sh("pve2", "qm start 101");
    await writers.start("pve2", "vm-101-disk-0");
    await obeyShutdown(lab, "pve2", 101);
    const text = await succeeds(lab, "pve1", "migrate 100 101 102 103 104 105 pve1 --restart");
    expect(text).toMatch(/guest 101: running on pve1, after \d+ s of downtime/);
    expect(await runningOn(lab, "pve1")).toEqual([101]);
    expect(await runningOn(lab, "pve2")).toEqual([106, 107, 108, 109]);
    await lab.sh("pve1", "pvesr run --id 101-0 && sleep 1 && pvesr run --id 101-0");
    await writers.expectAll("pve2", "pve1", "vm-101-disk-0");
    await writers.forgetKept("pve2");
    for (const one of await partialSyncs())
      await succeeds(lab, "pve2", `failover --unreplicated ${nameOf(one)} --delete`);
    await deleteKept(lab);
    await writers.expectAll("pve1");
    expect(await datasets("pve2")).not.toContain("kept-");
  });

  test("a guest without a replica gets one before it migrates", async () => {
    const written = await fillVolume(lab, "pve1", "vm-110-disk-0");
    expect(await succeeds(lab, "pve1", "migrate 110 pve2 --rate 50mbit")).toContain(
      "Migrated to pve2: guest 110",
    );
    expect(await checksumOf(lab, "pve2", "vm-110-disk-0")).toBe(written);
  });
});
