import { afterAll, beforeAll, expect, test } from "bun:test";
import { switchOn } from "../../lab/machines/boot.ts";
import { waitFor } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { runningOn, succeeds } from "../scenarios/failovers.ts";
import { allFindingsOn } from "../scenarios/findings.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { cutPower, until } from "../scenarios/lan-site.ts";

const UNITS = "/etc/systemd/system";
const JOURNAL = "journalctl -I -u tailmox-start-guests";
/** systemd quotes such a name in its lists. */
const UNLOCK = "unlock\\x2ddisk.service";

/** Each test continues where the previous one ended. The VMs have no operating system. */
describeLab("tailmox respects what the owner has told systemd", () => {
  let lab: Fixture;
  const sh = (script: string) => lab.sh("pve1", `set -e\n${script}`);

  beforeAll(async () => {
    lab = await startFixture("real-boot-controls", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true },
        { name: "pve2", site: "b", release: "pve9", tailscale: true },
      ],
    });
    for (const node of ["pve1", "pve2"]) expect((await lab.up(node)).exitCode).toBe(0);
    await sh(`qm create 100 ${STARTABLE} --onboot 1 --startup order=1,up=30
      qm create 101 ${STARTABLE} --onboot 1`);
    await succeeds(lab, "pve1", "config set start-without-quorum all");
    // The simulator plays the wait for internet, which takes five minutes.
    await succeeds(lab, "pve1", "config set wait-for-internet off");
  });
  afterAll(() => lab.close());

  test("masked units stay masked, and doctor's advice brings them back", async () => {
    const units = "tailmox-config.service tailmox-protect.service tailmox-start-guests.service";
    expect(await lab.holds("pve1", "systemctl mask tailmox-protect")).toBe(false);
    await sh(`cd ${UNITS}; rm ${units}; systemctl mask --now ${units}`);

    await succeeds(lab, "pve2", "config apply");

    expect(await sh(`cd ${UNITS}; readlink ${units}`)).toBe("/dev/null\n".repeat(3));
    const found = (await allFindingsOn(lab, "pve2")).filter(({ id }) => /^(unit|settings)-/.test(id));
    expect(found.map(({ fix }) => /unmask (\S+);/.exec(fix ?? "")?.[1]).sort()).toEqual(units.split(" "));
    await sh(`systemctl unmask ${units}`);
    await succeeds(lab, "pve1", "config apply");
    await sh("systemctl is-active tailmox-protect; systemctl is-active tailmox-config.timer");
  });

  test("a short loss of quorum during the boot leaves no guest off", async () => {
    await reboot();
    await until(lab, "pve1", "test -e /run/qemu-server/100.pid");
    await lab.sh("pve2", "systemctl stop corosync");
    await until(lab, "pve1", "systemctl is-active pve-guests | grep -v activating");
    expect(await runningOn(lab, "pve1")).toEqual([100]);
    await lab.sh("pve2", "systemctl start corosync");

    await until(lab, "pve1", "test -e /run/qemu-server/101.pid");
  });

  test("guests wait for the owner's unit, and start with the remains of a snapshot", async () => {
    await sh(`printf '%s\\n' [Unit] Before=pve-guests.service [Service] Type=oneshot RemainAfterExit=yes \\
        "ExecStart=sh -c 'until [ -e /run/unlocked ]; do sleep 1; done'" \\
        [Install] WantedBy=multi-user.target >'${UNITS}/${UNLOCK}'
      systemctl enable '${UNLOCK}'
      qm set 100 --startup order=1
      echo 'runningcpu: kvm64' >>/etc/pve/qemu-server/100.conf`);
    await cutPower(lab, ["pve2"]);
    await reboot();
    await until(lab, "pve1", `${JOURNAL} | grep 'waiting for unlock'`);
    expect(await runningOn(lab, "pve1")).toEqual([]);

    await sh("touch /run/unlocked");

    await until(lab, "pve1", "systemctl is-active tailmox-start-guests");
    expect(await runningOn(lab, "pve1")).toEqual([100, 101]);
    expect(await sh(JOURNAL)).not.toContain("did not start");
  });

  test("no guest starts with systemd.mask=pve-guests.service", async () => {
    // A container has no kernel command line, so systemd's own generator gets one from a wrapper.
    await sh(`mkdir -p ${UNITS}-generators; cd ${UNITS}-generators
      printf '%s\\n' '#!/bin/sh' 'export SYSTEMD_PROC_CMDLINE=systemd.mask=pve-guests.service' \\
        'exec /usr/lib/systemd/system-generators/systemd-debug-generator "$@"' >rescue
      chmod +x rescue`);
    await reboot();

    await until(lab, "pve1", `${JOURNAL} | grep 'no guest is started'`);

    expect(await runningOn(lab, "pve1")).toEqual([]);
    expect((await lab.tailmox("pve1", "guest")).text).toContain("no: pve-guests.service is masked");
  });

  async function reboot(): Promise<void> {
    await sh("sync");
    await cutPower(lab, ["pve1"]);
    await switchOn(lab.plan, lab.host("pve1"), () => undefined);
    // Without quorum the boot never ends, so this waits only for systemd.
    const isUp = () => lab.holds("pve1", "systemctl is-active basic.target").catch(() => false);
    expect(await waitFor(120_000, 500, isUp)).toBe(true);
  }
});
