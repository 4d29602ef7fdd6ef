/** Attempts to block or damage a pool. */

import assert from "node:assert/strict";
import { basename } from "node:path";
import { partialName } from "../../src/storage/thin/layout.ts";
import { POOL_STATUS, poolTroubles } from "../../src/storage-tools/lvm/health.ts";
import { listThin } from "../../src/storage-tools/lvm/list.ts";
import { createLv, removeLvs, snapshotLvs } from "../../src/storage-tools/lvm/lvm.ts";
import { RUN_LVM } from "../../src/storage-tools/lvm/programs.ts";
import { wasWritten } from "../../src/storage-tools/lvm/transfer.ts";
import { DEVICE, DISK, type Pair } from "./pair.ts";

/** The system calls with which LVM changes a disk or a device. */
const STEP = /PWRITE|pwrite64|DM_TARGET_MSG|DM_DEV_SUSPEND/;
const CALLS = "ioctl,io_submit,pwrite64";

/** Stops LVM before each of its steps, with a power failure or with the SIGKILL that only others can send. */
export async function insideLvm(pair: Pair, fault: "power" | "kill"): Promise<void> {
  const { machine } = await pair.format({ mib: 8 });
  const { host } = machine;
  await pair.write(20);
  await pair.sync();
  const lv = { vg: "pve", name: basename(partialName("pve/tmx_cut")) };
  const snapshot = () => snapshotLvs(host, [{ origin: DISK, name: lv.name, as: "sealed" }]);
  const clone = () => snapshotLvs(host, [{ origin: { ...lv, name: "tmx_1" }, name: lv.name, as: "disk" }]);
  const create = () =>
    createLv(host, { ...lv, name: "data" }, { name: lv.name, as: "scratch", sizeBytes: 2 ** 23 });
  const remove = () => removeLvs(host, [lv]);
  const commands = fault === "kill" ? { snapshot } : { clone, create, remove, snapshot };
  for (const [name, command] of Object.entries(commands)) {
    const program = command === remove ? "lvremove" : "lvcreate";
    const traced = async (flags: string) => {
      if (command === remove) await snapshot();
      await shim(
        pair,
        program,
        `rm $0; exec strace -o /run/trace -e trace=${CALLS} ${flags} /usr/sbin/${program} "$@"`,
      );
      await command();
    };
    const clear = async () => {
      if (!(await listThin(host)).lvs.some((one) => one.name === lv.name)) return;
      await machine.sh(
        "lvchange -ay -K pve/$1; cmp -n 8M /dev/pve/$1 $2",
        lv.name,
        command === create ? "/dev/zero" : DEVICE,
      );
      await remove();
    };
    await traced("");
    const lines = (await machine.sh("cat /run/trace")).split("\n");
    await clear();
    let writes = 0;
    for (const [index, line] of lines.entries()) {
      // LVM needs three writes to change its metadata, of which only the last takes effect.
      const isRepeated = /PWRITE|pwrite/.test(line) && ++writes % 3 !== 0 && command !== snapshot;
      if (!STEP.test(line) || isRepeated) continue;
      const [call = ""] = line.split("(");
      const when = lines.slice(0, index + 1).filter((one) => one.startsWith(call)).length;
      await assert.rejects(traced(`-e inject=${call}:error=EIO:signal=KILL:when=${when}`));
      const [step] = STEP.exec(await machine.sh("tail -2 /run/trace")) ?? [];
      if (fault === "power") await pair.reboot();
      const troubles = await pair.troubles();
      // The owner may well try something before the repair runs.
      const tries = troubles.length > 0 && fault === "power" && command === snapshot;
      const owner = tries
        ? await pair.useAsProxmox("pve").then(
            () => "Proxmox works",
            () => "Proxmox fails",
          )
        : "";
      console.log(
        `${name}, before ${step} ${when}: ${troubles.join() || "fine"}`,
        owner,
        ...(await pair.repair()),
      );
      assert.deepEqual(await pair.troubles(), []);
      await clear();
      await pair.useAsProxmox("pve");
    }
    await pair.assertHealthy();
  }
}

async function shim({ machine }: Pair, program: string, script: string): Promise<void> {
  await machine.sh('printf "#!/bin/sh\\n%s\\n" "$2" >/run/bin/$1; chmod +x /run/bin/$1', program, script);
}

/** Kills our whole process group while LVM has the guest's disk suspended. */
export async function shield(pair: Pair): Promise<void> {
  const { machine } = await pair.format({ mib: 8 });
  await pair.sync();
  for (const signal of ["KILL", "TERM", "INT", "HUP"]) {
    await shim(
      pair,
      "lvcreate",
      'rm $0; exec strace -o /dev/null -e inject=ioctl:delay_enter=50000 /usr/sbin/lvcreate "$@"',
    );
    await machine.sh(
      `signal=$1; shift; setsid "$@" &
       timeout 60 sh -c 'until grep -q 1 /sys/block/dm-*/dm/suspended; do sleep 0.02; done'
       kill -$signal -$!; wait; lvs pve/tmx_$signal; ! lvs pve/tmx_late`,
      signal,
      ...RUN_LVM,
      "lvcreate",
      "-s",
      "-n",
      `tmx_${signal}`,
      DEVICE,
      ";",
      "lvcreate",
      "-s",
      "-n",
      "tmx_late",
      DEVICE,
    );
    assert.deepEqual(await pair.troubles(), []);
  }
  await pair.assertHealthy();
}

export async function reservations(pair: Pair): Promise<void> {
  const { machine } = await pair.format({ mib: 8 });
  await pair.write(20);
  await pair.take();
  const isWritten = () => wasWritten(machine.host, DISK, { vg: "pve", name: "tmx_1" });
  assert.equal(await isWritten(), false);
  await pair.write(1, "4k");
  assert.equal(await isWritten(), true);
  await shim(
    pair,
    "dmsetup",
    '/usr/sbin/dmsetup "$@"; [ "$4" != reserve_metadata_snap ] || kill -TERM $PPID',
  );
  await assert.rejects(pair.send());
  assert.deepEqual(await pair.troubles(), []);
  for (const script of [
    '/usr/sbin/dmsetup "$@"; [ "$4" != reserve_metadata_snap ] || kill -KILL $PPID',
    '[ "$4" = release_metadata_snap ] || exec /usr/sbin/dmsetup "$@"; kill -KILL $PPID',
  ]) {
    await shim(pair, "dmsetup", script);
    await assert.rejects(pair.send());
    await pair.reboot();
    assert.deepEqual(await pair.troubles(), ["reserved"]);
    console.log(...(await pair.repair()));
    assert.deepEqual(await pair.troubles(), []);
  }
  await machine.sh("dmsetup message pve-data-tpool 0 reserve_metadata_snap");
  await assert.rejects(pair.send(), { code: "E_COPY_FAILED" });
  assert.deepEqual([await pair.repair(), await pair.troubles()], [[], ["reserved"]]);
  await machine.sh("dmsetup message pve-data-tpool 0 release_metadata_snap");
  await pair.send();
  await pair.assertHealthy();
}

/** Cuts the power at moments that are spread over a whole sync, and lets the transfer resume. */
export async function duringSync(pair: Pair, count = 40): Promise<void> {
  for (const zeroing of ["-Zy", "-Zn"]) {
    const { machine } = await pair.format({ mib: 16, target: `-L 1g -c 256k ${zeroing}` });
    await pair.sync();
    await pair.write(100);
    const started = performance.now();
    await pair.sync();
    const ms = performance.now() - started;
    for (let cut = 0; cut < count; cut += 2) {
      await pair.write(100);
      await Promise.allSettled([
        pair.sync(),
        Bun.sleep((ms * (cut + 2 * Math.random())) / count).then(() => machine.cutPower()),
      ]);
      await pair.reboot();
      const repairs = await pair.repair();
      const lvs = (await listThin(machine.host)).lvs.filter(({ name }) => name !== DISK.name);
      console.log(zeroing, ...lvs.map(({ vg, name }) => `${vg}/${name}`), ...repairs);
      await pair.resume();
    }
    await pair.assertHealthy();
  }
}

async function reportPool({ machine }: Pair, what: string): Promise<void> {
  const pool = (await listThin(machine.host)).pools.find(({ vg }) => vg === "far-vg");
  console.log(`${what}: data ${pool?.dataPercent} %, metadata ${pool?.metadataPercent} %, ${pool?.health}`);
}

function removeCopy({ machine }: Pair): Promise<void> {
  return removeLvs(machine.host, [{ vg: "far-vg", name: "tmx_part" }]);
}

/** Fills the target's pool, first up to the limit, and then without one. */
export async function fullData(pair: Pair): Promise<void> {
  const { machine } = pair;
  await pair.format({ target: "-L 48m -c 64k" });
  await machine.sh("echo 2 >/sys/module/dm_thin_pool/parameters/no_space_timeout");
  await pair.fill();
  await pair.sync();
  await pair.fill();
  for (const limitPercent of [90, 200]) {
    await assert.rejects(pair.sync({ limitPercent }), { code: "E_COPY_ROOM" });
    await reportPool(pair, `limit ${limitPercent}`);
    await removeCopy(pair);
    await reportPool(pair, "copy removed");
    await pair.assertHealthy();
  }
}

/** The transfer stops at its limit, and then another guest uses up the metadata. */
export async function fullMetadata(pair: Pair): Promise<void> {
  const { machine } = await pair.format({ mib: 128, target: "-L 20g -c 64k -Zn --poolmetadatasize 4m" });
  await pair.write(20);
  await pair.sync();
  await pair.write(1500, "4k");
  await pair.take();
  // Each snapshot makes the following writes copy the leaves of the other guest's tree.
  await machine.sh("lvcreate -y -V 4g -n other far-vg/data");
  const used = async () => Number(await machine.sh("lvs --noheadings -o metadata_percent far-vg/data"));
  pair.mib = 4096;
  await pair.write(20_000, "4k", "/dev/far-vg/other");
  await machine.sh("for n in $(seq 9); do lvcreate -s -kn -n other$n far-vg/other; done");
  let other = 0;
  const consume = (count: number) => pair.write(count, "4k", `/dev/far-vg/other${++other}`);
  while ((await used()) < 55) await consume(300);
  const limitPercent = (await used()) + 0.2;
  await assert.rejects(pair.send({ limitPercent }), { code: "E_COPY_ROOM" });
  await reportPool(pair, `limit ${limitPercent}`);
  await assert.rejects(async () => {
    for (;;) await consume(300);
  });
  await reportPool(pair, "filled by another guest");
  // The pool is now read-only or has failed, depending on when the kernel last wrote its metadata.
  await pair.reboot().catch(async (error) => {
    console.log(String(error));
    await machine.sh("lvconvert -y --repair far-vg/data; lvchange -ay far-vg/data");
  });
  await reportPool(pair, "after a reboot");
  await machine.sh("lvextend --poolmetadatasize +16m far-vg/data");
  await reportPool(pair, "metadata extended");
  await pair.assertEqual();
  await pair.send();
  await pair.assertHealthy();
}

/** Takes snapshots with many tags until LVM's own metadata is full. */
export async function fullGroup(pair: Pair): Promise<void> {
  const { host } = (await pair.format({ mib: 8 })).machine;
  const report = async (what: string) =>
    console.log(
      what,
      (await listThin(host)).pools.find(({ vg }) => vg === "pve")?.groupPercent,
      "%",
      await pair.machine.sh("vgs --noheadings --units b -o vg_mda_size,vg_mda_free pve"),
    );
  const take = (id: number, count: number) => {
    const tags = Array.from({ length: count }, (_, at) => `${at}=`.padEnd(250, "x"));
    return snapshotLvs(host, [{ origin: DISK, name: `tmx_tagged${id}`, tags, as: "sealed" }]);
  };
  await pair.sync();
  await report("new:");
  for (let id = 0; id < 10; id++) await take(id, 1);
  await report("ten snapshots with 250 bytes of tags:");
  await assert.rejects(async () => {
    for (let id = 10; id < 100; id++) await take(id, 100);
  });
  await report("the next 25 kB were refused:");
  await removeLvs(host, [{ vg: "pve", name: "tmx_tagged10" }]);
  await pair.assertHealthy();
}

/** Somebody kills a snapshot of Proxmox at the worst moment, and the owner follows the advice of `doctor`. */
export async function advice(pair: Pair): Promise<void> {
  const { machine } = await pair.format({ mib: 8 });
  await pair.sync();
  await machine.sh(
    `strace -o /run/trace -e trace=ioctl lvcreate -s -n snap_a $1; lvremove -f pve/snap_a
     when=$(grep -n DM_TARGET_MSG /run/trace | tail -1 | cut -d: -f1)
     ! strace -o /dev/null -e inject=ioctl:error=EIO:signal=KILL:when=$when lvcreate -s -n snap_a $1`,
    DEVICE,
  );
  assert.deepEqual(await pair.repair(), []);
  // The monitor's sandbox has no writable directory.
  await machine.sh("mount -o remount,ro /run");
  const [listing, { stdout }] = [await listThin(machine.host), await machine.run(POOL_STATUS)];
  await machine.sh("mount -o remount,rw /run");
  const troubles = listing.pools.flatMap((pool) => poolTroubles(pool, listing, stdout));
  assert.equal(troubles.length, 2);
  for (const [command] of troubles.flatMap(({ fix }) => [...fix.matchAll(/(?:dmsetup|lvcreate) [^;]+/g)]))
    console.log(command, (await machine.run(["sh", "-c", command])).stderr);
  await pair.assertHealthy();
}

/** Cuts the power while a guest writes and flushes: first without any snapshot, then with one and with a reservation. */
export async function duringWrites(pair: Pair, count = 3): Promise<void> {
  const { machine } = await pair.format({ mib: 4096, source: "-L 8g -c 64k" });
  console.log(await machine.sh("lvmconfig --typeconfig full global/thin_check_options"));
  for (let cut = 0; cut < 2 * count; cut++) {
    const isShared = cut >= count;
    if (isShared) {
      await pair.take();
      await machine.sh("dmsetup message pve-data-tpool 0 reserve_metadata_snap");
    }
    const writing = Promise.allSettled([
      machine.sh(
        "dd if=/dev/zero of=$1 bs=4k seek=$2 count=100000 conv=fsync",
        DEVICE,
        (cut % count) * 100_000,
      ),
      machine.sh("while :; do dmsetup status pve-data-tpool; sync $1 & done >/dev/null", DEVICE),
    ]);
    await Bun.sleep(5_000);
    const outcome = await pair.reboot().then(
      () => "the pool activates",
      () =>
        machine
          .sh(
            `exec 2>&1; lvchange -ay --config 'global/thin_check_options=["--clear-needs-check-flag"]' pve/data $1`,
            DEVICE,
          )
          .then((text) => `it activates only with --clear-needs-check-flag: ${text.match(/.*leak.*/g)}`),
    );
    await writing;
    console.log(isShared ? "snapshot and reservation:" : "no snapshot:", outcome);
    if (isShared) await machine.sh("dmsetup message pve-data-tpool 0 release_metadata_snap");
  }
}
