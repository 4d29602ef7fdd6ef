import { basename } from "node:path/posix";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { poll } from "../../src/host/run.ts";
import { decodeFailover } from "../../src/state/records/failover-format.ts";
import { isOpen } from "../../src/state/records/failovers.ts";
import { failoversOn, succeeds, untilSaved } from "./failovers.ts";
import type { Fixture } from "./fixture.ts";
import { until } from "./lan-site.ts";
import { checksumOf } from "./volumes.ts";

/** A shell command that succeeds while a guest's volume has a pin. */
export const HAS_PIN =
  "zfs list -Ho name,userrefs -t snapshot | grep -E '/(vm|subvol)-.*@(tailmox-lost|recv)-.*\\s[1-9]'";

/** Waits until the comparison has ended on these nodes, and has left no pin. */
export async function untilReleased(lab: Fixture, ...nodes: string[]): Promise<void> {
  const isIdle = "systemctl is-active tailmox-protect && ! systemctl is-active tailmox-compare";
  for (const node of nodes) {
    await until(lab, node, `${isIdle} && ! ${HAS_PIN}`).catch(async (error: unknown) => {
      const evidence = `journalctl -u 'tailmox-*' -n 60; cat /run/tailmox/holds.json
        ${HAS_PIN}; zpool history -i | tail -n 40`;
      console.error(await lab.sh(node, evidence));
      throw error;
    });
  }
}

/** Waits until `node` has found and saved unreplicated data of a guest. Returns the checksums of the saved volumes. */
export async function untilKept(lab: Fixture, node: string, guest: number): Promise<string[]> {
  const record = await poll(300_000, 1_000, async () =>
    (await failoversOn(lab, node).catch(() => [])).find(
      (one) => one.guest === String(guest) && one.lost === node && !isOpen(decodeFailover(one)),
    ),
  );
  if (!record) throw new Error(await lab.sh(node, "tailmox failover; journalctl -u 'tailmox-*' -n 60"));
  if (record.keeper === node) await untilSaved(lab, node);
  return Promise.all(record.kept.map((one) => checksumOf(lab, one.node, basename(one.dataset))));
}

/** Gives quorum to the only node that runs. */
export async function recoverAlone(lab: Fixture, node: string): Promise<void> {
  await waitForVotes(lab.plan, [lab.host(node)], { quorate: false, votes: 1 });
  await succeeds(lab, node, "recover --accept-risk node-is-off alive");
  await until(lab, node, "mkdir /etc/pve/writable && rmdir /etc/pve/writable");
}

/** When two sides meet, pmxcfs keeps the /etc/pve that has seen more writes. */
export async function makePveWin(lab: Fixture, node: string): Promise<void> {
  await lab.sh(
    node,
    "for round in $(seq 400); do echo $round >/etc/pve/newer; done; rm /etc/pve/newer; sync",
  );
}
