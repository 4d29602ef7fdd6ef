/** The storages of type lvmthin on a host with `lvm: true`. tailmox changes their volumes itself, so only LVM has their list. */

import { z } from "zod";
import { run } from "../../../src/host/run.ts";
import { PveError } from "../errors.ts";
import { exists, readSections } from "../node/files.ts";
import type { PveNode } from "../node/pve-node.ts";

const report = z.object({
  report: z.tuple([
    z.object({
      lv: z.array(
        z.object({
          lv_name: z.string(),
          pool_lv: z.string(),
          lv_size: z.coerce.number(),
          data_percent: z.coerce.number(),
          lv_time: z.coerce.number(),
        }),
      ),
    }),
  ]),
});

export function hasLvm(node: PveNode): Promise<boolean> {
  return exists(node, "/usr/lib/lab-zfs/lvm.sh");
}

/** Returns undefined for a storage whose volumes are only records. */
export async function realThinPool(node: PveNode, storage: string): Promise<ThinPool | undefined> {
  if (!(await hasLvm(node))) return undefined;
  const entry = (await readSections(node, "/etc/pve/storage.cfg")).find(({ id }) => id === storage);
  return entry?.type === "lvmthin" ? new ThinPool(entry.vgname ?? "", entry.thinpool ?? "") : undefined;
}

class ThinPool {
  constructor(
    private readonly vg: string,
    private readonly name: string,
  ) {}

  async volumes() {
    return (await this.list()).flatMap(
      ({ lv_name: name, pool_lv: pool, lv_size: size, used, lv_time: ctime }) => {
        const vmid = Number(/^(?:vm|base)-(\d+)-/.exec(name)?.[1]);
        return pool === this.name && vmid
          ? { name, vmid, format: "raw" as const, size, used, ctime, snapshots: [] }
          : [];
      },
    );
  }

  async space() {
    const pool = (await this.list()).find(({ lv_name }) => lv_name === this.name);
    return pool && { total: pool.lv_size, used: pool.used, avail: pool.lv_size - pool.used };
  }

  async create({ name, size }: { readonly name: string; readonly size: number }): Promise<void> {
    const pool = `${this.vg}/${this.name}`;
    const argv = [
      "lvcreate",
      "-aly",
      "-V",
      `${Math.ceil(size / 1024)}k`,
      "--name",
      name,
      "--thinpool",
      pool,
    ] as const;
    await lvm(argv, `lvcreate '${this.vg}/${name}' error`);
  }

  async remove(name: string): Promise<void> {
    await lvm(["lvremove", "-f", `${this.vg}/${name}`], `lvremove '${this.vg}/${name}' error`);
  }

  /** Returns the volume's device. */
  async activate(name: string): Promise<string> {
    await lvm(["lvchange", "-ay", "-K", `${this.vg}/${name}`], `activating LV '${this.vg}/${name}' failed`);
    return `/dev/${this.vg}/${name}`;
  }

  private async list() {
    const format = [
      "--reportformat",
      "json",
      "--units",
      "b",
      "--nosuffix",
      "--config",
      'report/time_format="%s"',
    ];
    const text = await lvm(
      ["lvs", ...format, "-o", "lv_name,pool_lv,lv_size,data_percent,lv_time", this.vg],
      "lvs error",
    );
    const [{ lv }] = report.parse(JSON.parse(text)).report;
    return lv.map((one) => ({ ...one, used: Math.floor((one.data_percent * one.lv_size) / 100) }));
  }
}

async function lvm(argv: readonly [string, ...string[]], what: string): Promise<string> {
  const { exitCode, stdout, stderr } = await run(argv, { timeoutMs: 120_000 });
  if (exitCode !== 0) throw new PveError(`${what}: ${stderr.trimEnd()}`);
  return stdout;
}
