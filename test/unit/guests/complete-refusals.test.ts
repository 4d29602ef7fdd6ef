import { expect, test } from "bun:test";
import { errorLines } from "../../../src/cli/report-error.ts";
import { problemsOf, UserError } from "../../../src/errors.ts";
import { volumeOn } from "../../sim/programs/zfs.ts";
import { simulate } from "../../sim/simulator.ts";
import { editConfig, migrate, scenario, stateOf } from "../migrate/simulated.ts";
import { jobsText, replicate, untilSynced } from "../replication/simulated.ts";

/* One refusal names everything of its kind, so that following its advice once is enough. */

async function refusalOf(run: Promise<unknown>): Promise<UserError> {
  const error = await run.catch((thrown: unknown) => thrown);
  if (!(error instanceof UserError)) throw new Error("the command was not refused", { cause: error });
  expect(error.exitCode).toBe(4);
  return error;
}

const printed = (error: UserError) => errorLines(error).join(" ").replace(/ +/g, " ");
const messagesOf = (error: UserError) => problemsOf(error).map(({ message }) => message);
const WHOLE_DISKS = "scsi1: /dev/disk/by-id/ata-A1,size=8T\nscsi2: /dev/disk/by-id/ata-A2,size=8T\n";

test("a NAS with whole disks is replicated without them, and without a refusal", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config: WHOLE_DISKS });
    await sim.run("pve3", replicate());
    await untilSynced(sim);
    expect(sim.output.join("\n")).toMatch(/will lack \S+\/ata-A1 .* and \S+\/ata-A2 /);
    expect(jobsText(sim)).toContain("100-0");
  }));

test("replicate names the disks of every guest, whether it refuses or skips them", () =>
  simulate({}, async (sim) => {
    const guests = ["100", "101"];
    // Proxmox's job cannot skip an unused disk.
    const unused = (id: string) =>
      [0, 1].map((n) => `unused${n}: local:${id}/vm-${id}-disk-${n}.raw\n`).join("");
    for (const id of guests) await sim.addGuest(id, { config: unused(id) });
    const messages = messagesOf(await refusalOf(sim.run("pve3", replicate({ guests }))));
    expect(messages).toHaveLength(4);
    await sim.run("pve3", replicate({ guests: "all" }));
    for (const message of messages) expect(sim.output.join("\n")).toContain(message);
  }));

test("replicate names every disk that does not exist", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", {
      running: false,
      config: "scsi1: local-zfs:vm-100-disk-1\nscsi2: local-zfs:vm-100-disk-2\n",
    });
    expect(printed(await refusalOf(sim.run("pve3", replicate())))).toMatch(/disk-1, a disk.*disk-2, a disk/);
  }));

test("replicate names every volume that is in the way on the target", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-zfs", "local-zfs"] });
    for (const index of [0, 1])
      volumeOn(sim.node("pve2"), `rpool/data/vm-100-disk-${index}`).snapshots.length = 0;
    const text = printed(await refusalOf(sim.run("pve3", replicate())));
    await sim.run("pve2", async ({ here }) => {
      for (const [, from = "", to = ""] of text.matchAll(/zfs rename (\S+) (\S+)/g))
        await here.change({ what: "follow the advice", undo: "" }, (writer) =>
          writer.run(["zfs", "rename", from, to]),
        );
    });
    expect(await sim.run("pve3", replicate())).toMatchObject({ outcome: "queued" });
  }));

scenario("a guest migrates once the unused disks that one refusal names are removed", {}, async (sim) => {
  editConfig(sim, (text) => `${text}unused0: local-zfs:vm-100-disk-7\nunused1: local-zfs:vm-100-disk-8\n`);
  for (const [, slot] of printed(await refusalOf(migrate(sim))).matchAll(/qm set 100 --delete (\w+)/g))
    editConfig(sim, (text) => text.replace(new RegExp(`^${slot}:.*\n`, "m"), ""));
  await migrate(sim);
  expect(stateOf(sim)).toBe("running on pve2");
});

scenario("migrate names every disk that cannot move, and every guest that it refuses", {}, async (sim) => {
  for (const index of [1, 2])
    editConfig(sim, (text) => `${text}scsi${index}: local-zfs:vm-7-disk-${index}\n`);
  await sim.addGuest("101", { config: "hostpci0: 01:00\n" });
  expect(printed(await refusalOf(migrate(sim, { guests: ["100", "101"] })))).toMatch(
    /disk-1 belongs to guest 7.*disk-2 belongs to guest 7.*guest 101.*hostpci0/,
  );
});
