import { expect, test } from "bun:test";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { CONFIG_PROBES, parseGuestConfigs } from "../../../../src/cluster/guests/guest-configs.ts";
import { failbackNodeOf } from "../../../../src/cluster/guests/left-out.ts";
import { NODE_PROBES } from "../../../../src/placement/node-facts.ts";

/** Runs the real probe on a directory that plays /etc/pve. */
async function probe(
  files: Readonly<Record<string, string>>,
  argv: readonly string[] = CONFIG_PROBES.guestConfigs.argv,
) {
  const root = await mkdtemp(join(tmpdir(), "tailmox-configs-"));
  try {
    for (const [path, text] of Object.entries(files)) {
      await mkdir(dirname(join(root, path)), { recursive: true });
      await writeFile(join(root, path), text);
    }
    const result = Bun.spawnSync(argv.map((arg) => arg.replaceAll("/etc/pve", root)));
    const stdout = result.stdout.toString().replaceAll(root, "/etc/pve");
    return {
      stdout,
      configs: parseGuestConfigs(new Map([["guestConfigs", { exitCode: result.exitCode ?? -1, stdout }]])),
    };
  } finally {
    await rm(root, { recursive: true });
  }
}

test("the probe reads the guests of all nodes with their pending changes, and no secrets", async () => {
  const { stdout, configs } = await probe({
    ".vmlist": "{}",
    "storage.cfg": "zfspool: tank\n\tpool tank\n\ntruenas: nas\n\tapi_key hunter2",
    "ha/resources.cfg": "ct: 101\n",
    "nodes/pve1/qemu-server/100.conf":
      "#root password hunter2\nname: web\ncipassword: hunter2\nargs: -object secret,data=hunter2 -bios /srv/b\n" +
      "/not/a/path\nscsi0: tank:vm-100-disk-0\n\n[old]\ncores: 2\nsnaptime: 1700\n\n[PENDING]\ncores: 4\n",
    "nodes/pve2/lxc/101.conf":
      "hostname: db\nenv: TOKEN=hunter2\nlxc.environment = A=hunter2\nlxc.hook.mount: /bin/login hunter2",
  });
  expect(stdout).not.toContain("hunter2");
  expect(stdout).toContain("-bios /srv/b");
  const [vm, container] = configs?.guests.toSorted((a, b) => Number(a.id) - Number(b.id)) ?? [];
  expect(vm).toMatchObject({
    home: "pve1",
    tool: "qm",
    name: "web",
    disks: [{ dataset: "tank/vm-100-disk-0" }],
  });
  expect(vm?.sections).toEqual(new Map([["PENDING", new Map([["cores", "4"]])]]));
  expect(configs?.snapshots?.get("100")).toEqual([{ name: "old", timeMs: 1_700_000 }]);
  expect(container).toMatchObject({ id: "101", home: "pve2", tool: "pct", ha: "started" });
});

test("the probe tells where a guest has failed over from, without its recorded secrets", async () => {
  const original = { name: "web", args: '-k "hunter2\\" ,"name":"hunter2"', description: "hunter2" };
  const adjustments = [{ key: "hookscript", was: "hunter2", value: "hunter2", why: "hunter2" }];
  const records = [{ guest: "100", tool: "qm", node: "pve1", atMs: 5, original, adjustments }];
  const { stdout, configs } = await probe({
    ".vmlist": "{}",
    "tailmox-adjustments.json": JSON.stringify({ schemaVersion: 1, records }),
    "nodes/pve2/qemu-server/100.conf": "name: web\n",
  });
  expect(stdout).not.toContain("hunter2");
  const known = { adjustments: configs?.adjustments ?? [], failovers: [] };
  expect(configs?.guests.map((guest) => failbackNodeOf(known, guest))).toEqual(["pve1"]);
});

test("the probe of files, which other monitors receive, prints paths but no command lines", async () => {
  const files = {
    ".vmlist": "{}",
    "nodes/pve1/qemu-server/100.conf":
      "args: -drive file=/nonexistent/d -k hunter2 -object secret,data=/hunter2",
    "nodes/pve1/lxc/101.conf":
      "lxc.hook.mount: /nonexistent/up -u me:hunter2 /hunter2\nmp0: /nonexistent/my films,mp=/x",
  };
  const { stdout } = await probe(files, NODE_PROBES.nodeFiles.argv);
  expect(stdout).not.toContain("hunter2");
  for (const name of ["d", "up", "my films"]) expect(stdout).toContain(`absent - /nonexistent/${name}\n`);
});

test("an unmounted /etc/pve is not taken for a cluster without guests", async () => {
  expect((await probe({})).configs).toBeUndefined();
});
