import { afterAll, beforeAll, expect, test } from "bun:test";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { CERTIFICATE, proxyCertificatePath } from "../../src/pve/web-certificate.ts";
import { describeLab } from "../lab-only.ts";
import { certificateOf } from "../unit/health/certificate-of.ts";
import { succeeds } from "./failovers.ts";
import { adviceFor, expectRepaired, untilFindings } from "./findings.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";
import { WEBHOOK_SERVER } from "./webhook-server.ts";

const NAMES = ["pve1", "pve2"];
const DAY_MS = 86_400_000;
const KINDS = /^(?:certificate|file-system|unit-disabled|host-key|shut-out|removed|clock)/;

/** Each test goes on where the one before ended. */
describeLab("two hosts that change after their setup", () => {
  let lab: Fixture;
  const untilNone = async (on: string) => {
    const left = await untilFindings(lab, on, (all) => !all.some((one) => KINDS.test(one)));
    expect(left.filter((one) => KINDS.test(one))).toEqual([]);
  };
  /** The reader asks for certificates only in every 20th round, and after its start. */
  const untilAlert = (text: string) =>
    lab.sh(
      "pve1",
      `systemctl restart tailmox-monitor-reader; until grep -s '${text}' /root/told; do sleep 2; done`,
    );

  beforeAll(async () => {
    lab = await startFixture("proof-drift", {
      tailnet: "hosted",
      sites: NAMES.map((name) => ({ name: `at-${name}` })),
      hosts: NAMES.map((name) => ({ name, site: `at-${name}`, release: "pve9", tailscale: true })),
    });
    expect((await lab.up("pve1", "--web", "cert")).exitCode).toBe(0);
    await lab.sh("pve1", `qm create 100 ${STARTABLE} --onboot 1; ${WEBHOOK_SERVER}`);
  });
  afterAll(() => lab.close());

  test("the join imports a storage in use that has the host's former name", async () => {
    await lab.sh(
      "pve2",
      `mkdir -p /mnt/usb/images/200; truncate -s 1M /mnt/usb/images/200/vm-200-disk-0.raw; qm create 200 ${STARTABLE}
       echo 'scsi0: usb:200/vm-200-disk-0.raw,size=1M' >> /etc/pve/qemu-server/200.conf
       printf '\\ndir: usb\\n\\tpath /mnt/usb\\n\\tcontent images\\n\\tnodes pve\\n' >> /etc/pve/storage.cfg`,
    );
    const { exitCode, text } = await lab.up("pve2");
    expect({ exitCode, text }).toEqual({ exitCode: 0, text: expect.stringContaining('"usb" is in use') });
    await lab.sh("pve2", "grep -A4 'dir: usb' /etc/pve/storage.cfg | grep 'nodes pve2' && qm start 200");
    await succeeds(lab, "pve1", "config set primary-site pve1");
    await lab.sh("pve1", "echo http://127.0.0.1:9000/alerts > /root/hooks");
    await succeeds(lab, "pve1", "monitor on --webhook-file /root/hooks --after 10s");
    await untilNone("pve1");
  });

  test("an expired certificate causes an alert, and its advice renews it", async () => {
    const { cert, key, set } = CERTIFICATE;
    const custom = proxyCertificatePath("pve1");
    await lab.sh(
      "pve1",
      `set -e; systemctl disable --now tailmox-certificate.timer
       echo '${certificateOf(Date.now() - 96 * DAY_MS, Date.now() - 6 * DAY_MS)}' > /root/expired.pem
       echo subjectAltName=DNS:pve1.lab.ts.net > /root/names
       openssl x509 -in /root/expired.pem -key ${key} -preserve_dates -extfile /root/names -out ${cert}
       cp ${cert} ${set}; cp ${cert} ${custom}; systemctl restart pveproxy`,
    );
    await untilAlert("certificate of pve1 has expired");
    await lab.sh("pve1", await adviceFor(lab, "pve2", "certificate"));
    await untilNone("pve2");
  });

  test("a nearly full root file system causes an alert, and its advice finds the cause", async () => {
    const leftBytes = 300e6;
    await lab.sh(
      "pve1",
      `mkdir /srv/old; fallocate -l $(($(df --output=avail -B1 / | tail -1) - ${leftBytes})) /srv/old/dump`,
    );
    await untilAlert("root file system of pve1 has only");
    // On the lab's overlay, files have another device than their directories, so -x would skip them all.
    const search = (await adviceFor(lab, "pve2", "file-system-low")).replace(
      "-xh",
      "-h --exclude=/proc --exclude=/sys",
    );
    expect(await lab.sh("pve1", `${search} || true`)).toContain("/srv/old");
    await lab.sh("pve1", "rm -r /srv/old");
    await untilNone("pve2");
  });

  test("a disabled tailscaled is enabled again, and a new host key is recorded", async () => {
    await lab.sh("pve2", "systemctl disable tailscaled");
    await expectRepaired(lab, "pve1");
    await lab.sh("pve2", "systemctl is-enabled tailscaled");
    await lab.sh("pve2", "rm /etc/ssh/ssh_host_rsa_key*; ssh-keygen -A");
    await lab.sh("pve2", await adviceFor(lab, "pve2", "host-key"));
    await untilNone("pve2");
    expect((await lab.tailmox("pve1", "doctor")).text).not.toContain("cannot log in");
  });

  test("a removed primary that boots again sends an alert, and its advice keeps its guest off", async () => {
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    await lab.sh("pve2", "until corosync-quorumtool -s | grep -q '^Nodes: *1$'; do sleep 1; done");
    await succeeds(lab, "pve2", "remove pve1 --accept-risk node-is-off");
    await bootHost(lab.plan, lab.host("pve1"));
    await lab.sh("pve1", WEBHOOK_SERVER);
    await lab.sh(
      "pve1",
      "until qm status 100 | grep -q running; do sleep 2; done; systemctl start tailmox-config",
    );
    await untilAlert("tailmox guest shutdown 100");
    await lab.tailmox("pve1", "doctor");
    expect(await adviceFor(lab, "pve2", "removed")).toStartWith("tailmox guest shutdown 100; tailmox leave");
    // It has no operating system that could shut down.
    await succeeds(lab, "pve1", "guest stop 100");
    await succeeds(lab, "pve1", "leave --accept-risk no-contact");
    expect(await lab.sh("pve1", "qm config 100; qm status 100")).toMatch(/onboot: 0.*stopped/s);
    await untilNone("pve2");
  });
});
