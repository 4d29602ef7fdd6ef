import type { Host, Reader } from "../../host/host.ts";
import { assertUnmasked, isMasked } from "../../host/mask.ts";
import { copyProgram, hasCurrentProgram, programFor, versionThere } from "../../host/program.ts";
import { PROGRAM } from "../../host/programs.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { isActiveOrMasked } from "../../host/unit.ts";
import { VERSION } from "../../version.ts";
import { hasCurrentProtection, startProtection } from "../protection/protection.ts";
import { PROTECT_UNIT } from "../records/protection.ts";
import { hasCurrentTimer, installTimer } from "./timer.ts";

/**
 * Returns a step for each of these nodes that lacks the protection or has an outdated one. If a step fails,
 * the command warns and goes on, unless the node is `required`: there it needs tailmox itself.
 */
export async function protectionSteps(
  nodes: readonly Host[],
  required: readonly Host[] = [],
): Promise<Step[]> {
  const steps = [...new Map(nodes.map((node) => [node.name, node])).values()].map(async (node) => {
    if (await isProtected(node)) return [];
    const step: Step = {
      name: "data protection",
      title: protectionTitle(node.name),
      why: "after an outage, nothing may overwrite what exists only on that node; a timer keeps the node up to date",
      usually: "usually 3 s",
      optional: required.some(({ name }) => name === node.name) ? undefined : protectionTitle(node.name),
      check: async () => false,
      do: () => installProtection(node),
    };
    return [step];
  });
  return (await Promise.all(steps)).flat();
}

export function protectionTitle(node: string): string {
  return `install ${PROTECT_UNIT} and ${PROGRAM} on ${node}`;
}

async function isProtected(node: Reader): Promise<boolean> {
  const [version = "0.0.0", isCurrent, hasTimer] = await Promise.all([
    versionThere(node),
    hasCurrentProtection(node),
    hasCurrentTimer(node),
  ]);
  // The files of a newer tailmox are left alone.
  if (Bun.semver.order(version, VERSION) > 0) return isActiveOrMasked(node, PROTECT_UNIT);
  return version === VERSION && isCurrent && hasTimer;
}

/** Installs what every node has: tailmox, the protection, and the timer that keeps the node up to date. */
export async function installProtection(node: Host): Promise<string> {
  if (!(await hasCurrentProgram(node))) await copyProgram(node, await programFor(node), VERSION);
  if (!(await hasCurrentProtection(node))) await startProtection(node);
  await installTimer(node);
  return `${PROTECT_UNIT} ${(await isMasked(node, PROTECT_UNIT)) ? "stays masked" : "is running"} on ${node.name}`;
}

/** Starts the service's scripts again, also if all its files are in place. */
export async function restartProtection(node: Host): Promise<string> {
  await assertUnmasked(node, [PROTECT_UNIT]);
  if (await hasCurrentProtection(node))
    await node.change({ what: `restart ${PROTECT_UNIT}`, undo: "nothing to undo" }, (writer) =>
      runOrThrow(writer, ["systemctl", "restart", PROTECT_UNIT], commandFailed(node), { timeoutMs: 90_000 }),
    );
  return installProtection(node);
}
