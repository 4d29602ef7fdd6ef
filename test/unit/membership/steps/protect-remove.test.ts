import { afterEach, expect, test } from "bun:test";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { protect, removeRoot, root, SYNCED } from "./protect-script.ts";

afterEach(removeRoot);

const HELD = {
  snapshots: `${SYNCED}rpool/data/vm-100-disk-0@recv-7-1\t1\nrpool/data/vm-101-disk-0@daily\t1\n`,
  holds: "rpool/data/vm-100-disk-0@recv-7-1\ttailmox\ttoday\nrpool/data/vm-101-disk-0@daily\tbackup\ttoday\n",
  "etc/systemd/system/tailmox-protect.service": "",
};
const hasUnit = () => existsSync(join(root, "etc/systemd/system/tailmox-protect.service"));

test("removal refuses on a cluster node that has holds, and keeps the protection running", async () => {
  const { exitCode, stderr, log } = await protect("remove", HELD);
  expect([exitCode, hasUnit(), log.at(-1)]).toEqual([1, true, "systemctl start tailmox-protect.service"]);
  expect(stderr).toEndWith(": rpool/data/vm-100-disk-0@recv-7-1\n");
});

test("removal releases the holds of a standalone host, and only those of tailmox", async () => {
  const { exitCode, log } = await protect("remove", { ...HELD, "etc/corosync/corosync.conf": undefined });
  expect([exitCode, hasUnit()]).toEqual([0, false]);
  expect(log.filter((line) => line.startsWith("zfs"))).toEqual([
    "zfs destroy -d rpool/data/vm-100-disk-0@recv-7-1",
    "zfs release tailmox rpool/data/vm-100-disk-0@recv-7-1",
  ]);
});

test("removal refuses while changes to /etc/pve have yet to be put back", async () => {
  const { exitCode, log } = await protect("remove", { "run/tailmox/lost-period": "" });
  expect([exitCode, log]).toEqual([1, []]);
});

test("remove refuses while changes to /etc/pve are set aside", async () => {
  const { exitCode, log } = await protect("remove", { "var/lib/tailmox/periods/set-aside/index.json": "" });
  expect([exitCode, log]).toEqual([1, []]);
});

const STANDALONE = { "etc/corosync/corosync.conf": undefined };

test.each(["snapshots", "holds"])("removal refuses if the %s cannot be read", async (name) => {
  const { exitCode } = await protect("remove", { ...HELD, [name]: undefined });
  expect([exitCode, hasUnit()]).toEqual([1, true]);
});

test("removal releases a snapshot of the owner's without destroying it", async () => {
  const daily = "rpool/data/vm-101-disk-0@daily";
  const { log } = await protect("remove", { ...HELD, ...STANDALONE, holds: `${daily}\ttailmox\ttoday\n` });
  expect(log.filter((line) => line.startsWith("zfs"))).toEqual([`zfs release tailmox ${daily}`]);
});

test.each([
  ["a cluster node", {}, ["authkey.key", "tailmox-period-pve2_1_a"]],
  ["a standalone host", STANDALONE, ["authkey.key"]],
])("removal deletes the marks of periods only outside a cluster: %s", async (_, files, left) => {
  await protect("remove", {
    ...files,
    "etc/pve/priv/authkey.key": "",
    "etc/pve/priv/tailmox-period-pve2_1_a": "",
  });
  expect(readdirSync(join(root, "etc/pve/priv")).sort()).toEqual(left);
});

test.each(["tailmox-protect.service", "tailmox-compare.service"])(
  "removal keeps a mask of %s",
  async (unit) => {
    const { exitCode } = await protect("remove", {
      "etc/systemd/system/tailmox-protect.service": "[Unit]\n",
      "etc/systemd/system/tailmox-compare.service": "[Unit]\n",
      // `protect` writes only plain files, so the first call of systemctl makes the link.
      "bin/systemctl": `#!/bin/sh\n[ "$1" != stop ] || ln -sf /dev/null etc/systemd/system/${unit}\n`,
    });
    expect([exitCode, readdirSync(join(root, "etc/systemd/system"))]).toEqual([0, [unit]]);
  },
);
