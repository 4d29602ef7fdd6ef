import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { projectDir } from "../../lab/paths.ts";
import { isWrittenByServices } from "../../src/config-merge/paths.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { BOTH, DATA } from "../scenarios/replicas.ts";
import { expectMergedLikeProxmox } from "../unit/config-merge/like-proxmox.ts";

/** Adds an entry to each file that is merged by entry. */
const add = (name: string, id: number) => [
  `pvesh create /access/users --userid ${name}@pve --password lab-password --comment 'Büro: ${name}' --groups all`,
  `pveum user token add ${name}@pve ci`,
  `pveum role add ${name} --privs VM.Audit,VM.Console`,
  `pveum acl modify /vms --users ${name}@pve --roles PVEAuditor`,
  `pveum realm add ${name} --type ldap --base_dn dc=example --user_attr uid --server1 ldap.invalid --comment 'Realm ${name}'`,
  `pvesm add dir ${name} --path /srv/${name} --content iso,backup`,
  `pvesh create /cluster/backup --id ${name} --schedule 03:00 --vmid ${id} --enabled 0 --comment 'Job ${name}'`,
  `pvesr create-local-job ${id}-0 pve2 --disable 1 --comment 'Job ${name}'`,
  `ha-manager add vm:${id} --state ignored`,
  `ha-manager rules add node-affinity ${name} --nodes pve1:2,pve2 --resources vm:${id}`,
  `pvesh create /cluster/metrics/server/${name} --type graphite --server 127.0.0.1 --port 2003 --disable 1`,
  `pvesh create /cluster/mapping/usb --id ${name} --map node=pve1,id=1234:0${id} --map node=pve2,id=1234:0${id}`,
  `pvesh create /cluster/mapping/pci --id ${name} --map node=pve1,id=1234:0${id},path=0000:01:00`,
  `pvesh create /cluster/mapping/dir --id ${name} --map node=pve1,path=/srv`,
  `pvesh create /cluster/sdn/zones --zone ${name} --type simple`,
  `pvesh create /cluster/sdn/vnets --vnet ${name} --zone ${name}`,
  `pvesh create /cluster/sdn/vnets/${name}/subnets --subnet 10.${id}.0.0/24 --type subnet`,
  `pvesh create /cluster/firewall/ipset --name ${name} --comment 'Set ${name}'`,
  `pveum pool modify all --vms ${id}`,
];

const BASE = [
  `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`,
  ...[100, 101, 102].map((id) => `qm create ${id} --memory 64 --scsi0 local-zfs:0.01`),
  "pveum group add all",
  "pveum pool add all",
  "qm snapshot 100 first --description Before",
  ...add("old", 100),
];
const ONE = [
  ...add("home", 101),
  "pveum user delete old@pve",
  "pvesm set old --content iso,backup,snippets",
  "pvesh set /cluster/options --keyboard de --description 'Two sites'",
  "pvenode config set --description 'At home'",
  "pvesh create /nodes/pve1/qemu/100/firewall/rules --type in --action ACCEPT --macro SSH",
  "pvesh set /nodes/pve1/firewall/options --nosmurfs 0",
  "qm set 100 --memory 128 --description 'The shop'",
];
const OTHER = [
  ...add("far", 102),
  "pvesm set old --disable 1",
  "pvesh set /cluster/options --language fr",
  "pvenode config set --startall-onboot-delay 5",
  "pvesh set /nodes/pve1/qemu/100/firewall/options --dhcp 0",
  "pvesh set /nodes/pve1/firewall/options --tcpflags 1",
  "qm set 100 --cores 2 --tags far",
];

describeLab("the files that Proxmox writes", () => {
  let lab: Fixture;
  beforeAll(async () => {
    const hosts = BOTH.map(
      (name) => ({ name, site: "a", release: "pve9", tailscale: true, zfs: true }) as const,
    );
    lab = await startFixture("merged-files", { hosts });
    for (const name of BOTH) expect((await lab.up(name)).exitCode).toBe(0);
  });
  afterAll(() => lab.close());

  async function filesAfter(commands: readonly string[]): Promise<Map<string, string>> {
    for (const command of commands) await lab.sh("pve1", command);
    const all = await lab.sh(
      "pve1",
      "find /etc/pve -type f -printf '%P ' -exec base64 -w0 {} \\; -printf '\\n'",
    );
    const lines = all
      .trim()
      .split("\n")
      .map((line) => line.split(" "));
    return new Map(lines.map(([path = "", text = ""]) => [path, Buffer.from(text, "base64").toString()]));
  }

  test("are merged as if both sides' commands had run on one of them", async () => {
    const base = await filesAfter([...BASE, "cp -r /etc/pve /root/base"]);
    const one = await filesAfter(ONE);
    const paths = [...one.keys()].filter(
      (path) => one.get(path) !== base.get(path) && !isWrittenByServices(path) && !path.includes("tailmox"),
    );
    const both = await filesAfter(OTHER);
    const revert = (path: string) => `${base.has(path) ? `cp /root/base/${path}` : "rm"} /etc/pve/${path}`;
    const other = await filesAfter([...paths.map(revert), ...OTHER]);
    const recorded = paths.sort().map((path) => ({
      path,
      base: base.get(path),
      one: one.get(path),
      other: other.get(path),
      both: both.get(path),
    }));
    // The unit tests use a copy of this file, test/data/merged-files.json, from 9.2.11 and with made-up secrets.
    await Bun.write(join(projectDir, ".cache/merged-files.json"), `${JSON.stringify(recorded, null, 2)}\n`);
    expect(paths.length).toBeGreaterThan(15);
    recorded.forEach(expectMergedLikeProxmox);
  });
});
