import { expect, test } from "bun:test";
import { symlinkSync } from "node:fs";
import { basename } from "node:path";
import type { Reader } from "../../../../src/host/host.ts";
import { run, waitFor } from "../../../../src/host/run.ts";
import { partialName } from "../../../../src/storage/thin/layout.ts";
import { poolTroubles } from "../../../../src/storage-tools/lvm/health.ts";
import { listThin } from "../../../../src/storage-tools/lvm/list.ts";
import { REPAIR_POOL, RUN_LVM } from "../../../../src/storage-tools/lvm/programs.ts";
import { thinObstacles } from "../../../../src/storage-tools/lvm/support.ts";
import { CHUNK, FilePool } from "./file-pool.ts";

test("an LVM command has its own scope and outlives a SIGKILL of our process group, and the next does not begin", async () => {
  using pool = new FilePool();
  pool.write("run/systemd/system/x", "");
  pool.mock("systemd-run", 'shift 5; exec "$@"');
  pool.mock("lvcreate", "kill -KILL -$PPID; sleep 0.2; echo warning >&2; echo finished >>log");
  await run(pool.argv(RUN_LVM, "lvcreate", "one", ";", "lvcreate", "two"), { ownSession: true });
  expect(await waitFor(10_000, 20, async () => pool.read("log").includes("finished"))).toBe(true);
  expect(String(pool.read("log"))).toMatch(
    /^systemd-run .*--scope .*\nlvcreate --config backup\/archive=0 one\nfinished\n$/,
  );
});

test.each([
  ["Cannot create new thin volume, free space in thin pool pve/data reached threshold.", 0, 2],
  ["Failed to update pool pve/data.", 1, 1],
])("after '%s', the threshold is overridden only if it was the cause", async (message, status, attempts) => {
  using pool = new FilePool();
  pool.mock(
    "lvcreate",
    `case $2 in *autoextend_threshold=100) ;; *) echo "  ${message}" >&2; exit 5 ;; esac`,
  );
  expect((await run(pool.argv(RUN_LVM, "lvcreate", "one"))).exitCode).toBe(status);
  expect(String(pool.read("log")).match(/^lvcreate --config backup\/archive=0 .*one$/gm)).toHaveLength(
    attempts,
  );
});

/** LVM has queued the creation of a volume. The kernel is at transaction 7, and has the thin ID 1. */
function interrupted({
  name = basename(partialName("lvmthin:local-lvm/tmx_1")),
  id = 1,
  created = 7,
  transaction = 8,
}): FilePool {
  const pool = new FilePool();
  pool.add("disk", Buffer.alloc(CHUNK), { transaction: created });
  const sections = {
    data: `transaction_id = ${transaction}\ncreate = "${name}"`,
    [name]: `device_id = ${id}\norigin = "vm-100-disk-0"`,
  };
  pool.write(
    "group",
    Object.entries(sections)
      .map(([lv, text]) => `\t\t${lv} {\n${text}\n\t\t}\n`)
      .join(""),
  );
  pool.write("dev/mapper/pve-vm--100--disk--0", "");
  return pool;
}

async function repair(pool: FilePool): Promise<[number | null, string[]]> {
  const { exitCode } = await run(pool.argv(REPAIR_POOL, "pve/data"));
  return [exitCode, String(pool.read("log")).match(/resume|set_transaction_id.*|release|lvremove/g) ?? []];
}

test.each<[string, Parameters<typeof interrupted>[0], number, string[]]>([
  ["before the kernel had it", { id: 2 }, 0, ["resume", "lvremove"]],
  ["after the kernel had it", {}, 0, ["resume", "set_transaction_id 7 8", "lvremove"]],
  ["after its transaction", { transaction: 7 }, 0, ["resume"]],
  ["and whose ID belongs to an older volume", { created: 3 }, 1, ["resume"]],
  ["and is Proxmox's", { name: "snap_vm-100-disk-0_a" }, 0, []],
])(
  "a snapshot that was interrupted %s gets only the repair that is safe",
  async (_, state, status, steps) => {
    using pool = interrupted(state);
    pool.write("suspended", "Suspended");
    expect(await repair(pool)).toEqual([status, steps]);
  },
);

test.each([
  ["5", "1", true],
  ["intended", "1", true],
  ["intended", "2", false],
  ["4", "1", false],
  ["", "1", false],
])("reservation 5 with the record '%s' and %s readers is released: %p", async (record, readers, isOurs) => {
  using pool = interrupted({ transaction: 7 });
  pool.write("held", "5");
  pool.write("open", readers);
  pool.write("var/lib/tailmox/thin-reservations/x", "");
  if (record) symlinkSync(record, `${pool.dir}/var/lib/tailmox/thin-reservations/pve-data`);
  expect(await repair(pool)).toEqual([0, isOurs ? ["release"] : []]);
  expect((await pool.run("unshared", "pve/disk")).exitCode).toBe(isOurs ? 0 : 1);
});

function printing(stdout: string, exitCode = 0): Reader {
  const result = { stdout, exitCode, stderr: "", timedOut: false, durationMs: 0 };
  return {
    name: "pve1",
    run: async (argv) => ({ argv, ...result }),
    text: async () => "",
    list: async () => [],
  };
}

test("the listing and the kernel's status show what is wrong with a pool", async () => {
  const listing = await listThin(
    printing(`  my-vg|data|twi-aotzD-|a|4194304|||1|100.00|10.50|4194304|65536|8||1000|490
  my-vg|root|-wi-ao----|b|4194304|||1||||0|||1000|490
  my-vg|vm-100-disk-0|Vwi-sotz--|c|4194304|data||1|50.00|||0|0|a=1,b|1000|490\n`),
  );
  expect(listing).toMatchObject({
    pools: [{ health: "full", metadataPercent: 10.5 }],
    lvs: [{ mappedBytes: 2 ** 21, tags: ["a=1", "b"] }],
  });
  const troubles = listing.pools.flatMap((pool) =>
    poolTroubles(pool, listing, "my--vg-data-tpool: 0 9 thin-pool 7 1/9 9/9 5 rw"),
  );
  expect(troubles.map(({ kind }) => kind)).toEqual(["suspended", "blocked", "reserved"]);
});

test("only a host without LVM counts as empty when lvs fails", async () => {
  expect(await listThin(printing("", 127))).toEqual({ pools: [], lvs: [] });
  for (const host of [printing("", 5), printing("pve|data")])
    await expect(listThin(host)).rejects.toMatchObject({ code: "E_COPY_FAILED" });
});

test.each<[string, string[], boolean[]]>([
  ["free of", ["6.8.12-31-pve", "7.0.12-1-pve", "7.2.0-1-pve", "6.12.88+deb13-amd64"], []],
  [
    "affected by",
    ["6.8.12-30-pve", "6.5.13-6-pve", "6.14.11-9-bpo12-pve", "6.17.2-1-pve", "7.0.2-6-pve"],
    [true],
  ],
  ["perhaps affected by", ["6.17.13-21-pve", "7.0.6-2-pve", "6.1.0-40-amd64", "odd"], [false]],
])("kernels that are %s CVE-2026-46107 are recognized", async (_, releases, certainty) => {
  for (const release of releases)
    expect((await thinObstacles(printing(`${release}\n`))).map(({ isCertain }) => isCertain)).toEqual(
      certainty,
    );
});
