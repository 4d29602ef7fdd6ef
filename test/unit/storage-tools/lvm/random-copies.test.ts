/** Random histories of a disk, copied with the real scripts. TAILMOX_COPIES=100-200 plays other seeds. */

import { expect, test } from "bun:test";
import { createCipheriv } from "node:crypto";
import { UserError } from "../../../../src/errors.ts";
import { digestLv, transferLv } from "../../../../src/storage-tools/lvm/transfer.ts";
import { seededRandom } from "../../lab/fabric/seeded-random.ts";
import { CHUNK } from "./file-pool.ts";
import { CAPACITY, contentsOf, ThinHost, type Volume } from "./thin-host.ts";

const [FIRST = 1, LAST = FIRST] = (process.env.TAILMOX_COPIES ?? "1-12").split("-").map(Number);
const VERSIONS = 5;
const BLOCK = 4096;
const EXTENT = 4 * CHUNK;
const COPY = "part";

class History {
  readonly log: string[] = [];
  private readonly random: () => number;
  private from: ThinHost;
  private to: ThinHost;
  private disk: Volume;
  private taken = 0;
  /** The newest version that both hosts have. */
  private shared: string | undefined;

  constructor(seed: number) {
    this.random = seededRandom(seed);
    [this.from, this.to] = [this.newHost("pve1"), this.newHost("pve2")];
    this.disk = this.newDisk();
  }

  [Symbol.dispose](): void {
    for (const host of [this.from, this.to]) host[Symbol.dispose]();
  }

  private below = (end: number) => Math.floor(this.random() * end);
  private chance = (share: number) => this.random() < share;
  private newSize = () => CAPACITY - EXTENT * this.below(12);

  private bytes(length: number): Buffer {
    const key = Buffer.alloc(16, String(this.random()));
    return createCipheriv("aes-128-ctr", key, key).update(Buffer.alloc(length));
  }

  private newHost(name: string): ThinHost {
    const chunk = CHUNK * (1 + this.below(4));
    const traits = { chunk, isZeroing: this.chance(0.7), ignoresDiscards: this.chance(0.2) };
    this.log.push(`${name} has ${JSON.stringify(traits)}`);
    return new ThinHost(name, traits);
  }

  private newDisk(): Volume {
    const external = this.chance(0.3)
      ? {
          device: `9:${this.taken}`,
          data: this.bytes(CAPACITY).fill(0, CAPACITY / 2, CAPACITY / 2 + 10 * CHUNK),
        }
      : undefined;
    const disk = this.from.blank(this.newSize(), external);
    if (this.chance(0.8)) this.from.write(disk, 0, this.bytes(disk.size));
    this.log.push(`a new disk of ${disk.size} bytes, with the external origin ${external?.device}`);
    return disk;
  }

  private change(): void {
    const { from, disk } = this;
    const length = BLOCK * (1 + this.below(this.chance(0.5) ? 8 : 400));
    const place = this.random();
    const at =
      place < 0.1
        ? 0
        : disk.size - length - (place < 0.3 ? 0 : BLOCK * this.below((disk.size - length) / BLOCK));
    const kind = ["write", "write", "zero", "zero", "rewrite", "discard", "discard"][this.below(7)];
    this.log.push(`${kind} ${length} bytes at ${at}`);
    if (kind === "discard") from.discard(disk, at, at + length);
    else if (kind === "rewrite") from.write(disk, at, disk.data.subarray(at, at + length));
    else from.write(disk, at, kind === "zero" ? Buffer.alloc(length) : this.bytes(length));
  }

  private take(): string {
    if (this.chance(0.08)) this.disk = this.newDisk();
    else if (this.chance(0.1)) this.disk.size = this.newSize();
    else if (this.chance(0.2)) this.disk.size = Math.min(CAPACITY, this.disk.size + EXTENT * this.below(10));
    if (this.chance(0.3)) this.from.write(this.disk, 0, this.bytes(this.disk.size));
    for (let count = this.below(16); count > 0; count--) this.change();
    if (this.chance(0.4)) {
      this.log.push("discard the end");
      this.from.discard(this.disk, this.disk.size - BLOCK * this.below(400), this.disk.size);
    }
    const name = `v${++this.taken}`;
    this.log.push(`take ${name} with ${this.disk.size} bytes`);
    this.from.put(name, this.from.snapshot(this.disk, [`id=${name}`], true));
    return name;
  }

  /** Returns whether the copy is complete. */
  private async send(name: string, basis: string, isDisturbed: boolean): Promise<boolean> {
    const { from, to, shared } = this;
    const fault = isDisturbed ? ["link", "link", "kill", "lvm"][this.below(4)] : undefined;
    // The faults depend on no timing, so that a seed can be played again.
    const share = fault === "link" ? Math.sqrt(this.random()) : 1;
    to.killAtStep = fault === "kill" ? 1 + this.below(12) : 0;
    to.failAtCommand = fault === "lvm" ? 1 + this.below(4) : 0;
    this.log.push(`send ${name} by ${basis}: ${[fault, share, to.killAtStep, to.failAtCommand]}`);
    try {
      await transferLv({
        ...{ from: from.host, to: to.host, pool: { vg: "pve", name: "data" }, name: COPY, limitPercent: 90 },
        source: { vg: "pve", name, identity: `id=${name}` },
        tags: [`id=${name}`],
        base:
          shared && basis === "base"
            ? { onSource: shared, onTarget: shared, identity: `id=${shared}` }
            : undefined,
        similar: basis === "sums" ? shared : undefined,
        async *through(stream) {
          const whole = Buffer.concat(await Array.fromAsync(stream));
          yield whole.subarray(0, Math.floor(share * whole.length));
        },
      });
      return true;
    } catch (error) {
      if (!fault || !(error instanceof UserError)) throw error;
      return false;
    }
  }

  /** Whatever has happened, the copy is right as far as its tags say. */
  private check(isComplete: boolean): void {
    const copy = this.to.find(COPY);
    const tag = (name: string) =>
      copy?.tags
        .find((one) => one.startsWith(`tmx.copy.${name}=`))
        ?.split("=")
        .at(-1);
    if (isComplete) expect([copy?.isReadOnly, tag("of")]).toEqual([true, `v${this.taken}`]);
    if (!copy) return;
    const end = copy.isReadOnly ? CAPACITY : Number(tag("at") ?? 0);
    const [ours, theirs] = [contentsOf(copy), contentsOf(this.from.get(tag("of") ?? ""))];
    this.log.push(`the copy has ${copy.tags}`);
    expect(ours.subarray(0, end).equals(theirs.subarray(0, end))).toBe(true);
  }

  async sync(): Promise<void> {
    const anyBasis = () => ["base", "base", "base", "base", "sums", "sums", "nothing"][this.below(7)] ?? "";
    let [name, basis] = [this.take(), anyBasis()];
    for (let faults = this.below(4); ; faults--) {
      const isComplete = await this.send(name, basis, faults > 0);
      const luck = seededRandom(this.below(1e9));
      if (this.chance(0.7)) this.to.cutPower(() => luck() < 0.5);
      this.check(isComplete);
      if (isComplete) break;
      if (this.chance(0.35)) name = this.take();
      if (this.chance(0.2)) basis = anyBasis();
    }
    this.to.put(name, this.to.get(COPY));
    this.to.remove(COPY);
    this.shared = name;
    if (this.chance(0.3)) await this.compare(name);
    if (this.chance(0.25)) {
      this.log.push("the guest moves to the other host");
      [this.from, this.to] = [this.to, this.from];
      this.disk = this.from.snapshot(this.from.get(name), [], false);
    }
  }

  private async compare(name: string): Promise<void> {
    const start = CHUNK * this.below(40);
    const range = [start, start + CHUNK * (1 + this.below(80))] as const;
    const digestOn = ({ host }: ThinHost) => digestLv(host, { vg: "pve", name }, undefined, range);
    expect(await digestOn(this.to)).toBe(await digestOn(this.from));
  }
}

test.each(Array.from({ length: LAST - FIRST + 1 }, (_, index) => FIRST + index))(
  "every copy and every checkpoint is exact in history %d",
  async (seed) => {
    using history = new History(seed);
    try {
      for (let count = 0; count < VERSIONS; count++) await history.sync();
    } catch (error) {
      console.error(history.log.join("\n"));
      throw error;
    }
  },
);
