import { expect, test } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { listReplicas } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { ADJUSTMENTS_STATE } from "../../../src/state/records/adjustments.ts";
import { decodeFailover } from "../../../src/state/records/failover-format.ts";
import { isOpen } from "../../../src/state/records/failovers.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failing, failover, records } from "../failover/on-simulator.ts";
import { replicate } from "../replication/simulated.ts";

const CONFIG = "/etc/pve/nodes/pve1/qemu-server/100.conf";

async function findings(sim: Simulator, ids = /^guest/) {
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter(({ id }) => ids.test(id));
}

function append(sim: Simulator, path: string, text: string): void {
  sim.node("pve1").write(path, (sim.node("pve1").read(path) ?? "") + text);
}

function withReplica(body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "net0: virtio,bridge=vmbr0\n" });
    await body(sim);
  });
}

test.each([
  ["cores: 12", "guest-cannot-start", "danger", "8 CPUs"],
  ["net1: virtio,bridge=vmbr7", "guest-cannot-start", "danger", "vmbr7"],
  ["memory: 12000", "guest-cannot-start", "advice", "memory"],
  ["memory: 64000", "guest-cannot-start", "danger", "memory"],
  ["scsi0: local-zfs:vm-100-disk-0,replicate=0", "guest-cannot-start", "danger", "Skip replication"],
  ["scsi1: local-zfs:vm-100-disk-1,replicate=0", "guest-incomplete", "advice", "scsi1"],
  ["hookscript: local:snippets/hook.sh", "guest-incomplete", "danger", "hook.sh"],
  ["args: -cpu Haswell", "guest-unconfirmed", "advice", "args"],
])("a replicated guest that gets %j raises %s", (line, id, level, reason) =>
  withReplica(async (sim) => {
    append(sim, CONFIG, `${line}\n`);
    expect(await findings(sim)).toMatchObject([
      {
        id,
        level,
        guest: "100",
        members: ["pve1", "pve2"],
        what: expect.stringContaining(reason),
        fix: expect.stringMatching(/\w/),
      },
    ]);
  }),
);

test.each([
  ["its bridge", (sim: Simulator) => sim.node("pve2").write("/sys/class/net/vmbr0/mtu", undefined)],
  ["the replica", (sim: Simulator) => sim.node("pve2").volumes.clear()],
])("a target that loses %s raises a finding", (_, lose) =>
  withReplica(async (sim) => {
    expect(await findings(sim)).toEqual([]);
    lose(sim);
    expect(await findings(sim)).toMatchObject([{ id: "guest-cannot-start", level: "danger" }]);
  }),
);

test("an initial sync excuses a missing replica only until it is cancelled", () =>
  withReplica(async (sim) => {
    sim.node("pve2").volumes.clear();
    await sim.run("pve1", replicate({ window: "03:00-03:01" }));
    expect(await findings(sim)).toEqual([]);
    const queue = sim.node("pve1").read(QUEUE_FILE) ?? "";
    sim.node("pve1").write(QUEUE_FILE, queue.replace('"guest"', '"cancelled": "by the owner", "guest"'));
    expect(await findings(sim)).toMatchObject([{ id: "guest-cannot-start", level: "danger" }]);
  }));

test("a device, a guest without a job, a new job, a template and a target that is down raise none", () =>
  withReplica(async (sim) => {
    append(sim, CONFIG, "usb0: host=1a86:7523\n");
    await sim.addGuest("101", { config: "cores: 12\n" });
    await sim.addGuest("102");
    append(sim, JOBS, "local: 102-0\n\ttarget pve2\n\tschedule 2099-01-01\n\n");
    await sim.addGuest("900", { replicas: ["pve2"], running: false, config: "template: 1\n" });
    expect(await findings(sim)).toEqual([]);
    await sim.crash("pve2");
    expect(await findings(sim)).toEqual([]);
  }));

test.each([
  ["started", "danger", "guest 100 may stay off if pve1 fails: HA may recover it on pve3"],
  ["disabled", "advice", "it is disabled in HA"],
])("a guest that is %s in HA, and has a replica on only one of two nodes, is a %s", (state, level, what) =>
  withReplica(async (sim) => {
    append(sim, "/etc/pve/ha/resources.cfg", `vm: 100\n\tstate ${state}\n`);
    expect(await findings(sim)).toMatchObject([{ level, what: expect.stringContaining(what) }]);
  }),
);

test("--fix copies a missing hookscript, and leaves HA armed", () =>
  withReplica(async (sim) => {
    await sim.addGuest("101", { replicas: ["pve2", "pve3"], ha: true });
    append(sim, "/etc/pve/storage.cfg", "\ndir: local\n\tpath /var/lib/vz\n");
    append(sim, CONFIG, "hookscript: local:snippets/hook.sh\n");
    append(sim, "/var/lib/vz/snippets/hook.sh", "#!/bin/sh\n");
    sim.node("pve2").write("/var/lib/vz/snippets/other", "");
    await sim.run("pve3", (cluster, ui) =>
      repairCluster(cluster, { withinMs: 8_000, yes: true, dryRun: false }, ui),
    );
    expect(sim.node("pve2").read("/var/lib/vz/snippets/hook.sh")).toBe("#!/bin/sh\n");
    expect(await findings(sim)).toEqual([]);
    expect(sim.logged(/disarm-ha/)).toEqual([]);
  }));

test("a disabled job is advice on the first day, and a danger afterwards", () =>
  withReplica(async (sim) => {
    sim
      .node("pve1")
      .write(JOBS, sim.node("pve1").read(JOBS)?.replace("target pve2", "target pve2\n\tdisable"));
    const disabled = {
      id: "replication-disabled",
      fix: "on pve1: pvesr enable 100-0 (its next run overwrites the replica)",
    };
    expect(await findings(sim, /disabled/)).toMatchObject([{ ...disabled, level: "advice" }]);
    for (const snapshot of sim.node("pve2").volumes.get("rpool/data/vm-100-disk-0")?.snapshots ?? [])
      Object.assign(snapshot, { name: `__replicate_100-0_${sim.seconds - 25 * 3_600}__` });
    expect(await findings(sim, /disabled/)).toMatchObject([{ ...disabled, level: "danger" }]);
    // A lack of memory on the target is only advice, and must not hide it.
    append(sim, CONFIG, "memory: 12000\n");
    expect(await findings(sim, /disabled/)).toMatchObject([{ ...disabled, level: "danger" }]);
  }));

test("nobody is told to enable the job that a failover has paused", () =>
  withReplica(async (sim) => {
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    failing(sim, /zfs (?:snapshot|hold|clone|send)/);
    await sim.boot("pve1");
    expect(records(sim).map(decodeFailover).filter(isOpen)).toHaveLength(1);
    expect(await findings(sim, /^guest|disabled/)).toEqual([]);
    sim.node("pve1").volumes.clear();
    expect(await findings(sim, /^guest|disabled/)).toEqual([]);
    const list = listLines(await sim.run("pve3", listReplicas), sim.clock.now()).join("\n");
    expect(list).toContain("job 100-0 is paused until the unreplicated changes on pve1 are saved");
    expect(list).not.toContain("Fix");
  }));

test("what a failover has left out is reported once the guest can fail back, and so is a damaged record", () =>
  withReplica(async (sim) => {
    append(sim, CONFIG, "usb0: host=1a86:7523\n");
    await sim.wait(2_000);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(await findings(sim, /left-out/)).toEqual([]);
    await sim.boot("pve1");
    await sim.wait(180_000);
    expect(await findings(sim, /left-out/)).toMatchObject([
      { level: "advice", what: expect.stringContaining("usb0"), fix: "tailmox failback pve1 100" },
    ]);
    append(sim, ADJUSTMENTS_STATE.path, "}");
    expect(await findings(sim, /left-out|state-file/)).toMatchObject([{ id: "state-file" }]);
  }));
