import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { UserError } from "../../src/errors.ts";
import { takeDown } from "../down.ts";
import { releaseOf } from "../images/roots.ts";
import { projectDir } from "../paths.ts";
import type { LabPlan } from "../plan.ts";
import type { Progress } from "../progress.ts";
import type { Scenario } from "../scenario.ts";
import { parseScenario } from "../scenarios/load.ts";
import { labUp } from "../up.ts";
import { openRecorder } from "./recorder.ts";
import { STATES, type State } from "./states.ts";

/** Boots hosts from a root with Proxmox's own programs, and writes down what they answer. Gives the folder. */
export async function record(name: string, rootfs: string, progress: Progress): Promise<string> {
  assertHasProxmox(rootfs);
  const release = releaseOf(rootfs);
  const folder = join(projectDir, "test/recordings", release);
  const plan = await labUp(name, recordedHosts(name, { release, rootfs: resolve(rootfs) }), { progress });
  try {
    await recordStates(plan, folder, { states: STATES, progress });
  } finally {
    await takeDown(plan);
  }
  return folder;
}

/** On one LAN: they need no tailnet to reach each other. */
export function recordedHosts(
  name: string,
  host: { readonly release: "pve8" | "pve9"; readonly rootfs?: string },
): Scenario {
  const site = "home";
  const hosts = [
    ...["pve1", "pve2", "pve3"].map((one) => ({ ...host, name: one, site })),
    { name: "witness", site, release: "pve9", plain: true },
  ];
  const summary = "hosts whose answers are written down";
  return parseScenario({ name, summary, tailnet: "none", sites: [{ name: site }], hosts }, name);
}

/** A state that cannot be reached ends it: what follows would be recorded in another one. */
export async function recordStates(
  plan: LabPlan,
  folder: string,
  { states, progress }: { readonly states: readonly State[]; readonly progress: Progress },
): Promise<void> {
  for (const state of states) {
    await progress.step(state.name, "usually 30 s", async () =>
      state.record(await openRecorder(plan, join(folder, state.name))),
    );
  }
}

function assertHasProxmox(rootfs: string): void {
  if (existsSync(join(rootfs, "usr/share/perl5/PVE"))) return;
  throw new UserError("E_USAGE", `${rootfs} does not contain Proxmox VE 8 or 9`, {
    likely: "the path is wrong, or it contains only Debian",
    fix: "build a root file system with: npm run lab -- image --proxmox DIR",
  });
}
