import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, fixtureOf } from "../scenarios/fixture.ts";
import { HOSTS_COMMENT, TEMPLATE_FILES } from "./testbed-template.ts";

const NAME = "real-testbed";
const ONE_HOST = parseScenario(
  {
    name: NAME,
    summary: NAME,
    tailnet: "headscale",
    sites: [{ name: "home", nat: true, lan: { subnet: "192.168.1.0/24" } }],
    hosts: [{ name: "pve1", site: "home", release: "pve9" }],
  },
  NAME,
);

/** Each test goes on where the one before ended. */
describeLab("tailmox testbed with the real qm, on qcow2 in a directory", () => {
  let lab: Fixture;
  const sh = (script: string) => lab.sh("pve1", `set -e; ${script}`, 600_000);
  const testbed = (words: string) => sh(`tailmox testbed ${words}`);

  beforeAll(async () => {
    await takeDown(planLab(NAME, ONE_HOST));
    lab = fixtureOf(await labUp(NAME, ONE_HOST));
    await sh(`${TEMPLATE_FILES}
      pvesm add dir files --path /srv/files --content images
      qm create 9000 --name pve-template --memory 192 --kvm 0 --tablet 0 --ostype l26 --scsihw virtio-scsi-single \\
        --scsi0 files:0,import-from=/tmp/template.raw,format=qcow2,discard=on --net0 virtio,bridge=vmbr0 \\
        --args "-kernel $(ls /boot/vmlinuz-*-cloud-*) -initrd /tmp/initrd.img -serial file:/tmp/console \\
          -append 'console=ttyS0 quiet no_timer_check mitigations=off cryptomgr.notests'"
      qm template 9000`);
  });
  afterAll(() => lab.close());

  test("create makes a linked clone with its own identity and a snapshot", async () => {
    const text = await testbed("create --template 9000 --nodes 1 --accept-risk no-nested --yes");

    const address = /VM 100 +(192\.168\.1\.\d+)/.exec(text)?.[1];
    expect(await testbed("ssh tailmox-test1 -- cat /etc/hosts")).toBe(
      `${HOSTS_COMMENT}\n${address} tailmox-test1.lan tailmox-test1\n`,
    );
    const disk = await sh("qemu-img info -U /srv/files/images/100/vm-100-disk-0.qcow2");
    expect(disk).toContain("base-9000-disk-0.qcow2");
    expect(disk).toContain("ready-for-testing");
  });

  test("revert discards what the running VM has written to its disk", async () => {
    const written = await sh("qm guest exec 100 -- sh -c 'echo rubbish | tee /etc/hostname; sync'");
    expect(written).toContain("rubbish");

    await testbed("revert --yes");

    expect(await testbed("run -- sed s/^/name=/ /etc/hostname")).toContain("name=tailmox-test1");
  });

  test("run passes on arguments outside ASCII", async () => {
    expect(await testbed("run -- printf %s-%s Grüße €")).toContain("Grüße-€");
  });

  test("destroy removes the VM and its disk, and keeps the template", async () => {
    await testbed("destroy --yes");

    expect(await sh("ls /etc/pve/qemu-server; find /srv/files -type f -printf '%f\\n'")).toBe(
      "9000.conf\nbase-9000-disk-0.qcow2\n",
    );
  });
});
