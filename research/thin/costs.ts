/** The figures of docs/dev/evidence/README.md#lvm-thin. */

import assert from "node:assert/strict";
import { basename, join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { THIN_BLOCKS } from "../../src/storage-tools/lvm/programs.ts";
import { outputOf, paced } from "../../src/storage-tools/pipe.ts";
import FRAGMENTED from "./fragmented.pl" with { type: "text" };
import { DEVICE, type Pair } from "./pair.ts";

async function seconds(work: () => Promise<unknown>): Promise<number> {
  const started = performance.now();
  await work();
  return Math.round(performance.now() - started) / 1000;
}

/** Makes the same writes to a thin volume and to a zvol with Proxmox's defaults, and sends both at 20 Mbit/s. */
export async function againstZfs(pair: Pair): Promise<void> {
  const { machine } = await pair.format({ mib: 256 });
  await machine.sh(
    "zpool create -m none -o ashift=12 -O compression=on tank /dev/ubdc; zfs create -s -b 16k -V 256M tank/disk; sleep 2",
  );
  const writes: Record<string, (device: string) => Promise<unknown>> = {
    "first sync, 256 MiB of random data": (device) => pair.fill(256, device),
    "no change": async () => undefined,
    "1000 scattered writes of 4 KiB": (device) => pair.write(1000, "4k", device, 1),
    "32 MiB of random data in one piece": (device) => pair.fill(32, device),
    "32 MiB of programs and text": (device) =>
      machine.sh("tar c /usr | dd of=$1 bs=1M count=32 iflag=fullblock conv=fsync", device),
    "a discard of 64 MiB": (device) => machine.sh("blkdiscard -f -o 64M -l 64M $1", device),
  };
  for (const [what, write] of Object.entries(writes)) {
    for (const device of [DEVICE, "/dev/zd0"]) await write(device);
    const base = pair.taken ? ["-I", `@${pair.taken}`] : [];
    let [thin, zfs] = [0, 0];
    const thinSeconds = await seconds(async () => {
      thin = await pair.sync({ through: (stream) => paced(stream, 20) });
    });
    const zfsSeconds = await seconds(async () => {
      await machine.sh("zfs snapshot tank/disk@$1", pair.taken);
      const stream = outputOf({
        host: machine.host,
        access: "read-only",
        argv: ["zfs", "send", "-Rp", ...base, `tank/disk@${pair.taken}`],
      });
      for await (const chunk of paced(stream, 20)) zfs += chunk.length;
    });
    console.log(`${what}: thin ${thin} bytes in ${thinSeconds} s, ZFS ${zfs} bytes in ${zfsSeconds} s`);
  }
  await pair.assertEqual();
}

/** The same changes on two full disks, of which one is ten times as large. */
export async function tenTimes(pair: Pair): Promise<void> {
  for (const mib of [32, 320]) {
    const { machine } = await pair.format({ mib, source: "-L 4g -c 64k", target: "-L 4g -c 64k" });
    await machine.sh(
      "perl -e 'print 1 x 2**20 for 1..shift' $2 | dd of=$1 bs=1M iflag=fullblock oflag=direct",
      DEVICE,
      mib,
    );
    console.log(`${mib} MiB: first sync in ${await seconds(() => pair.sync())} s`);
    for (const seed of [1, 2, 3]) {
      await pair.write(100, "4k", DEVICE, seed);
      console.log(`  in ${await seconds(async () => console.log(`  ${await pair.sync()} bytes`))} s`);
    }
  }
}

/** What a snapshot costs the guest. The disk's own counters do not depend on the speed of this kernel. */
export async function underSnapshot(pair: Pair): Promise<void> {
  const { machine } = await pair.format({ mib: 256, source: "-L 3g -c 64k" });
  const counters = async () =>
    (await machine.sh("cat /sys/block/ubda/stat")).split(/ +/).map((count) => Number(count) / 2048);
  const writes = {
    "256 MiB in order": () =>
      machine.sh("dd if=/dev/zero of=$1 bs=1M count=256 oflag=direct conv=fsync", DEVICE),
    "1000 times 4 KiB": () => pair.write(1000, "4k", DEVICE, 1),
  };
  await pair.fill();
  for (const [what, write] of Object.entries(writes))
    for (let round = 0; round < 3; round++) {
      console.log(`snapshot in ${await seconds(() => pair.take())} s`);
      for (const state of ["shared", "no longer shared"]) {
        const [before, time, after] = [await counters(), await seconds(write), await counters()];
        const [read, written] = [2, 6].map((field) => Math.round((after[field] ?? 0) - (before[field] ?? 0)));
        console.log(`  ${what}, ${state}: ${time} s, the disk read ${read} MiB and wrote ${written} MiB`);
      }
    }
}

/**
 * A full volume of 2 TiB in which no two chunks are neighbours, and a snapshot that differs in 1000 chunks. Only the
 * metadata exists. It is read outside the user-mode kernel, where thin_delta would not fit into the memory.
 */
export async function fragmented({ machine: { root, work } }: Pair, gib = 2048): Promise<void> {
  const file = `/${basename(work)}/pve-data_tmeta`;
  const inRoot = (...argv: string[]) => runOk(["chroot", root, ...argv], { timeoutMs: 3_600_000 });
  await inRoot(
    "sh",
    "-ec",
    'truncate -s 4G $1; perl -e "$2" $3 >$1.xml; thin_restore -q -i $1.xml -o $1; rm $1.xml',
    "sh",
    file,
    FRAGMENTED,
    String(gib),
  );
  const script = THIN_BLOCKS[2]
    .replaceAll("/dev/mapper/", `/${basename(work)}/`)
    .replace(
      /main\(.*\n$/,
      () =>
        "store_ranges(\\*STDOUT, open_metadata('pve/data', 0), 0, 2**50, map { +{ id => $_, backing => '' } } @ARGV);",
    );
  const commands = {
    "first sync": ["perl", "-e", script, "1"],
    increment: ["perl", "-e", script, "2", "1"],
    thin_delta: ["thin_delta", "--snap1", "1", "--snap2", "2", file],
  };
  for (const [what, argv] of Object.entries(commands)) {
    const format = "%M KiB, %e s, CPU %U + %S s, %I sectors read";
    await inRoot(
      "sh",
      "-ec",
      'exec "$@" >$0',
      `${file}.out`,
      "/usr/bin/time",
      "-o",
      `${file}.time`,
      "-f",
      format,
      ...argv,
    );
    if (what === "increment") assert.equal(Bun.file(join(root, `${file}.out`)).size, 16 * 1000);
    console.log(`${what}: ${(await Bun.file(join(root, `${file}.time`)).text()).trim()}`);
  }
}
