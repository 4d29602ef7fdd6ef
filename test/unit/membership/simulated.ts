import { expect } from "bun:test";
import type { Ask } from "../../../src/host/ui.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import type { Simulator } from "../../sim/simulator.ts";

export const KEYS = "/etc/pve/priv/authorized_keys";

/** Gives each node a root key that the cluster accepts, and tailmox's block in /etc/hosts. */
export function addKeysAndNames(sim: Simulator): void {
  const block = sim.nodes.map(({ address, name }) => `${address} ${name}\n`).join("");
  const lineOf = ({ id, name }: { id: number; name: string }) => `ssh-rsa KEY${id} root@${name}\n`;
  sim.node("pve1").write(KEYS, sim.nodes.map(lineOf).join(""));
  for (const node of sim.nodes) {
    node.write("/root/.ssh/id_rsa.pub", lineOf(node));
    node.write(
      "/etc/hosts",
      `# BEGIN tailmox: addresses in the tailnet. tailmox rewrites these lines.\n${block}# END tailmox\n`,
    );
  }
}

/** A user who confirms the plan after something else has happened, and declines the offer of `up` before it. */
export function confirmsAfter(meanwhile: () => unknown): Ask {
  const confirm = async () => {
    await meanwhile();
    return true;
  };
  const goOn = async (question: string) => !question.endsWith("without quorum?") && confirm();
  return { goOn, typedYes: confirm, choose: async () => undefined, password: async () => undefined };
}

/** Expects the first line that matches each pattern to come after that of the previous pattern. */
export function expectInOrder(lines: readonly string[], patterns: readonly RegExp[]): void {
  const found = patterns.map((pattern) => ({ pattern, at: lines.findIndex((line) => pattern.test(line)) }));
  const sorted = found.filter(({ at }) => at >= 0).sort((one, other) => one.at - other.at);
  expect(sorted.map(({ pattern }) => pattern)).toEqual([...patterns]);
}

/** Expects an error, and that nothing but the lock was touched. */
export async function expectRefusal(
  sim: Simulator,
  run: () => Promise<unknown>,
  message: RegExp,
): Promise<void> {
  sim.log.length = 0;
  const outcome = await run().then(
    () => "it was not refused",
    (error: Error) => error.message,
  );
  expect(outcome).toMatch(message);
  expect(
    sim.logged(
      /^pve\d: (?!.*(?:tailmox-join-lock|\/run\/))(?:install|write|remove|rm|mv|pvecm|pvesr|ha-manager|systemctl stop)/,
    ),
  ).toEqual([]);
}

/** Calls `action` once, just before the first command that matches. With `after`, that must have been logged already. */
export function when(sim: Simulator, command: RegExp, action: () => unknown, after = /^/): void {
  let isDue = true;
  sim.interceptors.unshift((line) => {
    if (isDue && command.test(line) && [...sim.log, ""].some((one) => after.test(one))) {
      isDue = false;
      action();
    }
    return undefined;
  });
}

/** `addRouter` for joins and LAN moves, whose simulated `ip` prints no routes and no neighbours. */
export async function addVisibleRouter(sim: Simulator, id: string, on: string): Promise<void> {
  await addRouter(sim, id, { on });
  const { prefix, gatewayMac } = sim.node(on).site;
  const answers = new Map<string, object>([
    [`${on}: ip -json route show default`, { gateway: `${prefix}.1` }],
    [`${on}: ip -json neigh show`, { dst: `${prefix}.1`, lladdr: gatewayMac }],
  ]);
  sim.interceptors.unshift((line) =>
    answers.has(line) ? { stdout: JSON.stringify([answers.get(line)]) } : undefined,
  );
}
