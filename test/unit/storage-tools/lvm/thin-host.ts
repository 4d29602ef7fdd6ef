import { rmSync } from "node:fs";
import { basename } from "node:path";
import { parseArgs } from "node:util";
import { openGate } from "../../../../src/host/gate.ts";
import { type Argv, type Host, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { type RunResult, run } from "../../../../src/host/run.ts";
import { spawn } from "../../../../src/host/spawn.ts";
import { filesByCommand } from "../../../../src/host/ssh.ts";
import { RUN_LVM, THIN_BLOCKS } from "../../../../src/storage-tools/lvm/programs.ts";
import { CHUNK, FilePool } from "./file-pool.ts";
import DEVICE from "./thin-device.pl" with { type: "text" };

/** No volume is larger. */
export const CAPACITY = 6 * 2 ** 20;
const ZEROS = Buffer.alloc(CAPACITY);

export interface Volume {
  /** This and `chunks` include what lies beyond the end of a volume that was shrunk. */
  readonly data: Buffer;
  /** The pool's chunk for each of the volume's, or 0 for none. */
  readonly chunks: number[];
  readonly external?: { readonly device: string; readonly data: Buffer } | undefined;
  size: number;
  tags: string[];
  isReadOnly: boolean;
}

export const contentsOf = ({ data, size }: Volume) => data.subarray(0, size);

/**
 * A host with the pool pve/data, on which transfer.ts runs the real scripts. It plays LVM's commands itself, and
 * thin-device.pl plays the kernel for the volume that is being written.
 */
export class ThinHost {
  readonly host: Host;
  readonly files: FilePool;
  /** The next receiver is killed at this write, discard or flush, counted from 1. */
  killAtStep = 0;
  /** This LVM command fails, counted from 1. */
  failAtCommand = 0;
  private readonly volumes = new Map<string, Volume>();
  private readonly traits;
  private unflushed: { readonly name: string; readonly data: Buffer; readonly mapped: string } | undefined;
  private lastChunk = 0;

  constructor(name: string, { chunk = CHUNK, isZeroing = true, ignoresDiscards = false } = {}) {
    this.traits = { chunk, isZeroing, ignoresDiscards };
    this.files = new FilePool({ chunk, isZeroing });
    const transport = { name, run: (argv: Argv) => this.run(argv), spawn: this.spawn.bind(this) };
    const files = filesByCommand(name, transport.run, "");
    this.host = openHost({ ...transport, ...files }, openGate(noJournal), noJournal);
  }

  [Symbol.dispose](): void {
    this.files[Symbol.dispose]();
  }

  find(name: string): Volume | undefined {
    return this.volumes.get(basename(name));
  }

  get(name: string): Volume {
    const volume = this.find(name);
    if (!volume) throw new Error(`Failed to find logical volume "${name}"`);
    return volume;
  }

  /** The scripts see a volume as it was at this call. */
  put(name: string, volume: Volume): Volume {
    const { data, size, chunks, tags, external } = volume;
    this.volumes.set(name, volume);
    this.files.add(name, data, { size, chunks, tags: tags.join(), external: external?.device });
    return volume;
  }

  remove(name: string): void {
    this.get(name);
    this.volumes.delete(name);
    for (const folder of ["lv", "dev/pve"]) rmSync(`${this.files.dir}/${folder}/${name}`);
    if (this.unflushed?.name === name) this.unflushed = undefined;
  }

  blank(size: number, external?: Volume["external"]): Volume {
    const chunks = Array.from({ length: Math.ceil(CAPACITY / this.traits.chunk) }, () => 0);
    return {
      data: Buffer.from(external?.data ?? ZEROS),
      chunks,
      external,
      size,
      tags: [],
      isReadOnly: false,
    };
  }

  snapshot(origin: Volume, tags: string[], isReadOnly: boolean): Volume {
    return { ...origin, data: Buffer.from(origin.data), chunks: [...origin.chunks], tags, isReadOnly };
  }

  write(volume: Volume, at: number, data: Uint8Array): void {
    const { chunk } = this.traits;
    volume.data.set(data, at);
    for (let index = Math.floor(at / chunk); index * chunk < at + data.length; index++)
      volume.chunks[index] = ++this.lastChunk;
  }

  discard({ data, chunks, external }: Volume, from: number, to: number): void {
    const { chunk } = this.traits;
    for (let index = Math.ceil(from / chunk); (index + 1) * chunk <= to; index++) {
      chunks[index] = 0;
      (external?.data ?? ZEROS).copy(data, index * chunk, index * chunk, (index + 1) * chunk);
    }
  }

  /** Each mapping and each block that the last receiver has not flushed stays only if `stays` says so. */
  cutPower(stays: () => boolean): void {
    if (!this.unflushed) return;
    const [{ name, data, mapped }, { chunk }] = [this.unflushed, this.traits];
    const volume = this.get(name);
    for (let index = 0; index * chunk < volume.size; index++) {
      const [start, end] = [index * chunk, Math.min(volume.size, (index + 1) * chunk)];
      const wasMapped = mapped[index] === "1";
      if (wasMapped !== (volume.chunks[index] !== 0) && !stays()) {
        volume.chunks[index] = wasMapped ? ++this.lastChunk : 0;
        data.copy(volume.data, start, start, end);
      } else if (volume.chunks[index])
        for (let at = start; at < end; at += 4096) {
          if (stays()) continue;
          if (!wasMapped && this.isDirty(volume)) volume.data.fill("?", at, at + 4096);
          else data.copy(volume.data, at, at, at + 4096);
        }
    }
    this.unflushed = undefined;
    this.put(name, volume);
  }

  /** Whether a new chunk has old data of other volumes. */
  private isDirty({ external }: Volume): boolean {
    return !this.traits.isZeroing && !external;
  }

  private spawn(argv: Argv, signal?: AbortSignal) {
    const args = argv.slice(THIN_BLOCKS.length);
    if (args[0] !== "receive") return spawn(this.files.argv(THIN_BLOCKS, ...args), signal);
    const { files, traits } = this;
    const name = basename(args[1] ?? "");
    const volume = this.get(name);
    const mapped = volume.chunks.map((one) => (one ? 1 : 0)).join("");
    const flushed = this.unflushed?.name === name ? this.unflushed : { data: contentsOf(volume), mapped };
    files.write("mapped", mapped);
    files.write("flushed", flushed.data);
    files.write("flushed-mapped", flushed.mapped);
    files.write("behind", volume.external?.data ?? ZEROS);
    files.prelude = `$main::DEVICE = { dir => '${files.dir}', volume => 'dev/pve/${name}', chunk => ${traits.chunk},
      steps => ${this.killAtStep}, is_dirty => ${Number(this.isDirty(volume))},
      ignores_discards => ${Number(traits.ignoresDiscards)} };\n${DEVICE}`;
    const child = spawn(files.argv(THIN_BLOCKS, ...args), signal);
    [files.prelude, this.killAtStep] = ["", 0];
    const ended = child.ended.then((result) => {
      files.read(`dev/pve/${name}`).copy(volume.data);
      for (const [index, digit] of [...String(files.read("mapped"))].entries())
        volume.chunks[index] = digit === "1" ? ++this.lastChunk : 0;
      volume.tags = String(files.read(`lv/${name}`)).match(/(?<=[|,])[\w.]+=[^,|\n]+/g) ?? [];
      this.unflushed = { name, data: files.read("flushed"), mapped: String(files.read("flushed-mapped")) };
      this.put(name, volume);
      return result;
    });
    return { ...child, ended };
  }

  private async run(argv: Argv): Promise<RunResult> {
    const args = argv.slice(THIN_BLOCKS.length);
    if (argv[2] === THIN_BLOCKS[2]) return run(this.files.argv(THIN_BLOCKS, ...args));
    const result = { argv, exitCode: 0, stdout: "", stderr: "", timedOut: false, durationMs: 0 };
    if (argv[0] === "lvs") return { ...result, stdout: this.list(argv[argv.indexOf("-o") + 1] ?? "") };
    if (argv[2] !== RUN_LVM[2]) throw new Error(`${argv[0]} is not played`);
    for (const command of args.join(" ").split(" ; ")) {
      if (--this.failAtCommand === 0) return { ...result, exitCode: 1, stderr: "the power is off" };
      this.lvm(command.split(" "));
    }
    return result;
  }

  private list(fields: string): string {
    const { chunk, isZeroing } = this.traits;
    const rows: Record<string, string | number>[] = [
      { lv_name: "data", lv_attr: `twi-aot${isZeroing ? "z" : "-"}--`, lv_size: 2 ** 30, chunk_size: chunk },
      ...[...this.volumes].map(([name, { size, tags, isReadOnly }]) => ({
        ...{ lv_name: name, lv_attr: `V${isReadOnly ? "r" : "w"}i---tz-k`, lv_size: size },
        ...{ pool_lv: "data", lv_tags: tags.toSorted().join() },
      })),
    ];
    const cells = (row: (typeof rows)[number]) =>
      fields.split(",").map((field) => (field === "vg_name" ? "pve" : (row[field] ?? "")));
    return rows.map((row) => `  ${cells(row).join("|")}\n`).join("");
  }

  private lvm([program, ...args]: readonly string[]): void {
    const { values, positionals } = parseArgs({ args, options: OPTIONS, allowPositionals: true });
    const { name = "", addtag = [], deltag = [], permission } = values;
    const target = basename(positionals[0] ?? "");
    const size = Number.parseInt(values.size ?? values.virtualsize ?? "", 10);
    if (program === "lvcreate") {
      if (this.find(name)) throw new Error(`Logical Volume "${name}" already exists`);
      this.put(name, this.snapshot(target ? this.get(target) : this.blank(size), addtag, permission === "r"));
    } else if (program === "lvremove") this.remove(target);
    else {
      const volume = this.get(target);
      if (program === "lvextend") volume.size = size;
      if (permission) volume.isReadOnly = permission === "r";
      volume.tags = [...new Set([...volume.tags.filter((tag) => !deltag.includes(tag)), ...addtag])];
      if (this.unflushed?.name === target && program === "lvextend") this.unflushed = undefined;
      this.put(target, volume);
    }
  }
}

const valued = (short: string) => ({ type: "string", short }) as const;
const flag = (short: string) => ({ type: "boolean", short }) as const;
const OPTIONS = {
  ...{ name: valued("n"), permission: valued("p"), skip: valued("k"), activate: valued("a") },
  ...{ virtualsize: valued("V"), size: valued("L"), thinpool: valued("T") },
  ...{ snapshot: flag("s"), force: flag("f") },
  addtag: { type: "string", multiple: true },
  deltag: { type: "string", multiple: true },
} as const;
