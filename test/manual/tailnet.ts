/** The steps of the quick start in which the owner pastes text or uses Tailscale's admin console. */
import { entering } from "../../lab/machines/exec.ts";
import { completeLogin, pendingLogins } from "../../lab/tailnet/hosted.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { ALLOW_ALL, DEFAULT_POLICY } from "../../lab/tailnet/mock-api/state.ts";
import { readPolicy, setPolicy } from "../../lab/tailnet/policy.ts";
import { poll } from "../../src/host/run.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { BOTH } from "../scenarios/replicas.ts";
import { commandsUnder } from "./blocks.ts";
import { runOnTerminal } from "./terminal.ts";

const CTRL_D = "\x04";

/** Pastes a new tailnet's policy into the page's command, and saves what the screen then shows. */
export async function addRules({ plan, host }: Fixture): Promise<void> {
  const [command = ""] = await commandsUnder("quick-start", "1. Prepare the tailnet");
  const enter = await entering(plan, host("pve1"));
  const { status, screen } = await runOnTerminal(enter, command, () => `${DEFAULT_POLICY}${CTRL_D}`);
  const shown = screen.join("\n");
  console.log(shown);
  const [, policy] = /begins here -+\n(.*)\n\/\/ -+ The new policy ends/s.exec(shown) ?? [];
  if (status !== 0 || policy === undefined) throw new Error(`"${command}" printed no policy`);
  await setPolicy(plan, policy);
}

/** Logs in with the page's command and its link. Only pve1 gets SSH access, and it does not know the host key yet. */
export async function logInWitness(lab: Fixture): Promise<void> {
  const [command] = await commandsUnder("quick-start", "4. Add the QDevice");
  const openLink = async () => {
    const login = await poll(60_000, 500, async () => (await pendingLogins(lab.plan))[0]);
    if (!login) throw new Error("witness showed no login link");
    await completeLogin(lab.plan, login.url);
  };
  await Promise.all([lab.sh("witness", `${command} --login-server ${loginServer(lab.plan)}`), openLink()]);
  const key = (await lab.sh("pve1", "cat /root/.ssh/id_rsa.pub")).trim();
  await lab.sh("witness", `mkdir -p /root/.ssh; echo '${key}' >> /root/.ssh/authorized_keys`);
  for (const node of BOTH) await until(lab, node, "tailscale ping -c 1 --until-direct=false witness");
}

/** From here on, the manual is followed with tailmox's rules alone. */
export async function removeAllowAll(lab: Fixture): Promise<void> {
  const ring = () => lab.sh("pve1", "corosync-quorumtool -s | grep 'Ring ID'");
  const before = await ring();
  await setPolicy(lab.plan, (await readPolicy(lab.plan)).replace(ALLOW_ALL, ""));
  for (const node of BOTH) {
    const address = (await lab.sh(node, "tailscale ip -4")).trim();
    await until(lab, "witness", `! timeout 2 bash -c ': < /dev/tcp/${address}/22'`);
  }
  // A write passes through corosync, so it completes only if the nodes still reach each other.
  await untilWritable(lab, BOTH, 3);
  if ((await ring()) !== before) throw new Error("removing the allow-all rule changed the membership");
}
