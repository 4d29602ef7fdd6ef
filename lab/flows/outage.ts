import { UserError } from "../../src/errors.ts";
import { hostExec } from "../machines/exec.ts";
import { crashHost } from "../machines/power.ts";
import type { HostPlan, LabPlan } from "../plan.ts";
import type { Progress } from "../progress.ts";
import { waitForVotes } from "./cut-and-return.ts";

/** The lab's VMs are emulated, and boot no operating system. */
const SMALL = "--memory 32 --kvm 0 --onboot 1";

/**
 * Creates and starts two VMs on `host`. The first can fail over to `target`: from a replica if both have ZFS, and otherwise
 * because it has no disk. The second has a local disk and no protection.
 */
export async function addGuests(
  plan: LabPlan,
  host: HostPlan,
  target: HostPlan,
  { step }: Progress,
): Promise<void> {
  const sh = (script: string) => runScript(plan, host, script);
  const hasZfs = host.zfs && target.zfs;
  await step(`creating VMs 100 and 101 on ${host.name}`, "usually 10 s", async () => {
    const nodes = `${host.name},${target.name}`;
    if (hasZfs) await sh(`pvesm add zfspool local-zfs --pool rpool/data --content images --nodes ${nodes}`);
    await sh(`pvesm add dir scratch --path /var/lib/scratch --content images --nodes ${host.name}`);
    await sh(
      `qm create 100 --name web ${SMALL} ${hasZfs ? "--scsi0 local-zfs:0.015625" : ""} && qm start 100`,
    );
    await sh(`qm create 101 --name scratch ${SMALL} --scsi0 scratch:0.015625 && qm start 101`);
  });
  if (!hasZfs) return;
  await step(`tailmox replicate 100 ${target.name}`, "usually 30 s", async () => {
    await sh(`tailmox replicate 100 ${target.name} --rate 50mbit --yes`);
    // The initial sync runs in the background.
    await sh(`until tailmox replicate --json | grep -Eq '"verdict": ?"(starts|adjusted)"'; do sleep 1; done`);
  });
}

/** Cuts the power of a host, and waits until the others have formed a membership without it. */
export async function failHost(plan: LabPlan, host: HostPlan, { step }: Progress): Promise<void> {
  const others = plan.hosts.filter((one) => one !== host);
  await step(
    `cutting the power of ${host.name}, and waiting until corosync notices`,
    "usually 25 s",
    async () => {
      await crashHost(plan, host);
      await waitForVotes(plan, others, {
        quorate: 2 * others.length > plan.hosts.length,
        votes: others.length,
      });
    },
  );
}

async function runScript(plan: LabPlan, host: HostPlan, script: string): Promise<void> {
  const { exitCode, stdout, stderr } = await hostExec(plan, host, ["sh", "-c", script], {
    timeoutMs: 180_000,
  });
  if (exitCode === 0) return;
  throw new UserError("E_COMMAND_FAILED", `this failed on ${host.name}: ${script}`, {
    likely: stderr.trim() || stdout.trim() || "it timed out",
    fix: `open a shell with npm run lab -- --name ${plan.name} shell ${host.name}, and run it there`,
  });
}
