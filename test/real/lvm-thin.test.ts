import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { volumeLoopsOf } from "../../lab/machines/loops.ts";
import { crashHost } from "../../lab/machines/power.ts";
import lvm from "../../lab/scenarios/lvm.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { describeLab } from "../lab-only.ts";
import { untilSaved } from "../scenarios/failovers.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { BOTH, untilQuorate } from "../scenarios/replicas.ts";
import { CONTAINER, changeData, dataOn, expectCounting, startWritingGuests, VM } from "./writing-guests.ts";

const GUESTS = [VM, CONTAINER];
const IDS = GUESTS.join(" ");

/** The VM's kernel alone has more than this, and cannot be compressed. */
const WHOLE_DISK_BYTES = 10e6;

/** Each test continues where the one before ended. */
describeLab("writing guests on two default installations", () => {
  let lab: Fixture;
  let data: string;

  /** LVM is so slow in the lab that a command can outlast the fixture's time limit. */
  const tailmox = async (host: string, words: string) =>
    console.log(await lab.sh(host, `tailmox ${words} --yes 2>&1`, 1_200_000));
  const until = (host: string, condition: string) =>
    lab.sh(host, `until ${condition}; do sleep 5; done`, 900_000);
  const volumesOn = (host: string) => lab.sh(host, "lvs --noheadings -o name");
  const receivedBy = async (host: string) =>
    Number(await lab.sh(host, "awk '/tailscale0/ { print $2 }' /proc/net/dev"));
  /** A TPM that has lost its state gets new certificates, whose time follows their issuer's name. */
  const tpmOn = (host: string) =>
    lab.sh(host, "LC_ALL=C grep -aoE 'swtpm-localca.{17}' /dev/pve/vm-100-disk-1");

  async function expectGuestsOn(host: string): Promise<void> {
    await expectCounting(lab, host);
    expect(await dataOn(lab, host)).toBe(data);
  }

  beforeAll(async () => {
    lab = await startFixture("real-lvm-thin", { sites: lvm.sites, hosts: lvm.hosts });
    const server = ["--login-server", loginServer(lab.plan)];
    expect((await lab.up("pve1", "--create", ...server)).exitCode).toBe(0);
    expect((await lab.up("pve2", ...server)).exitCode).toBe(0);
    await startWritingGuests(lab, "pve1", "local-lvm");
    await expectCounting(lab, "pve1");
  });
  afterAll(() => lab.close());

  test("they get replicas that Proxmox does not see, and pass a test failover", async () => {
    data = await changeData(lab, "pve1");
    // The hosts report the kernel of the lab's machine, and no job may run by itself during the test.
    const hour = (new Date().getUTCHours() + 12) % 24;
    const options = `--rate 100mbit --schedule ${hour}:00 --accept-risk thin-kernel`;
    await tailmox("pve1", `replicate ${IDS} pve2 ${options}`);
    await until("pve1", "! systemctl is-active -q tailmox-copy");
    const replicas = await volumesOn("pve2");

    await tailmox("pve2", "failover pve1 --test --boot-timeout 10m");

    expect(replicas.match(/tmx_/g)).toHaveLength(6);
    expect(await volumesOn("pve2")).toBe(replicas);
    expect(await lab.sh("pve2", "pvesm list local-lvm")).not.toContain("disk");
  });

  test("after a power cut they start with the data of the last sync", async () => {
    const tpm = await tpmOn("pve1");
    await changeData(lab, "pve1");
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    expect(await volumeLoopsOf(lab.host("pve1").namespace)).toEqual([]);
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    await tailmox("pve2", "failover pve1 --accept-risk node-is-off alive");

    await expectGuestsOn("pve2");
    expect(await tpmOn("pve2")).toBe(tpm);
  });

  test("the returning node saves its disks, and the failback is incremental", async () => {
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);
    expect(await untilSaved(lab)).toHaveLength(2);
    data = await changeData(lab, "pve2");

    await tailmox("pve2", "failback");

    expect(await receivedBy("pve1")).toBeLessThan(WHOLE_DISK_BYTES);
    await expectGuestsOn("pve1");
  });

  test("they go back to a scheduled restore point", async () => {
    await tailmox("pve1", "config set restore-points keep-daily=7");
    await until("pve1", "[ $(lvs -o name | grep -c 'tmx_.*_auto-') = 6 ]");
    await changeData(lab, "pve1");

    for (const id of GUESTS) {
      const point = (await volumesOn("pve1")).match(`tmx_vm-${id}-.*_(auto-\\S+)`)?.[1];
      await tailmox("pve1", `restore ${id} ${point}`);
    }

    await expectGuestsOn("pve1");
  });

  test("they migrate after Proxmox's own snapshot, rollback, resize and backup", async () => {
    // Only Proxmox's own QEMU can take a snapshot or a backup of a running VM.
    await lab.sh("pve1", `qm stop ${VM} && qm snapshot ${VM} own && pct snapshot ${CONTAINER} own`);
    await changeData(lab, "pve1");
    await lab.sh(
      "pve1",
      `set -e; qm rollback ${VM} own; pct rollback ${CONTAINER} own --start
      qm resize ${VM} virtio1 +8M; pct resize ${CONTAINER} mp0 +8M; vzdump ${IDS} --storage local
      qm start ${VM}`,
      900_000,
    );
    await expectGuestsOn("pve1");

    await tailmox("pve1", `migrate ${IDS} pve2`);

    await expectGuestsOn("pve2");
  });

  test("Proxmox migrates and destroys them, and both pools are intact", async () => {
    data = await changeData(lab, "pve2");
    await lab.sh("pve2", `qm stop ${VM} && qm migrate ${VM} pve1 && pct migrate ${CONTAINER} pve1 --restart`);
    await lab.sh("pve1", `qm start ${VM}`);
    await expectGuestsOn("pve1");
    await tailmox("pve1", `replicate ${CONTAINER} pve2`);

    await lab.sh("pve1", `qm stop ${VM} && qm destroy ${VM} --purge && pct destroy ${CONTAINER} --force`);

    for (const host of BOTH) {
      await until(host, "left=$(lvs -o name) && [[ $left != *tmx_vm-*_sync-* ]]");
      await lab.sh(
        host,
        "dmsetup message pve-data-tpool 0 reserve_metadata_snap && thin_check -m /dev/mapper/pve-data_tmeta",
      );
    }
  });
});
