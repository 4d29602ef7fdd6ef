import { describe, expect } from "bun:test";
import { TRIAL_STATE, UPGRADE_RECORD } from "../../../src/state/records/upgrade.ts";
import {
  kernelOf,
  LOADER,
  NEW_KERNEL,
  NEXT_PIN,
  OLD_KERNEL,
  offerKernel,
  PIN,
  REBOOT_REQUIRED,
} from "../../sim/programs/upgrade.ts";
import {
  BOTH_GUESTS,
  expectUntouched,
  failure,
  on,
  reboots,
  running,
  scenario,
  upgrade,
} from "./simulated.ts";

describe("a new kernel", () => {
  scenario("becomes the default after a good boot, and no pin stays", async (sim) => {
    await upgrade(sim);
    const pve2 = sim.node("pve2");
    expect(kernelOf(pve2)).toBe(NEW_KERNEL);
    expect([LOADER, PIN, NEXT_PIN, TRIAL_STATE.path].filter((path) => pve2.files.has(path))).toEqual([]);
  });

  scenario(
    "without network is left by a power cycle; the old one stays pinned, and no other node is begun",
    async (sim) => {
      const pve2 = sim.node("pve2");
      offerKernel(sim.node("pve3"));
      sim.clock.every(100, () => (pve2.island = Number(kernelOf(pve2) === NEW_KERNEL)));
      expect((await failure(sim, { waitMs: 300_000 })).fix).toContain("power-cycled");
      await sim.crash("pve2");
      await sim.boot("pve2");
      expect((await failure(sim)).likely).toContain(`runs kernel ${OLD_KERNEL}, not the new ${NEW_KERNEL}`);
      expect([pve2.read(LOADER), reboots(sim), running(sim)]).toEqual([OLD_KERNEL, ["pve2"], BOTH_GUESTS]);
      expect((await upgrade(sim)).notUpToDate).toMatchObject([{ name: "pve2" }]);
      expect(reboots(sim)).toEqual(["pve2", "pve3"]);
    },
  );

  scenario("causes no reboot if the owner has pinned the running one", async (sim) => {
    sim.node("pve2").write(PIN, OLD_KERNEL);
    expect((await upgrade(sim)).notUpToDate[0]?.reasons.join()).toContain(`${OLD_KERNEL} is pinned`);
    expectUntouched(sim);
  });

  scenario("causes no reboot if GRUB_DEFAULT names the running one, and is reported", async (sim) => {
    const entry = `Advanced options for Proxmox VE GNU/Linux>Proxmox VE GNU/Linux, with Linux ${OLD_KERNEL}`;
    sim.node("pve2").write("/etc/default/grub.d/old.cfg", `GRUB_DEFAULT="${entry}"\n`);
    expect((await upgrade(sim)).notUpToDate[0]?.reasons.join()).toContain(
      "grub.d/old.cfg chooses the kernel",
    );
    expectUntouched(sim);
  });

  for (const [path, text] of [
    [PIN, OLD_KERNEL],
    [NEXT_PIN, OLD_KERNEL],
    ["/etc/default/grub", 'GRUB_DEFAULT="1>2"\n'],
  ] as const) {
    scenario(`does not override the owner's choice in ${path}`, async (sim) => {
      sim.node("pve2").write(path, text);
      sim.node("pve2").write(REBOOT_REQUIRED, "dbus\n");
      await upgrade(sim);
      expect([reboots(sim), sim.logged(/boot-tool/)]).toEqual([["pve2"], []]);
    });
  }

  scenario("whose pins cannot be set is not booted", async (sim) => {
    on(sim, /--next-boot/, { exitCode: 1, stderr: "No space left on device" });
    expect((await failure(sim)).likely).toContain("No space");
    expectUntouched(sim);
    expect(sim.node("pve2").read(PIN)).toBeUndefined();
  });

  scenario("has its pins removed even if the cluster's record was lost", async (sim) => {
    await upgrade(sim, {}, "pve2");
    sim.node("pve1").write(UPGRADE_RECORD, undefined);
    await sim.wait(300_000);
    await upgrade(sim);
    expect([kernelOf(sim.node("pve2")), sim.node("pve2").read(LOADER), reboots(sim)]).toEqual([
      NEW_KERNEL,
      undefined,
      ["pve2"],
    ]);
  });

  scenario("without a fallback is named in the plan", async (sim) => {
    on(sim, /^pve2: stat .*boot-tool/, { exitCode: 1 });
    await upgrade(sim, { dryRun: true });
    expect(sim.output.join()).toContain(`!! pve2 cannot fall back to ${OLD_KERNEL}`);
  });
});
