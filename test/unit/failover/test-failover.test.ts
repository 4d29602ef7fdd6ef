import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { formatState } from "../../../src/host/state-file.ts";
import type { Ui } from "../../../src/host/ui.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { TEST_HOOKSCRIPTS } from "../../../src/state/settings/keys.ts";
import { cloneConfig } from "../../../src/versions/clone-config.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { before, disabledJobs, expectRefusal, failing, OPTIONS } from "./on-simulator.ts";
import { testFailover } from "./test-one-node.ts";

const rehearse =
  (options: object = {}) =>
  (cluster: Cluster, ui: Ui) =>
    testFailover(cluster, { ...OPTIONS, waitMs: 10_000, ...options }, ui);

function expectOnlyTheGuest(sim: Simulator): void {
  const { db, volumes, running } = sim.node("pve2");
  expect([[...db.guests.keys()], [...volumes.keys()], running.size]).toEqual([
    ["100"],
    ["rpool/data/vm-100-disk-0"],
    0,
  ]);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve1"], []]);
}

test("a test failover needs consent, boots a clone without a network, and deletes it", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "net0: virtio,bridge=vmbr0\n" });
    await expectRefusal(sim, "E_NOT_AGREED", "pve2", rehearse({ yes: false }));
    let config: string | undefined;
    before(sim, /qm start/, () => {
      config = sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/999999000.conf");
    });
    expect((await sim.run("pve3", rehearse()))?.guests).toMatchObject([
      { guest: "100", on: "pve2", ok: true },
    ]);
    expect(config).toContain("scsi0: local-zfs:vm-999999000-rehearsal-0");
    expect(config).not.toMatch(/net0|onboot/);
    expectOnlyTheGuest(sim);
  }));

test.each([/pct status/, /pct (status|stop)/])("a clone is stopped and deleted although %p fails", (broken) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], kind: "ct" });
    failing(sim, broken);
    await sim.run("pve2", rehearse());
    const { running, db } = sim.node("pve2");
    expect([running.size, [...db.guests.keys()]]).toEqual([0, ["100"]]);
  }),
);

test("a clone that does not boot is reported and deleted", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "agent: 1\n" });
    failing(sim, /qm guest cmd/);
    expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ ok: false }]);
    expectOnlyTheGuest(sim);
  }));

test("a clone that has stopped is not mistaken for a slow one", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], kind: "ct" });
    before(sim, /pct exec/, () => sim.node("pve2").running.clear());
    failing(sim, /pct exec/);
    const words = expect.stringContaining("stopped after its start");
    expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ ok: false, words }]);
  }));

const SILENT = "QEMU guest agent is not running";

test.each([
  ["has no agent either", [SILENT, SILENT, SILENT], true],
  ["is off", ["VM 100 is not running"], true],
  ["has an agent", [], false],
  ["has a busy agent", [SILENT, SILENT], false],
  ["cannot be asked", ["ipcc_send_rec[1] failed: Connection refused"], false],
])("a clone has no agent, and the original %s", (_, errors, ok) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "agent: 1\n" });
    const left: string[] = [...errors];
    sim.interceptors.push((line) => {
      const stderr = line.includes("qm guest cmd") && (line.startsWith("pve1") ? left.shift() : SILENT);
      return stderr ? { exitCode: 255, stderr } : undefined;
    });
    const words = expect.stringContaining(ok ? "wrote to its disk (" : "guest agent is not running");
    expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ ok, words }]);
    expectOnlyTheGuest(sim);
  }),
);

test("a guest with a shared system disk is not tested, and a guest that merely has the clones' tag is not deleted", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { disks: ["shared"] });
    await sim.addGuest("200", { on: "pve2", config: "tags: tailmox-rehearsal\n" });
    await sim.addGuest("201", { on: "pve2", disks: [], config: "tags: tailmox-rehearsal\n" });
    expect((await sim.run("pve2", rehearse()))?.guests).toEqual([]);
    expect([sim.runningOn("200"), sim.runningOn("201")]).toEqual([["pve2"], ["pve2"]]);
  }));

test("the next test removes what one that was killed at any change has left behind", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await interrupted("pve2", rehearse());
    await sim.run("pve2", rehearse());
    expectOnlyTheGuest(sim);
  });
  expect(kills).toBeGreaterThan(5);
});

test("a clone has its own disks and cloud-init drive, and nothing that reaches out of it", () => {
  const { settings } = parseGuestConfig(`boot: order=net0;scsi0
cicustom: user=local:snippets/user.yaml
cores: 4
vcpus: 2
scsi0: zfs:vm-1-disk-0,size=1G
ide0: local:iso/loader.iso,size=150M
ide1: local:iso/setup.iso,media=cdrom
ide2: lvm:vm-1-cloudinit,media=cdrom
net0: virtio,bridge=vmbr0
onboot: 1
hostpci0: mapping=gpu
args: -x
hookscript: local:snippets/h
serial0: /dev/ttyS0
serial1: socket
scsi1: /dev/disk/by-id/x,shared=1
`);
  expect(
    cloneConfig({ id: "1", tool: "qm", settings }, "99", new Map([["scsi0", "zfs:vm-99-rehearsal-0"]])),
  ).toEqual({
    text: `boot: order=scsi0
cicustom: user=local:snippets/user.yaml
cores: 4
ide0: local:iso/loader.iso,size=150M,snapshot=1
ide1: local:iso/setup.iso,media=cdrom
ide2: zfs:vm-99-cloudinit,media=cdrom
name: rehearsal-of-1
scsi0: zfs:vm-99-rehearsal-0,size=1G
serial1: socket
tags: tailmox-rehearsal
vcpus: 2
`,
    untried: ["hostpci0", "args", "hookscript", "serial0", "scsi1"],
  });
});

test("a clone with a cloud-init drive starts without a wait, and leaves no volume", () =>
  simulate({}, async (sim) => {
    sim.node("pve1").volumes.set("rpool/data/vm-100-cloudinit", { data: [], snapshots: [] });
    await sim.addGuest("100", {
      replicas: ["pve2"],
      config: "ide2: local-zfs:vm-100-cloudinit,media=cdrom\n",
    });
    const [result] = (await sim.run("pve2", rehearse()))?.guests ?? [];
    expect([result?.ok, (result?.startMs ?? Infinity) < 60_000]).toEqual([true, true]);
    expectOnlyTheGuest(sim);
  }));

test("a clone that boots does not pass if a setting that it lacks could not be checked", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "args: -cpu Skylake-Client\n" });
    expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([
      { ok: false, words: expect.stringContaining("its args") },
    ]);
    expectOnlyTheGuest(sim);
  }));

describe("a hookscript", () => {
  const CLONE = "/etc/pve/nodes/pve2/qemu-server/999999000.conf";

  async function addHooked(sim: Simulator, scriptOnTarget = "exit 0", setting = "on"): Promise<void> {
    const settings = setting ? { [TEST_HOOKSCRIPTS.key]: setting } : {};
    sim.node("pve1").write(SETTINGS_STATE.path, formatState(SETTINGS_STATE, { settings }));
    sim.node("pve1").write("/var/lib/vz/snippets/hook", "exit 0");
    sim.node("pve2").write("/var/lib/vz/snippets/hook", scriptOnTarget);
    await sim.addGuest("100", { replicas: ["pve2"], config: "hookscript: local:snippets/hook\n" });
  }

  test("does not run unless the owner has chosen that", () =>
    simulate({}, async (sim) => {
      await addHooked(sim, "exit 1", "");
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([
        { ok: true, words: expect.stringContaining("not tried: hookscript") },
      ]);
    }));

  test("is announced before the question", () =>
    simulate({}, async (sim) => {
      await addHooked(sim);
      await expectRefusal(sim, "E_NOT_AGREED", "pve2", rehearse({ yes: false }));
      expect(sim.output.join(" ").replace(/\s+/g, " ")).toMatch(
        /hookscript of guest 100.*--skip-hookscripts/,
      );
    }));

  test("that fails on the target fails the test, unless it is skipped", () =>
    simulate({}, async (sim) => {
      await addHooked(sim, "exit 1");
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([
        { ok: false, words: expect.stringMatching(/999999000 on pre-start.*--skip-hookscripts/) },
      ]);
      expectOnlyTheGuest(sim);
      expect((await sim.run("pve2", rehearse({ skipHookscripts: true })))?.guests).toMatchObject([
        { ok: true, words: expect.stringContaining("checked, but not tried: hookscript") },
      ]);
    }));

  test("still has the clone's configuration for its last phase, also after a kill at any change", async () => {
    await killAtEachChange({}, async (sim, interrupted) => {
      await addHooked(sim);
      await interrupted("pve2", rehearse());
      let config: string | undefined;
      before(sim, /qm stop/, () =>
        sim.clock.after(3_000, () => {
          config = sim.node("pve2").read(CLONE);
        }),
      );
      await sim.run("pve2", rehearse());
      expect(config).toContain("hookscript");
      expectOnlyTheGuest(sim);
    });
  });

  test("that attaches another disk leaves a stopped clone, which is reported", () =>
    simulate({}, async (sim) => {
      await addHooked(sim);
      const node = sim.node("pve2");
      before(sim, /status.current/, () =>
        node.write(CLONE, `${node.read(CLONE)}scsi1: local-zfs:vm-100-disk-0\n`),
      );
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([
        { ok: false, words: expect.stringContaining("qm destroy 999999000") },
      ]);
      expect([node.running.size, node.volumes.has("rpool/data/vm-100-disk-0")]).toEqual([0, true]);
    }));
});

test("each clone gets the same VMID, although the list of guests lags behind a deletion", () =>
  simulate({}, async (sim) => {
    for (const id of ["100", "101"]) await sim.addGuest(id, { replicas: ["pve2"] });
    const node = sim.node("pve2");
    const read = node.read.bind(node);
    let listed = { text: "", untilMs: 0 };
    node.read = (path) => {
      const text = read(path);
      if (path !== "/etc/pve/.vmlist") return text;
      if (text?.includes("999999000")) listed = { text, untilMs: sim.clock.now() + 1_000 };
      return sim.clock.now() < listed.untilMs ? listed.text : text;
    };
    await sim.run("pve2", rehearse());
    expect(sim.logged(/qm start/)).toEqual(Array(2).fill("pve2: qm start 999999000"));
  }));
