import { expect, test } from "bun:test";
import { thinObstacles } from "../../../src/storage-tools/lvm/support.ts";
import { readOffloadFault } from "../../../src/tailnet/cli/offload.ts";
import { runAdvice } from "../../sim/advice.ts";
import { DPKG_STATUS, NEXT_PIN, PIN } from "../../sim/programs/upgrade.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const OLD = "7.0.2-6-pve";
const GRUB = "/etc/default/grub";
const held = (name: string) => `Package: ${name}\nStatus: hold ok installed\n`;

function withFiles(files: Record<string, string>, story: (sim: Simulator) => Promise<void>) {
  return simulate({ storage: "thin" }, async (sim) => {
    for (const [path, text] of Object.entries(files)) sim.node("pve1").write(path, text);
    const answers: Record<string, string> = {
      "pve1: uname -r": `${OLD}\n`,
      "pve1: tailscale version": "1.102.2",
      "pve1: tailscale debug control-knobs": "{}",
    };
    sim.interceptors.push((line) =>
      line in answers ? { exitCode: 0, stdout: answers[line] ?? "" } : undefined,
    );
    await story(sim);
  });
}

const obstacle = async (sim: Simulator) => (await sim.run("pve1", ({ here }) => thinObstacles(here)))[0];

test.each<[string, Record<string, string>]>([
  [`kernel ${OLD} is pinned`, { [PIN]: `${OLD}\n` }],
  ["is pinned for the next boot", { [NEXT_PIN]: `${OLD}\n` }],
  [`and kernel ${OLD} is pinned`, { [NEXT_PIN]: "7.0.14-1-pve\n", [PIN]: OLD }],
  [`GRUB_DEFAULT=1>2 in ${GRUB}`, { [GRUB]: 'GRUB_DEFAULT="1>2" # the driver\n' }],
  ["grub.d/own.cfg", { [GRUB]: "GRUB_DEFAULT=0\n", [`${GRUB}.d/own.cfg`]: "export GRUB_DEFAULT=2\n" }],
  ["GRUB_DEFAULT=saved", { [GRUB]: "GRUB_DEFAULT=saved\n", "/boot/grub/grubenv": "saved_entry=1>2\n" }],
  ["is pinned, and GRUB_DEFAULT", { [PIN]: OLD, [GRUB]: "GRUB_DEFAULT=2\n" }],
  ["proxmox-kernel-7.0 is on hold", { [DPKG_STATUS]: held("proxmox-kernel-7.0") }],
  ["proxmox-default-kernel is on hold", { [DPKG_STATUS]: held("proxmox-default-kernel") }],
])("the advice to update says '%s', and following it clears the way", (reason, files) =>
  withFiles(files, async (sim) => {
    const { fix = "", comesWithUpdates } = (await obstacle(sim)) ?? {};
    expect([fix, comesWithUpdates]).toEqual([expect.stringContaining(reason), false]);
    expect((await sim.run("pve1", ({ here }) => readOffloadFault(here)))?.fix).toContain(reason);
    await runAdvice(sim, fix);
    expect(await obstacle(sim)).toMatchObject({ comesWithUpdates: true });
  }),
);

test.each<Record<string, string>>([
  { [PIN]: "7.0.14-1-pve\n", [`${GRUB}.d/proxmox-kernel-pin.cfg`]: 'GRUB_DEFAULT="1>0"\n' },
  { [GRUB]: "#GRUB_DEFAULT=2\nGRUB_DEFAULT=saved\n" },
  { [DPKG_STATUS]: held("proxmox-kernel-6.14") },
])("%j is not in the way of the fixed kernel", (files) =>
  withFiles(files, async (sim) => expect((await obstacle(sim))?.fix).toStartWith("on pve1, run: apt update")),
);
