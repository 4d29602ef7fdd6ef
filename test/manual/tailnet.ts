/** What the owner does in Tailscale's admin console and at its login links. */
import { completeLogin, pendingLogins } from "../../lab/tailnet/hosted.ts";
import { ALLOW_ALL } from "../../lab/tailnet/mock-api/state.ts";
import { readPolicy, setPolicy } from "../../lab/tailnet/policy.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { BOTH } from "../scenarios/replicas.ts";

/** Saves the last policy that the screen shows. */
export async function saveShownPolicy({ plan }: Fixture, screen: readonly string[]): Promise<void> {
  const [begin, end] = ["begins", "ends"].map((word) =>
    screen.findLastIndex((line) => line.includes(`The new policy ${word} here`)),
  );
  if (begin === undefined || begin === -1) throw new Error("the screen shows no policy");
  await setPolicy(plan, `${screen.slice(begin + 1, end).join("\n")}\n`);
}

/** Opens every login link that appears while `work` runs. */
export async function openingLinks<T>({ plan }: Fixture, work: Promise<T>): Promise<T> {
  const ended = work.then(
    () => true,
    () => true,
  );
  // tailmox looks for the link twice a second, and should get to show it.
  const pause = () => Promise.race([ended, Bun.sleep(1_500).then(() => false)]);
  while (!(await pause())) {
    for (const { url } of await pendingLogins(plan)) {
      await pause();
      await completeLogin(plan, url);
    }
  }
  return work;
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
