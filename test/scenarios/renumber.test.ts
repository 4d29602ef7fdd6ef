import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { takeDown } from "../../lab/down.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { restoreLab } from "../../lab/machines/snapshot.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, fixtureOf, STARTABLE } from "./fixture.ts";

const NAME = "proof-renumber";
const scenario = parseScenario(
  {
    name: NAME,
    summary: "a standalone host with guests",
    tailnet: "none",
    sites: [{ name: "a" }],
    hosts: [{ name: "pve1", site: "a", release: "pve9" }],
  },
  NAME,
);

/** What the tests are about: VM 105; 106 beside it stays as it is. */
const GUESTS = `
printf 'dir: local\\n\\tpath /var/lib/vz\\n\\tcontent images,iso,backup\\n' > /etc/pve/storage.cfg
qm create 105 --name shop ${STARTABLE} --startup order=3 --scsi0 local:0.0078125,format=qcow2 --scsi1 local:0.0078125,format=qcow2
qm create 106 --name other ${STARTABLE} --scsi0 local:0.0078125,format=raw
qm snapshot 105 before
for disk in 105/vm-105-disk-0.qcow2 105/vm-105-disk-1.qcow2 106/vm-106-disk-0.raw; do
  head -c 64K /dev/urandom >> /var/lib/vz/images/$disk
done
mkdir -p /etc/pve/firewall
printf '[OPTIONS]\\nenable: 1\\n' > /etc/pve/firewall/105.fw
printf 'vzdump: nightly\\n\\tschedule 02:00\\n\\tstorage local\\n\\tvmid 105,106\\n\\nvzdump: rest\\n\\tall 1\\n\\texclude 105\\n' > /etc/pve/jobs.cfg
printf 'user:root@pam:1:0:::::::\\npool:web:the 105 shop:106,105:local:\\nacl:1:/vms/105:root@pam:PVEAdmin:\\n' > /etc/pve/user.cfg
sync
`;

/** Shell conditions on the host, in the order in which they come true: how far it has got. */
const MOMENTS = {
  "the old number is locked": "grep -q '^lock: migrate' /etc/pve/qemu-server/105.conf",
  "the new number is taken": "test -e /etc/pve/qemu-server/110.conf",
  "one disk is renamed": "test -e /var/lib/vz/images/110/vm-110-disk-0.qcow2",
  "all disks are renamed": "test -e /var/lib/vz/images/110/vm-110-disk-1.qcow2",
  "the firewall follows": "test -e /etc/pve/firewall/110.fw",
  "the configuration follows": "grep -q '^name: shop' /etc/pve/qemu-server/110.conf",
  "backup jobs follow": "grep -q 110 /etc/pve/jobs.cfg",
  "rights follow": "grep -q 110 /etc/pve/user.cfg",
  "the old configuration is gone": "! test -e /etc/pve/qemu-server/105.conf",
};

/** A SIGKILL at each change is in test/unit/membership/steps/renumber-cut-short.test.ts. */
describeLab("a stopped guest of a standalone host gets another number", () => {
  let fixture: Fixture;
  /** By its old number, before. */
  let disks: string;
  let config: string;

  const sh = (script: string) => fixture.sh("pve1", script);
  const program = (...words: string[]) => `BUN_BE_BUN=1 tailmox run /root/renumber.js ${words.join(" ")}`;

  beforeAll(async () => {
    await takeDown(planLab(NAME, scenario));
    fixture = fixtureOf(await labUp(NAME, scenario));
    const built = await Bun.build({
      entrypoints: [join(import.meta.dir, "renumber-program.ts")],
      target: "bun",
    });
    const text = (await built.outputs[0]?.text()) ?? "";
    await writeHostFile(fixture.plan, fixture.host("pve1"), "/root/renumber.js", text, 0o600);
    await sh(`set -e; ${GUESTS}`);
    [disks, config] = [await digests(), await sh("cat /etc/pve/qemu-server/105.conf")];
    await fixture.keep("guests");
  });
  afterAll(() => takeDown(planLab(NAME, scenario)));

  const digests = () => sh("cd /var/lib/vz/images && find . -type f | sort | xargs sha256sum");
  const back = async () => {
    await restoreLab(fixture.plan, "guests");
    await untilUp();
    expect(await digests()).toBe(disks);
  };
  const renumbered = (text: string) =>
    text.replaceAll("105/vm-105-", "110/vm-110-").split("\n").filter(Boolean).sort();

  /** Everything that names it, its disks' bytes, and that it starts. */
  async function expectRenumbered(): Promise<void> {
    expect(await sh("cat /etc/pve/qemu-server/110.conf")).toBe(
      config.replaceAll("105/vm-105-", "110/vm-110-"),
    );
    expect((await digests()).split("\n").filter(Boolean).sort()).toEqual(renumbered(disks));
    const files = (await sh("ls /etc/pve/qemu-server /etc/pve/firewall")).split("\n");
    expect(files.filter((name) => /^\d/.test(name)).sort()).toEqual(["106.conf", "110.conf", "110.fw"]);
    const jobs = await sh("grep -E 'vmid|exclude' /etc/pve/jobs.cfg");
    expect(jobs).toBe("\tvmid 110,106\n\texclude 110\n");
    const users = await sh("grep -E '^(pool|acl)' /etc/pve/user.cfg");
    expect(users).toBe("pool:web:the 105 shop:106,110:local:\nacl:1:/vms/110:root@pam:PVEAdmin:\n");
    await sh("qm start 110 && qm status 110 | grep -q running && qm stop 110");
    expect(await sh("qm listsnapshot 110")).toContain("before");
  }

  test("with its disks, snapshot, firewall, backup jobs, pool and rights, and it starts", async () => {
    expect(await sh(program("105", "110"))).toBe("VM 105 -> 110\n");
    await expectRenumbered();
    expect(await sh(program("105", "110"))).toBe("holds already\n");
  });

  test.each(Object.entries(MOMENTS))(
    "a second run finishes it when the power was cut as soon as %s",
    async (_, moment) => {
      await back();
      await until(moment);
      await crashHost(fixture.plan, fixture.host("pve1"));
      await bootHost(fixture.plan, fixture.host("pve1"));
      await untilUp();
      await sh(program("105", "110"));
      await expectRenumbered();
    },
  );

  test("tailmox alone may be killed: what it began goes on", async () => {
    await back();
    await until(MOMENTS["the new number is taken"]);
    await sh("pkill -KILL -x tailmox");
    await sh(`until ${MOMENTS["the configuration follows"]}; do sleep 0.1; done`);
    await sh(program("105", "110"));
    await expectRenumbered();
  });

  test("a disk that cannot be renamed leaves everything as it was", async () => {
    await back();
    const before = await fixture.files("pve1");
    // A file that nobody knows of, where the second disk has to go.
    await sh("mkdir -p /var/lib/vz/images/110/vm-110-disk-1.qcow2");
    const said = await sh(`${program("105", "110")} 2>&1 || true`);
    expect(said).toContain("VM 105 could not be renumbered to 110");
    expect(await fixture.files("pve1")).toBe(before);
    expect(await digests()).toBe(disks);
    await sh("qm start 105 && qm stop 105");
  });

  test("a container gets its number with its volume, and keeps its bind mount", async () => {
    await back();
    const settings = (id: number) =>
      `arch: amd64\nmp0: /srv/106,mp=/srv\nrootfs: local:${id}/vm-${id}-disk-0.raw,size=8M\n`;
    await sh(`set -e; sed -i 's/content images/&,rootdir/' /etc/pve/storage.cfg
rm /etc/pve/qemu-server/106.conf; printf %s '${settings(106)}' > /etc/pve/lxc/106.conf`);
    expect(await sh(program("106", "111", "lxc"))).toBe("container 106 -> 111\n");
    expect(await sh("ls /etc/pve/lxc; cat /etc/pve/lxc/111.conf")).toBe(`111.conf\n${settings(111)}`);
    expect(await digests()).toBe(disks.replace("106/vm-106-", "111/vm-111-"));
  });

  test("it says why a guest cannot have another number, and changes nothing", async () => {
    await back();
    await sh(`set -e
qm create 120 --scsi0 local:0.0078125,format=qcow2; qm template 120; qm clone 120 121
qm start 106
qm create 130 --scsi0 local:105/vm-105-disk-0.qcow2 --scsi1 local:106/vm-106-disk-0.raw
printf 'mp0: /var/lib/vz/images/105/vm-105-disk-1.qcow2,mp=/disk\\n' > /etc/pve/lxc/131.conf
mkdir -p /etc/pve/ha
printf 'vm: 140\\n\\tstate disabled\\n' > /etc/pve/ha/resources.cfg; qm create 140
printf 'local: 141-0\\n\\ttarget pve2\\n' > /etc/pve/replication.cfg; qm create 141
qm create 142; text=$(cat /etc/pve/qemu-server/142.conf)
printf 'lock: backup\\n%s\\n' "$text" > /etc/pve/qemu-server/142.conf
printf 'unused0: local:143/vm-143-disk-0.raw\\n' > /etc/pve/qemu-server/143.conf`);
    const before = await fixture.files("pve1");
    const reasons = {
      "lxc 105": "does not exist",
      "qemu 999": "does not exist",
      "qemu 106": "not stopped",
      "qemu 120": "the linked clone",
      "qemu 105": "guest 131 refers to its disk",
      "qemu 130": "it can",
      "qemu 140": "managed by HA",
      "qemu 141": "replication",
      "qemu 142": "locked (backup)",
      "qemu 143": "cannot be found",
      "qemu 121": "it can",
    };
    for (const [guest, reason] of Object.entries(reasons)) {
      expect([guest, await sh(program("why", guest))]).toEqual([guest, expect.stringContaining(reason)]);
    }
    expect(await sh(`${program("106", "110")} 2>&1 || true`)).toContain("it is not stopped");
    expect(await fixture.files("pve1")).toBe(before);
  });

  /** Starts it in the background, and returns as soon as it has got so far; fails with its words when it ends before. */
  const until = (moment: string) =>
    sh(`${program("105", "110")} >/root/said 2>&1 &
until ${moment}; do kill -0 $! 2>/dev/null || { ${moment} && break; cat /root/said; exit 1; }; done`);

  async function untilUp(): Promise<void> {
    const up = await poll(60_000, 300, async () =>
      (await fixture.holds("pve1", "pvesh get /version >/dev/null")) ? true : undefined,
    );
    expect(up).toBe(true);
  }
});
