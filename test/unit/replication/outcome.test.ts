import { expect, test } from "bun:test";
import { listReplicas } from "../../../src/replication/list.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { queueText, replicate, untilSynced } from "./simulated.ts";

const CONFIG = "/etc/pve/nodes/pve1/qemu-server/100.conf";
const HOOK = "/var/lib/vz/snippets/hook.sh";

function addHook(sim: Simulator): void {
  const node = sim.node("pve1");
  node.write(
    "/etc/pve/storage.cfg",
    `${node.read("/etc/pve/storage.cfg")}\ndir: local\n\tpath /var/lib/vz\n`,
  );
  for (const one of sim.nodes) one.write("/var/lib/vz/snippets/other", "");
  node.write(HOOK, "#!/bin/sh\n");
  node.write(CONFIG, `${node.read(CONFIG)}hookscript: local:snippets/hook.sh\n`);
}

test.each([
  ["", "If pve1 fails, guest 100 starts on pve2."],
  ["usb0: host=1a86:7523\n", "!! If pve1 fails, guest 100 starts on pve2 without usb0 ("],
  ["cores: 12\n", "!! If pve1 fails, guest 100 CANNOT START: pve2 has 8 CPUs"],
])("with %j, the plan predicts what the list says after the initial sync", (config, line) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config });
    const { details, unprotected } = await sim.run("pve3", replicate());
    expect(sim.output).toContainEqual(expect.stringContaining(line));
    expect(unprotected).toEqual(line.includes("CANNOT") ? ["100"] : []);
    await untilSynced(sim);
    const [row] = await sim.run("pve3", listReplicas);
    expect(details).toMatchObject({ protection: [{ guest: "100", text: row?.protection?.text }] });
  }),
);

test.each([{ replicas: [] }, { replicas: ["pve2"] }])(
  "a guest of which only the EFI disk is replicated is refused, or skipped among all (%j)",
  ({ replicas }) =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas, disks: ["local-zfs", "local-zfs"] });
      const node = sim.node("pve1");
      node.write(CONFIG, node.read(CONFIG)?.replace("size=1G", "replicate=0").replace("scsi1", "efidisk0"));
      expect(await sim.run("pve1", replicate()).catch((error: unknown) => error)).toMatchObject({
        code: "E_COPY_STORAGE",
        message: expect.stringContaining("system disk scsi0"),
      });
      expect(await sim.run("pve1", replicate({ guests: "all" }))).toMatchObject({
        details: { skipped: [{ guest: "100" }], copied: [] },
      });
      expect(queueText(sim)).toBeUndefined();
      expect(await sim.run("pve1", replicate({ mayLackSystemDisk: true }))).toMatchObject({
        unprotected: ["100"],
      });
    }),
);

test("the plan counts a hookscript that it copies as present, and a dry run copies nothing", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    addHook(sim);
    await sim.run("pve1", replicate({ dryRun: true }));
    expect(sim.output).toContain("copy local:snippets/hook.sh from pve1 to pve2");
    expect(sim.output).toContain("If pve1 fails, guest 100 starts on pve2.");
    expect(sim.node("pve2").read(HOOK)).toBeUndefined();
  }));

test("a different hookscript on the target stays, and the plan promises nothing", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    addHook(sim);
    sim.node("pve2").write(HOOK, "#!/bin/other\n");
    const { warnings } = await sim.run("pve1", replicate());
    expect(warnings.join("\n")).toMatch(/is not copied.*\n!! If pve1 fails, guest 100 probably starts/);
    expect(sim.node("pve2").read(HOOK)).toBe("#!/bin/other\n");
  }));

test("repeating the command copies a hookscript that was added later, also after a kill", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    addHook(sim);
    await interrupted("pve3", replicate({ limitMbit: undefined }));
    await sim.run("pve3", replicate({ limitMbit: undefined }));
    expect((await sim.run("pve3", listReplicas))[0]?.protection?.verdict).toBe("starts");
  });
  expect(kills).toBeGreaterThan(1);
});
