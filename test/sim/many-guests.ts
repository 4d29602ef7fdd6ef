import { failOver } from "../../src/failover/failover.ts";
import { waitFor } from "../../src/host/run.ts";
import { isOn } from "../../src/pve/files/section-file.ts";
import { failoversIn } from "../../src/state/records/failover-file.ts";
import { FAILOVERS_FILE } from "../../src/state/records/failover-format.ts";
import { isOpen } from "../../src/state/records/failovers.ts";
import { meters } from "./meter.ts";
import { jobsOf } from "./programs/replication.ts";
import { type Simulator, simulate } from "./simulator.ts";

/* The story that bench/many-guests.ts measures, and that test/unit/failover/many-guests.test.ts keeps level. */

/** Adds guests to pve1 that have one unreplicated write each, cuts its power, and fails them over from `keeper`. */
export async function failOverMany(sim: Simulator, count: number, keeper = "pve2", replicas = ["pve2"]) {
  const ids = Array.from({ length: count }, (_, index) => String(100 + index));
  for (const node of sim.nodes) node.files.set("/proc/meminfo", "MemAvailable: 256000000 kB\n");
  await Promise.all(ids.map((id) => sim.addGuest(id, { replicas })));
  const writes = ids.flatMap((id) => sim.write(id));
  await sim.crash("pve1");
  const options = { node: "pve1", guests: [], all: true, acceptRisks: [], yes: true, dryRun: false };
  await sim.run(keeper, (cluster, ui) => failOver(cluster, { ...options, command: "failover pve1" }, ui));
  return { ids, writes };
}

/** Counts the writes to /etc/pve during the next minutes. Proxmox's own status updates are not among them. */
export async function countWrites(sim: Simulator, minutes: number): Promise<number> {
  let writes = 0;
  for (const node of sim.nodes) {
    const touch = node.touchDatabase.bind(node);
    node.touchDatabase = (path) => {
      touch(path);
      writes += 1;
    };
  }
  await sim.wait(minutes * 60_000);
  return writes;
}

/** Measures from the boot of the failed node until every job is enabled. Throws if a write is lost or a job fails. */
export function measureReturn(guests: number, keeper = "pve2") {
  return simulate({}, async (sim) => {
    const { ids, writes } = await failOverMany(sim, guests, keeper);
    await sim.wait(70_000);
    const waitingWrites = await countWrites(sim, 1);
    const total = { commands: 0, bytes: 0 };
    meters.set(sim, (line, bytes) => {
      total.commands += 1;
      total.bytes += line.length + bytes;
    });
    const startedMs = sim.clock.monotonic();
    await sim.boot("pve1");
    if (!(await waitFor(3_600_000, 1_000, async () => isReplicating(sim))))
      throw new Error("the jobs stay disabled");
    const seconds = (sim.clock.monotonic() - startedMs) / 1000;
    meters.delete(sim);
    await Promise.all(ids.map((id) => sim.runJob(`${id}-0`)));
    const lost = writes.filter((write) => sim.whereIs(write).length === 0);
    if (lost.length > 0) throw new Error(`lost: ${lost.join(", ")}`);
    return {
      seconds,
      commandsPerGuest: Math.round(total.commands / guests),
      bytesPerGuest: Math.round(total.bytes / guests),
      refusedConnections: sim.logged(/sshd refuses/).length,
      waitingWrites,
    };
  });
}

function isReplicating(sim: Simulator): boolean {
  const { db } = sim.node("pve2");
  return (
    !jobsOf(db).some((job) => isOn(job, "disable")) &&
    !failoversIn(db.files.get(FAILOVERS_FILE)).records.some(isOpen)
  );
}
