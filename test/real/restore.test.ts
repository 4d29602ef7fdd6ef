import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import {
  containerRoot,
  failoversOn,
  newJob,
  replicatedVm,
  runningOn,
  SMALL_DISK,
  succeeds,
  untilSaved,
} from "../scenarios/failovers.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { BOTH, DATA, twoSites, untilQuorate } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const GUESTS = [100, 120];
const SUBVOL = "subvol-120-disk-0";

/** Each test continues where the one before ended. */
describeLab("a VM with two disks and a container go back to their restore points", () => {
  let lab: Fixture;
  const states = new Map<string, string[]>();

  const inContainer = async (host: string, command: string, id = 120) =>
    (
      await lab.sh(
        host,
        `zfs mount ${DATA}/subvol-${id}-disk-0 2>/dev/null; zfs-exec sh -c 'cd /${DATA}/subvol-${id}-disk-0 && ${command}' && zpool sync`,
      )
    ).trim();
  const checksums = async (host: string, vm = 100, container = 120) => [
    ...(await Promise.all([0, 1].map((disk) => checksumOf(lab, host, `vm-${vm}-disk-${disk}`)))),
    await inContainer(host, "md5sum data", container),
  ];
  const sync = (host = "pve1") => lab.sh(host, "pvesr run --id 100-0 && pvesr run --id 120-0");

  async function write(state: string, host = "pve1"): Promise<void> {
    for (const disk of [0, 1]) await fillVolume(lab, host, `vm-100-disk-${disk}`, 1);
    await inContainer(host, "head -c 100000 /dev/urandom >data");
    states.set(state, await checksums(host));
  }

  async function expectAt(state: string, hosts = BOTH): Promise<void> {
    for (const host of hosts) expect(await checksums(host)).toEqual(states.get(state) ?? []);
  }

  async function pointsOf(id: number, kind: string): Promise<string[]> {
    const { result } = JSON.parse(await lab.sh("pve2", `tailmox restore ${id} --list --json`));
    return result.points.flatMap((one: { name: string; kind: string }) =>
      one.kind === kind ? one.name : [],
    );
  }

  /** A full sync would create the replica anew. */
  const replicaIds = () =>
    lab.sh("pve2", `zfs list -H -o name,guid ${DATA}/vm-100-disk-0 ${DATA}/vm-100-disk-1 ${DATA}/${SUBVOL}`);
  const properties = () =>
    lab.sh(
      "pve1",
      `zfs get -H -o name,property,value readonly,refreservation,refquota,acltype,setuid,origin ${DATA}/vm-100-disk-0 ${DATA}/${SUBVOL}`,
    );

  beforeAll(async () => {
    lab = await twoSites("real-restore", "pve9");
    // The VM has no system that would obey a shutdown.
    await replicatedVm(lab, 100, `--scsi1 ${SMALL_DISK} --name web --startup down=2`);
    // The files of a subvolume exist only in the lab's kernel, so LXC gets a directory of that name.
    for (const host of BOTH) await lab.sh(host, containerRoot(`/${DATA}/${SUBVOL}`));
    await lab.sh(
      "pve1",
      `set -e; zfs set refreservation=auto ${DATA}/vm-100-disk-0; zfs create -o refquota=16M -o acltype=posixacl ${DATA}/${SUBVOL}
      printf '%s\\n' 'arch: amd64' 'hostname: files' 'memory: 32' 'onboot: 1' 'ostype: unmanaged' \\
        'rootfs: local-zfs:${SUBVOL},size=16M' >/etc/pve/lxc/120.conf
      sleep 2; ${newJob("120-0", "pve2")}`,
    );
    for (const name of ["one", "two", "three"]) {
      await write(name);
      await lab.sh("pve1", `qm snapshot 100 ${name} && pct snapshot 120 ${name}`);
    }
    await lab.sh("pve1", "qm set 100 --cores 2 && pct set 120 --memory 64 && qm start 100 && pct start 120");
    await sync();
    await write("now");
  });
  afterAll(() => lab.close());

  test("they go back two points and forward again, without a full sync", async () => {
    const [replicas, original] = [await replicaIds(), await properties()];
    for (const id of GUESTS) await succeeds(lab, "pve2", `restore ${id} one`);
    await expectAt("one");
    expect(await lab.sh("pve1", "qm config 100; pct config 120")).toMatch(/^(?!.*cores: 2).*memory: 32\n/s);
    console.log(await lab.sh("pve2", "tailmox restore; tailmox restore 100"));
    const saved = await Promise.all(GUESTS.map((id) => pointsOf(id, "saved")));

    for (const id of GUESTS) await succeeds(lab, "pve1", `restore ${id} two`);
    await expectAt("two");
    for (const [index, id] of GUESTS.entries())
      await succeeds(lab, "pve1", `restore ${id} ${saved[index]?.[0]}`);

    await expectAt("now");
    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await lab.sh("pve1", "pct status 120; qm listsnapshot 100")).toMatch(/running.*one.*two.*three/s);
    expect([await replicaIds(), await properties()]).toEqual([replicas, original]);
  });

  test("a point starts beside the guest, and is mounted", async () => {
    await succeeds(lab, "pve1", "restore 100 three --as 900");
    expect(await checksumOf(lab, "pve1", "vm-900-disk-1")).toBe(states.get("three")?.[1] ?? "");
    expect(await runningOn(lab, "pve1")).toEqual([100, 900]);
    await lab.sh("pve1", "qm stop 900; qm destroy 900");
    await succeeds(lab, "pve1", "restore 100 three --mount");
    expect(await checksumOf(lab, "pve1", "mounted-100-three-vm-100-disk-0")).toBe(
      states.get("three")?.[0] ?? "",
    );
    await succeeds(lab, "pve1", "restore 100 --unmount");
    expect(await lab.sh("pve1", "zfs list -Ho name")).not.toMatch(/-900-|mounted-/);
  });

  const runTimer = () =>
    lab.sh(
      "pve1",
      "systemctl start tailmox-config.service; while systemctl is-active -q tailmox-restore-points; do sleep 1; done",
    );

  test("deleting a snapshot that saved data needs does not leave the guest locked", async () => {
    expect(await lab.holds("pve1", "pct delsnapshot 120 one")).toBe(false);
    expect(await lab.sh("pve1", "pct config 120")).toContain("lock: snapshot-delete");
    await lab.sh("pve1", "systemctl start tailmox-config.service");
    const isRepaired = async () =>
      !(await lab.holds("pve1", "grep -q '^lock\\|^.one' /etc/pve/lxc/120.conf")) || undefined;
    expect(await poll(120_000, 1_000, isRepaired)).toBe(true);
  });

  test("Proxmox deletes the snapshot that was restored, and nothing is left after the saved states", async () => {
    for (const id of GUESTS) await succeeds(lab, "pve1", `restore ${id} three`);
    await lab.sh(
      "pve1",
      "qm stop 100 && qm delsnapshot 100 three && pct delsnapshot 120 three && qm start 100",
    );
    await sync();
    for (const id of GUESTS)
      for (const name of await pointsOf(id, "saved"))
        await succeeds(lab, "pve1", `restore ${id} ${name} --delete --with-snapshots one,two,three`);
    await runTimer();
    await sync();
    await expectAt("three");
    for (const host of BOTH)
      expect(await lab.sh(host, "zfs list -H -t all -o name,userrefs")).not.toMatch(/kept-|tailmox-|\t1/);
  });

  test("running guests get a point that Proxmox does not list, and go back to it without a full sync", async () => {
    const configs = () => lab.sh("pve1", "cat /etc/pve/qemu-server/100.conf /etc/pve/lxc/120.conf");
    await write("point");
    const [replicas, original] = [await replicaIds(), await configs()];
    await succeeds(lab, "pve1", "config set restore-points keep-daily=7,keep-weekly=4");
    const hasPoints = async (host: string) =>
      (await lab.sh(host, "zfs list -H -t snapshot -o name")).match(/-point-/g)?.length === 3 || undefined;
    expect(await poll(400_000, 2_000, () => hasPoints("pve1"))).toBe(true);
    await succeeds(lab, "pve1", "config unset restore-points");
    expect(await configs()).toBe(original);
    await write("later");
    await lab.sh("pve1", "pct set 120 --startup order=3");
    await sync();
    expect(await hasPoints("pve2")).toBe(true);
    console.log(await lab.sh("pve2", "tailmox restore 100; tailmox restore 100 1 min ago --dry-run"));

    for (const id of GUESTS)
      await succeeds(lab, "pve2", `restore ${id} ${(await pointsOf(id, "scheduled"))[0]}`);

    await expectAt("point");
    expect(await replicaIds()).toBe(replicas);
    const changed = new Set((await configs()).split("\n")).symmetricDifference(new Set(original.split("\n")));
    expect(new Set([...changed].map((line) => line.split(":")[0]))).toEqual(new Set(["vmgenid"]));
    for (const id of GUESTS)
      await succeeds(
        lab,
        "pve1",
        `restore ${id} ${(await pointsOf(id, "saved"))[0]} --delete --with-snapshots one,two,three`,
      );
    await succeeds(lab, "pve2", "restore 120 scheduled --delete");
    expect(await pointsOf(120, "scheduled")).toEqual([]);
  });

  test("they fail over to an older point, and replicate back", async () => {
    await succeeds(lab, "pve2", "failover pve1 100 --test --from two --boot-timeout 5s --dry-run");
    await write("lost");
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    await succeeds(lab, "pve2", "failover pve1 --from two --accept-risk node-is-off alive");

    await expectAt("two", ["pve2"]);
    expect(await runningOn(lab, "pve2")).toEqual([100]);
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);
    await untilSaved(lab);
    await sync("pve2");
    await expectAt("two");
    for (const id of GUESTS)
      await succeeds(lab, "pve1", `restore ${id} ${(await pointsOf(id, "unreplicated"))[0]}`);
    await expectAt("lost");
    for (const id of GUESTS)
      for (const name of await pointsOf(id, "saved"))
        await succeeds(lab, "pve1", `restore ${id} ${name} --delete --with-snapshots one,two,three`);
  });

  test("they come back after their deletion, although a VMID was reused at once", async () => {
    await write("last", "pve2");
    await sync("pve2");
    await lab.sh(
      "pve2",
      `set -e; pct stop 120; pct destroy 120 --purge; qm stop 100; qm destroy 100 --purge
      qm create 100 --scsi0 ${SMALL_DISK}; ${newJob("100-0", "pve1")} || true`,
    );
    const areKept = async () =>
      (await failoversOn(lab, "pve1")).filter(({ reason, kept }) => reason && kept.length > 0).length === 2 ||
      undefined;
    expect(await poll(120_000, 1_000, areKept)).toBe(true);
    await lab.sh("pve2", "pvesr run --id 100-0");
    console.log(await lab.sh("pve2", "tailmox restore; tailmox restore 100; tailmox doctor; true"));

    await succeeds(lab, "pve2", "restore 100 --as 200");
    await succeeds(lab, "pve2", "restore 120");

    expect(await checksums("pve1", 200)).toEqual(states.get("last") ?? []);
    await lab.sh("pve1", "qm start 200 && pct start 120");
    await succeeds(lab, "pve1", "restore 200 two");
    expect(await checksumOf(lab, "pve1", "vm-200-disk-0")).toBe(states.get("two")?.[0] ?? "");
  });
});
