import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { runningOn, succeeds } from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { mockBootLoader, offerPackage, useOwnRepository } from "../scenarios/packages.ts";

const HOSTS = ["pve1", "pve2"];

describeLab("smoke: upgrade", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await startFixture("smoke-upgrade", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true },
        { name: "pve2", site: "b", release: "pve9", tailscale: true },
      ],
    });
    for (const name of HOSTS) expect((await lab.up(name)).exitCode).toBe(0);
    await Promise.all(
      HOSTS.map(async (name) => {
        await useOwnRepository(lab, name);
        await offerPackage(lab, name, "daemons", "1");
        await lab.sh(name, "dpkg -i /srv/apt/daemons_1_*.deb");
      }),
    );
  });
  afterAll(() => lab.close());

  test("updates both nodes, reboots the one with a new kernel, and starts its guest again", async () => {
    await mockBootLoader(lab, "pve2");
    await lab.sh("pve2", `qm create 200 ${STARTABLE} --startup down=1 && qm start 200`);
    await offerPackage(lab, "pve2", "proxmox-kernel-9.9", "1", "touch /boot/vmlinuz-9.9");
    await offerPackage(lab, "pve2", "daemons", "2", "", "proxmox-kernel-9.9");
    // pve1 is left as by a power failure: one package is unpacked, and its dependency is not.
    await offerPackage(lab, "pve1", "library", "1");
    await offerPackage(lab, "pve1", "daemons", "2", "", "library");
    await lab.sh("pve1", "dpkg --unpack /srv/apt/daemons_2_*.deb");

    const text = await succeeds(lab, "pve1", "upgrade --accept-risk no-quorum");

    expect(text).toMatch(/pve2: updated, rebooted.*pve1: updated; no reboot.*All nodes are up to date/);
    for (const name of HOSTS) expect(await lab.sh(name, "dpkg -l daemons")).toMatch(/^ii +daemons +2 /m);
    expect(await runningOn(lab, "pve2")).toEqual([200]);
    // It runs the new kernel, a power cycle would have brought the old one back, and no pin is left.
    expect(await lab.sh("pve2", "cd /boot; cat running after-power-cycle default")).toBe("9.9\n9.8\n");
    expect(await succeeds(lab, "pve2", "upgrade")).toContain("Nothing to do");
  });
});
