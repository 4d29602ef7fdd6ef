/** Attempts to get a wrong copy. */

import assert from "node:assert/strict";
import { clearMmp, removeLvs, snapshotLvs } from "../../src/storage-tools/lvm/lvm.ts";
import { differingBytes, digestLv, unsharedBytes } from "../../src/storage-tools/lvm/transfer.ts";
import { DEVICE, DISK, GROUPS, type Options, type Pair } from "./pair.ts";

export function cutAfter(bytes: number, then?: () => Promise<unknown>): Options {
  return {
    async *through(stream) {
      let left = bytes;
      for await (const chunk of stream) {
        yield chunk;
        left -= chunk.length;
        if (left > 0) continue;
        await then?.();
        throw new Error("the link is down");
      }
    },
  };
}

export async function copies(pair: Pair, count?: number): Promise<void> {
  const { machine } = pair;
  const check = async (what: string, sent: Promise<number>) => {
    console.log(`  ${what}: ${await sent} bytes`);
    await pair.assertEqual();
  };
  for (const [source, target] of [
    ["-c 64k", "-c 192k -Zn"],
    ["-c 64k", "-c 64k"],
    ["-c 256k -Zn", "-c 2m -Zn --discards ignore"],
  ].slice(0, count)) {
    console.log(`from ${source} to ${target}`);
    await pair.format({ source: `-L 240m ${source}`, target: `-L 240m ${target}` });
    await machine.sh("lvcreate -y -V 220m -n old far-vg/data");
    await pair.fill(220, "/dev/far-vg/old");
    await machine.sh("lvremove -f far-vg/old; vgchange -an far-vg; rm -f /etc/lvm/archive/*");
    await pair.write(60);
    await check("first copy", pair.sync());
    await pair.write(60);
    await check("increment", pair.sync());
    assert.equal(await machine.sh("ls /etc/lvm/archive"), "");
    await pair.write(20);
    await check("lost base", pair.sync({ base: undefined, similar: `tmx_${pair.arrived}` }));
    await machine.sh(
      "lvchange -an $1; lvreduce -f -L 16m $1 || lvreduce -f --fs ignore -L 16m $1; lvchange -ay $1",
      DEVICE,
    );
    await check("shrunk", pair.sync());
    await machine.sh("lvextend -L 40m $1", DEVICE);
    await check("grown", pair.sync());
    await pair.fill(24);
    await pair.take();
    await assert.rejects(pair.send(cutAfter(16e6)));
    await check("resumed after 16 of 25 MB", pair.send());
    await machine.sh("lvremove -f $1; lvcreate -y -V 40m -n vm-100-disk-0 pve/data", DEVICE);
    await pair.write(30);
    await check("created again", pair.sync());
    const name = `tmx_${pair.arrived}`;
    assert.equal(
      new Set(await Promise.all(GROUPS.map((vg) => digestLv(machine.host, { vg, name })))).size,
      1,
    );
    assert.equal(await differingBytes(machine.host, DISK, { vg: "pve", name }), 0);
    await pair.write(1, "4k");
    assert.ok((await differingBytes(machine.host, DISK, { vg: "pve", name })) >= 4096);
    await pair.assertHealthy();
  }
}

/** The disk reads the chunks that it lacks from another volume, and later from a second one. */
export async function external(pair: Pair): Promise<void> {
  const { machine } = await pair.format();
  const check = async (what: string, options?: Options) => {
    console.log(`  ${what}: ${await pair.sync(options)} bytes`);
    await pair.assertEqual();
    const name = `tmx_${pair.arrived}`;
    const digests = await Promise.all(GROUPS.map((vg) => digestLv(machine.host, { vg, name })));
    assert.equal(new Set(digests).size, 1);
  };
  for (const origin of ["first", "second"]) {
    await machine.sh("lvremove -f $1; lvcreate -y -L 32m -n vm-100-disk-0 pve", DEVICE);
    await pair.fill(24);
    await machine.sh("lvconvert -y --type thin --thinpool pve/data --originname $1 $2", origin, DEVICE);
    await check(`on the ${origin} origin`);
    console.log(await machine.sh("dmsetup table pve-vm--100--disk--0; lvs -o name,origin,attr pve"));
    await pair.write(30);
    await check("increment");
  }
  await machine.sh("blkdiscard -f -l 8M $1; lvextend -L 40m $1", DEVICE);
  await check("discarded and grown");
  await check("lost base", { base: undefined, similar: `tmx_${pair.arrived}` });
  await machine.sh("lvremove -f $1; lvcreate -y -V 40m -n vm-100-disk-0 pve/data", DEVICE);
  await check("without an origin");
}

/** A container's file system is mounted, and has a file that it has not written to the disk. */
export async function container(pair: Pair): Promise<void> {
  const { machine } = await pair.format();
  await machine.sh("mkfs.ext4 -q -O mmp $1; mount $1 /mnt; echo kept >/mnt/file", DEVICE);
  await pair.sync();
  const disk = { ...DISK, vg: "far-vg" };
  await snapshotLvs(machine.host, [{ origin: { vg: "far-vg", name: "tmx_1" }, name: DISK.name, as: "disk" }]);
  const started = performance.now();
  assert.ok(await clearMmp(machine.host, disk));
  assert.equal(await machine.sh("mount /dev/far-vg/vm-100-disk-0 /media; cat /media/file"), "kept");
  console.log(`mounted after ${Math.round(performance.now() - started)} ms`);
  await assert.rejects(removeLvs(machine.host, [disk]));
  await machine.sh("umount /media /mnt; e2fsck -fn /dev/far-vg/vm-100-disk-0");
}

/** Trees of three levels, which grow and collapse, must give the differences that thin_delta finds. */
export async function trees(pair: Pair): Promise<void> {
  const { machine } = await pair.format({
    mib: 16384,
    source: "-L 20g -c 64k -Zn --discards nopassdown --poolmetadatasize 64m",
  });
  const discard = (from: number, mib: number) => () =>
    machine.sh("blkdiscard -f -o $1M -l $2M $3", from, mib, DEVICE);
  const write = (count: number) => () => pair.write(count, "4k");
  await pair.take();
  for (const change of [
    write(100),
    write(2000),
    write(75_000),
    write(50),
    discard(999, 3000),
    () => pair.write(300),
    discard(40, 16_000),
    write(500),
  ]) {
    await change();
    await pair.take();
    for (const old of new Set([pair.taken - 1, Math.min(4, pair.taken - 1), 1])) {
      const xml = await machine.sh(
        `dmsetup message pve-data-tpool 0 reserve_metadata_snap; thin_delta -m --snap1 $1 --snap2 $2 /dev/mapper/pve-data_tmeta >/tmp/delta
         dmsetup message pve-data-tpool 0 release_metadata_snap; cat /tmp/delta`,
        old + 1,
        pair.taken + 1,
      );
      const chunks = [...xml.matchAll(/<(?:different|\w+_only) .*length="(\d+)"/g)].reduce(
        (sum, [, length]) => sum + Number(length),
        0,
      );
      const ours = await unsharedBytes(
        machine.host,
        { vg: "pve", name: `tmx_${pair.taken}` },
        { vg: "pve", name: `tmx_${old}` },
      );
      assert.equal(ours, chunks * 65_536);
      console.log(`${old} to ${pair.taken}: ${chunks} chunks`);
    }
  }
}

/** Each version builds on the last. During every tenth sync, the guest writes and Proxmox's commands run. */
export async function soak(pair: Pair, count = 1000): Promise<void> {
  const { machine } = await pair.format({ mib: 64, target: "-L 1g -c 256k" });
  await pair.fill(48);
  for (let round = 1; round <= count; round++) {
    await pair.write(8);
    const backup =
      "lvcreate -n snap_vzdump -pr -s $1; lvchange -ay -K $2; dd if=/dev/$2 of=/dev/null bs=1M; lvremove -f $2";
    const others =
      round % 10
        ? []
        : [
            pair.write(40),
            machine.sh(backup, DEVICE, "pve/snap_vzdump"),
            pair.useAsProxmox("far-vg"),
            pair.repair().then((repairs) => assert.deepEqual(repairs, [])),
          ];
    await Promise.all([pair.sync(), ...others]);
    if (round % 10 === 0) await pair.assertEqual();
    if (round % 50 !== 0 && round < count) continue;
    await pair.assertHealthy();
    console.log(round, await machine.sh("dmsetup status --target thin-pool | cut -d' ' -f1,5-8 | xargs"));
  }
}
