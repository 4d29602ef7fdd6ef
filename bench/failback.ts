import { z } from "zod";
import { waitForVotes } from "../lab/flows/cut-and-return.ts";
import { bootHost } from "../lab/machines/boot.ts";
import { crashHost } from "../lab/machines/power.ts";
import scenario from "../lab/scenarios/lvm.ts";
import { loginServer } from "../lab/tailnet/login-server.ts";
import { succeeds, untilSaved } from "../test/scenarios/failovers.ts";
import { type Fixture, startFixture } from "../test/scenarios/fixture.ts";
import { BOTH, untilQuorate } from "../test/scenarios/replicas.ts";
import { ThinVm } from "../test/scenarios/thin-vm.ts";

const LOG = "/root/failback.log";
const LVM = /\blvs\b|main\(\\&/;
const entry = z.object({ time: z.string(), argv: z.array(z.string()), ms: z.number() });

interface Run {
  readonly command: string;
  readonly fromMs: number;
  readonly toMs: number;
}

/**
 * The downtime of a VM with two disks on LVM-thin in a failback, and where it goes. The figure means something only on the
 * real Proxmox programs, which TAILMOX_LAB_ROOTFS selects.
 */
export async function benchFailback(): Promise<void> {
  const lab = await startFixture("bench-failback", { sites: scenario.sites, hosts: scenario.hosts });
  try {
    for (const node of BOTH) await lab.up(node, "--login-server", loginServer(lab.plan));
    const vm = new ThinVm(lab, 100);
    await vm.create("pve1");
    await vm.replicate("pve1", "pve2");
    await measureFailback(lab, vm);
  } finally {
    await lab.close();
  }
}

async function measureFailback(lab: Fixture, vm: ThinVm): Promise<void> {
  await lab.sh("pve1", "sync /var/lib/pve-cluster/config.db*");
  await crashHost(lab.plan, lab.host("pve1"));
  await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
  await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");
  await bootHost(lab.plan, lab.host("pve1"));
  await untilQuorate(lab);
  await untilSaved(lab);
  await vm.write("pve2", 10, 1);
  await lab.sh("pve2", `rm -f ${LOG}`);
  await succeeds(lab, "pve2", `failback --log-file ${LOG}`);
  report(await lab.sh("pve2", `cat ${LOG}`));
}

function report(log: string): void {
  const runs = log
    .trim()
    .split("\n")
    .flatMap((line): Run[] => {
      const { data } = entry.safeParse(JSON.parse(line));
      const toMs = Date.parse(data?.time ?? "");
      return data ? [{ command: data.argv.join(" "), fromMs: toMs - data.ms, toMs }] : [];
    });
  const [shutdown, start] = ["qm shutdown", "qm start"].map((words) =>
    runs.find(({ command }) => command.includes(words)),
  );
  if (!shutdown || !start) throw new Error("The log has no shutdown and start of the guest.");
  const between = runs.filter(({ fromMs, toMs }) => fromMs >= shutdown.toMs && toMs <= start.fromMs);
  const seconds = (ms: number) => `${(ms / 1000).toFixed(1)} s`;
  // Some run at the same time. The last sync is a unit of its own, so its commands are not in the log.
  let [lvmMs, endMs] = [0, 0];
  for (const { fromMs, toMs } of between.filter(({ command }) => LVM.test(command))) {
    lvmMs += toMs - Math.max(fromMs, endMs);
    endMs = toMs;
  }
  console.log(`the shutdown     ${seconds(shutdown.toMs - shutdown.fromMs)}`);
  console.log(
    `until the start  ${seconds(start.fromMs - shutdown.toMs)}, of which ${seconds(lvmMs)} in LVM and our scripts for it`,
  );
  console.log(`the start        ${seconds(start.toMs - start.fromMs)}`);
}
