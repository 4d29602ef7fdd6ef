import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { openGate } from "../../../../src/host/gate.ts";
import { type Argv, openHost } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { run } from "../../../../src/host/run.ts";
import { THIN_BLOCKS, thinFailure } from "../../../../src/storage-tools/lvm/programs.ts";

export const CHUNK = 65_536;

const MOCKS = {
  lvs: 'for lv in lv/*; do cat "$lv"; done',
  lvchange: `[ "$3" != --deltag ] || sed -i "s/,$4$//; s/,$4,/,/; s/$/,$6/" "lv/$(basename "$7")"`,
  lvcreate: "",
  lvremove: "",
  lvmconfig: 'echo "locking_dir=\\"$PWD/run\\""',
  vgcfgbackup: 'cp group "$3"',
  dmsetup: `case "$1 $4" in
    status*) echo "0 9 thin-pool 7 $(cat use) $(cat held) $(cat mode)";;
    table*) cat "table/$2";;
    info*) cat "$5";;
    *reserve*) echo 1 >held;;
    *release*) echo - >held;;
  esac`,
};

interface VolumeOptions {
  readonly tags?: string;
  readonly size?: number;
  readonly transaction?: number;
  /** The pool's chunk for each of the volume's, or 0 for none. By default they follow from the contents. */
  readonly chunks?: readonly number[];
  /** The device number of its external origin. */
  readonly external?: string | undefined;
}

/**
 * The pool pve/data as plain files, for the real scripts: the volumes, metadata in the kernel's format, and mocks of
 * LVM's programs. Chunks with equal contents count as shared. research/thin/ runs the scripts on a real pool.
 */
export class FilePool {
  readonly dir = mkdtempSync(join(tmpdir(), "tailmox-thin-"));
  /** How many snapshots the pool has taken. The next `add` stores it. */
  snapshotTime = 0;
  private readonly blocks: Buffer[] = [Buffer.alloc(0), Buffer.alloc(0)];
  private readonly nodes = new Map<string, number>();
  private readonly roots: Entry[] = [];
  private readonly chunk: number;
  private readonly capacity: number;
  /** Perl code that precedes each script. */
  prelude = "";

  /** By default a node holds four entries, so that small volumes have deep trees. The kernel's hold 252. */
  constructor({ chunk = CHUNK, isZeroing = true, capacity = 4 } = {}) {
    [this.chunk, this.capacity] = [chunk, capacity];
    const features = isZeroing ? "0" : "1 skip_block_zeroing";
    this.write("table/pve-data-tpool", `0 9 thin-pool 1:1 1:2 ${chunk / 512} 0 ${features}\n`);
    for (const [name, script] of Object.entries(MOCKS)) this.mock(name, script);
    for (const name of ["log", "run/x", "var/lib/x", "dev/mapper/pve-data-tpool"]) this.write(name, "");
    for (const [name, text] of Object.entries({
      use: "1/1000 1/1000",
      held: "-\n",
      mode: "rw",
      open: "1",
      suspended: "Active",
    }))
      this.write(name, text);
  }

  [Symbol.dispose](): void {
    rmSync(this.dir, { recursive: true });
  }

  mock(name: string, script: string): void {
    this.write(`bin/${name}`, `#!/bin/sh\ncd ${this.dir}\necho "${name} $*" >>log\n${script}\n`);
  }

  write(path: string, content: string | Uint8Array): void {
    mkdirSync(dirname(join(this.dir, path)), { recursive: true });
    writeFileSync(join(this.dir, path), content, { mode: 0o755 });
  }

  read(path: string): Buffer {
    return readFileSync(join(this.dir, path));
  }

  /** Thin IDs count from 1. With a smaller `size`, the volume has been shrunk and keeps its mappings. */
  add(name: string, data: Buffer, options: VolumeOptions = {}): void {
    const { tags = `id=${name}`, size = data.length, transaction = 7, chunks, external = "" } = options;
    const id = this.roots.length + 1;
    this.write(`dev/pve/${name}`, data.subarray(0, size));
    this.write(`lv/${name}`, `  pve/${name}|data|${id}|${id}|${size}|uuid-${name}||Vri-aotz-k|${tags}\n`);
    this.write(`table/pve-${name.replaceAll("-", "--")}`, `0 ${size / 512} thin 1:3 ${id} ${external}\n`);
    const mappings = (chunks ?? this.chunksOf(data)).flatMap((one, at): Entry[] =>
      one ? [[at, one * 2 ** 24]] : [],
    );
    this.roots.push([id, this.tree(mappings)]);
    const [root, details] = [this.tree(this.roots), this.tree([[id, 0, transaction, 0]])];
    const fields: Entry[] = [
      [32, 27_022_010],
      [40, 2 + this.snapshotTime * 2 ** 32],
      [320, root],
      [328, details],
      [336, this.chunk / 512],
    ];
    for (const number of [0, 1]) this.blocks[number] = block(number, 160_774, 0, fields);
    this.write("dev/mapper/pve-data_tmeta", Buffer.concat(this.blocks));
  }

  /** Changes a word of a block of the metadata, and gives the block a right checksum. */
  patchMetadata(number: number, at: number, word: number): void {
    const data = this.blocks[number] ?? Buffer.alloc(0);
    data.writeUInt32LE(word, at);
    withChecksum(data, number < 2 ? 160_774 : 121_107);
    this.write("dev/mapper/pve-data_tmeta", Buffer.concat(this.blocks));
  }

  private chunksOf(data: Buffer): number[] {
    return Array.from({ length: Math.ceil(data.length / this.chunk) }, (_, at) => {
      const chunk = data.subarray(at * this.chunk, (at + 1) * this.chunk);
      return chunk.some(Boolean) ? Bun.hash.crc32(chunk) : 0;
    });
  }

  private tree(entries: readonly Entry[], flags = 2): number {
    const { capacity } = this;
    if (entries.length > capacity) {
      const children = entries.flatMap(([key], at): Entry[] =>
        at % capacity ? [] : [[key, this.tree(entries.slice(at, at + capacity), flags)]],
      );
      return this.tree(children, 1);
    }
    const number = this.nodes.get(`${flags} ${entries}`) ?? this.blocks.length;
    this.nodes.set(`${flags} ${entries}`, number);
    this.blocks[number] ??= block(number, 121_107, flags, [
      [
        16,
        entries.length + capacity * 2 ** 32,
        8 * ((entries[0]?.length ?? 2) - 1),
        ...entries.map(([key]) => key),
      ],
      [32 + 8 * capacity, ...entries.flatMap(([, ...value]) => value)],
    ]);
    return number;
  }

  /** The script can reach neither this machine's devices nor its LVM. Not every file system has direct I/O. */
  argv(program: readonly [string, string, string, "--"], ...args: string[]): Argv {
    const script = program[2]
      .replace(/(?<=['"])\/(?=dev\/(?!null)|run|sys\/|var\/lib)/g, `${this.dir}/`)
      .replace(":/usr/sbin:/sbin", "")
      .replace("Fcntl::O_DIRECT()", "0");
    return ["env", `PATH=${this.dir}/bin:/usr/bin:/bin`, "perl", "-e", this.prelude + script, "--", ...args];
  }

  run(...args: string[]) {
    return run(this.argv(THIN_BLOCKS, ...args));
  }

  end(...args: string[]) {
    const access = localTransport("pve1");
    const host = openHost(access, openGate(noJournal), noJournal);
    return {
      host,
      access,
      argv: this.argv(THIN_BLOCKS, ...args),
      failure: thinFailure.bind(null, "pve1", "it"),
    };
  }
}

/** A key or an offset, followed by values of 64 bits. */
type Entry = readonly [number, ...number[]];

function block(number: number, salt: number, flags: number, fields: readonly Entry[]): Buffer {
  const data = Buffer.alloc(4096);
  data.writeUInt32LE(flags, 4);
  data.writeUInt32LE(number, 8);
  for (const [at, ...values] of fields)
    for (const [index, value] of values.entries()) data.writeBigUInt64LE(BigInt(value), at + 8 * index);
  return withChecksum(data, salt);
}

function withChecksum(data: Buffer, salt: number): Buffer {
  let crc = ~0;
  for (const byte of data.subarray(4)) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  data.writeInt32LE(crc ^ salt, 0);
  return data;
}
