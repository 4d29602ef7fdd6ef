import { describe, expect, test } from "bun:test";
import type { Reader } from "../../../src/host/host.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { backedUpDisks } from "../../../src/pve/guests/backups.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import { readBackups } from "../../../src/versions/backups.ts";

const STORAGES = parseSections(`dir: local
\tpath /var/lib/vz
\tcontent iso,backup

pbs: vault
\tserver 100.64.0.9
\tcontent backup

nfs: nas
\tserver 192.168.1.5
\tcontent backup
\tnodes pve1
`);
const VM = "name: mail\nscsi0: local-lvm:vm-100-disk-0,size=8G\nsmbios1: uuid=aaaa-1111\n";
const CONTAINER =
  "hostname: dns\nnet0: name=eth0,hwaddr=BC:24:11:00:00:01\nrootfs: local-lvm:vm-100-disk-0\n";
const guestOf = (text: string) =>
  setupOf({ id: "100", home: "pve1", ha: undefined, tool: text.includes("rootfs") ? "pct" : "qm" }, text, []);

/** A node that sees these backups of guest 100 on "vault". The last is the newest. */
function nodeWith(backups: readonly { config?: string; entry?: object }[] | "down", name = "pve2") {
  const asked: string[] = [];
  const answer = (line: string) => {
    if (backups === "down") return undefined;
    if (line.includes("/storage "))
      return [{ storage: "local-lvm", type: "lvmthin", content: "images", active: 1, avail: 2 ** 40 }];
    if (line.includes("extractconfig")) return backups[Number(/100\/(\d+)/.exec(line)?.[1])]?.config;
    return backups.map(({ config = "", entry }, index) => ({
      volid: `vault:backup/vm/100/${index}`,
      vmid: 100,
      subtype: config.includes("rootfs") ? "lxc" : "qemu",
      ctime: 1000 + index,
      size: 4096,
      ...entry,
    }));
  };
  const node: Reader = {
    name,
    text: async () => undefined,
    list: async () => [],
    run: async (argv) => {
      asked.push(argv.join(" "));
      const json = JSON.stringify(answer(argv.join(" ")));
      const result = { argv, timedOut: false, durationMs: 1, stdout: json ?? "" };
      return { ...result, exitCode: json ? 0 : 255, stderr: json ? "" : "no route to host" };
    },
  };
  return { node, asked };
}

async function read(text: string, backups: Parameters<typeof nodeWith>[0]) {
  const found = (await readBackups([nodeWith(backups).node], STORAGES, [guestOf(text)])).get("pve2");
  return { ...found, backup: found?.newest.get("100"), why: found?.skipped.get("100") };
}

describe("readBackups", () => {
  test("finds the newest backup, and asks neither an empty nor an unavailable storage", async () => {
    const { node, asked } = nodeWith([{ config: VM }, { config: VM }]);
    const found = await readBackups([node], STORAGES, [guestOf(VM)]);
    expect(found.get("pve2")?.newest.get("100")).toMatchObject({
      volid: "vault:backup/vm/100/1",
      timeMs: 1_001_000,
      bytes: 4096,
      isPbs: true,
      target: { storageId: "local-lvm", needBytes: 8 * 2 ** 30 },
    });
    expect(asked).toHaveLength(3);
  });

  test("reads the configuration in a shared backup once for all nodes", async () => {
    const nodes = ["pve2", "pve3"].map((name) => nodeWith([{ config: VM }], name));
    const found = await readBackups(
      nodes.map(({ node }) => node),
      STORAGES,
      [guestOf(VM)],
    );
    expect([...found.values()].map(({ newest }) => newest.size)).toEqual([1, 1]);
    expect(nodes.flatMap(({ asked }) => asked).filter((line) => /extractconfig/.test(line))).toHaveLength(1);
  });

  test.each([
    ["is corrupt", { config: VM, entry: { verification: { state: "failed" } } }, /failed its verification/],
    ["cannot be read", {}, /could not be read: .*no route to host/],
    ["is of another VM", { config: VM.replace("aaaa", "bbbb") }, /another guest/],
  ])("takes an older backup if the newest %s, and says so", async (_, newest, reason) => {
    const { backup, why } = await read(VM, [{ config: VM }, newest]);
    expect(backup?.volid).toEndWith("/0");
    expect(why).toMatch(reason);
  });

  test("ignores a backup that is still being written, and a container with the VMID of a VM", async () => {
    const { backup, why } = await read(VM, [{ config: VM, entry: { size: 1 } }, { config: CONTAINER }]);
    expect([backup, why]).toEqual([undefined, undefined]);
  });

  test("recognizes a container by its MAC address and not by its name", async () => {
    expect((await read(CONTAINER, [{ config: CONTAINER.replace("dns", "old") }])).backup).toBeDefined();
    expect((await read(CONTAINER, [{ config: CONTAINER.replace(":01", ":02") }])).backup).toBeUndefined();
  });

  test("reports a storage that cannot be listed", async () => {
    expect((await read(VM, "down")).unreadable?.get("vault")).toContain("no route to host");
  });
});

describe("backedUpDisks", () => {
  const disks = async (present: string, saved: string) => {
    const { backup } = await read(present, [{ config: saved }]);
    return backup && Object.fromEntries(backedUpDisks(guestOf(present), backup));
  };

  test("leaves out a disk with backup=0 and one that was added later", async () => {
    const saved = `${VM}scsi1: local-lvm:vm-100-disk-1,backup=0\n`;
    expect(await disks(`${saved}scsi2: local-lvm:vm-100-disk-2\n`, saved)).toEqual({ scsi0: "scsi0" });
  });

  test("includes only the mount points with backup=1", async () => {
    const text = `${CONTAINER}mp0: a:vm-100-disk-1,mp=/a\nmp1: a:vm-100-disk-2,mp=/b,backup=1\nmp2: /srv,mp=/c,backup=1\n`;
    expect(await disks(text, text)).toEqual({ rootfs: "rootfs", mp1: "mp1" });
  });

  test("follows a disk to another bus or storage", async () => {
    const reattached = `${VM.replace("scsi0", "virtio0")}scsi0: local-lvm:vm-100-disk-1\n`;
    expect(await disks(reattached, VM)).toEqual({ virtio0: "scsi0" });
    expect(await disks(VM.replace("local-lvm", "fast"), VM)).toEqual({ scsi0: "scsi0" });
  });
});
