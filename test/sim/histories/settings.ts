import { changeSetting } from "../../../src/settings/change.ts";
import { readKnownSettings } from "../../../src/settings/list.ts";
import { storeSettings } from "../isolated-boot.ts";
import type { Simulator, Work } from "../simulator.ts";
import type { Invocation } from "./commands.ts";
import { type History, pick } from "./history.ts";
import type { Setup } from "./setup.ts";
import { settingOn } from "./step-invariants.ts";

/* What the owner sets before and during a history. */

const AUTO = { "replicate-auto": "on", "replicate-rate": "100mbit", "replicate-schedule": "*/5" };

export async function prepareSettings(
  sim: Simulator,
  { auto, tests, isFresh }: NonNullable<History["settings"]>,
) {
  const thin = !sim.node("pve1").hasZfsPool && { "replicate-thin": "on" };
  storeSettings(sim.node("pve1"), {
    ...(auto && { ...AUTO, ...thin }),
    ...(tests && { "test-failover": "*:*" }),
  });
  // A clone takes some time to boot, so that other events meet it.
  let probes = 0;
  sim.interceptors.push((line) =>
    /pct exec 9999995|qemu\/9999995\d\d\/status/.test(line) && ++probes % 6 !== 0
      ? { exitCode: Number(line.includes("pct")), stdout: "{}" }
      : undefined,
  );
  if (!isFresh) await sim.applySettings();
  for (const node of sim.nodes) node.sync();
}

/** With a round every minute, the step would never be idle. */
export function postponeTests(sim: Simulator): void {
  for (const node of sim.nodes)
    if (node.canWrite && settingOn(node, "test-failover"))
      storeSettings(node, { "test-failover": "sun 3:00" });
}

const VALUES = [
  ["replicate-schedule", ["*/10", "*/20", "*/30"]],
  ["alert-after", ["1m", "5m", undefined]],
  ["replicate-auto", ["on", "off"]],
  ["monitor", ["on", "off"]],
] as const;

/** `tailmox config set` or `unset`, to another value than the present one. */
export function configure(
  { sim, step, boots }: Setup,
  { command, here, variant = 0 }: Invocation,
): Work<unknown> {
  return async (cluster, ui) => {
    const isStartMode = boots && command === "set the start mode";
    const modes = sim.routers.size > 0 ? ["all", "tagged"] : ["all", "tagged", "off"];
    const [key, values] = isStartMode
      ? (["start-without-quorum", modes] as const)
      : (pick(VALUES, variant) ?? VALUES[0]);
    if (isStartMode) boots.hasChangedMode = true;
    const value = pick(
      values.filter((one) => one !== settingOn(here, key)),
      here.id,
    );
    const known = (await readKnownSettings(cluster)).known.find(({ setting }) => setting.key === key);
    if (!known) throw new Error(`there is no setting ${key}`);
    sim.log.push(`-- set ${key} to ${value}`);
    const done = step?.watchSetting(here, key, value);
    const outcome = await changeSetting(cluster, known, value, { yes: true, dryRun: false }, ui);
    done?.();
    return outcome;
  };
}
