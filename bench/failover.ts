import { waitForVotes } from "../lab/flows/cut-and-return.ts";
import { tailmoxOn } from "../lab/flows/tailmox-on.ts";
import { crashHost } from "../lab/machines/power.ts";
import { makeBootable, replicatedVm, runningOn } from "../test/scenarios/failovers.ts";
import { twoSites } from "../test/scenarios/replicas.ts";

const GUESTS = 10;

/**
 * Measures how long ten VMs, one of them with a cloud-init drive, take to start after the plan has been accepted. The
 * figure means something only on the real Proxmox programs, which TAILMOX_LAB_ROOTFS selects.
 */
export async function benchFailover(): Promise<void> {
  const lab = await twoSites("bench-failover", "pve9");
  try {
    for (let index = 0; index < GUESTS; index++)
      await replicatedVm(lab, 100 + index, index === 0 ? "--ide2 local-zfs:cloudinit" : "");
    // A VM that finds nothing to boot keeps a CPU busy.
    await makeBootable(lab, "pve2");
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    const lines: { text: string; ms: number }[] = [];
    const argv = ["failover", "pve1", "--yes", "--accept-risk", "node-is-off", "alive"];
    const beganMs = performance.now();
    await tailmoxOn(lab.plan, lab.host("pve2"), argv, (text) => lines.push({ text, ms: performance.now() }));
    const [planMs, startedMs] = ["Plan:", `${GUESTS} running`].map(
      (part) => lines.find(({ text }) => text.includes(part))?.ms,
    );
    const output = lines.map(({ text }) => text).join("\n");
    if (!planMs || !startedMs || (await runningOn(lab, "pve2")).length !== GUESTS) throw new Error(output);
    console.log(`${output}\n`);
    console.log(`from the command to its plan        ${((planMs - beganMs) / 1000).toFixed(0)} s`);
    console.log(`from the confirmation to ${GUESTS} guests  ${((startedMs - planMs) / 1000).toFixed(0)} s`);
  } finally {
    await lab.close();
  }
}
