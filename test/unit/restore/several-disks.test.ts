import { expect, test } from "bun:test";
import { formatMounted } from "../../../src/failover/report.ts";
import { SPANNING_BTRFS } from "../../sim/programs/lvm.ts";
import { type GuestSpec, type Simulator, simulate } from "../../sim/simulator.ts";
import { disksOn, it } from "../failover/on-thin.ts";
import { follow, refusalOf, wayOn } from "../guests/follow-advice.ts";
import { byHand, dataOf, restoring } from "./with-points.ts";

async function addSpanning(sim: Simulator, storage: string, spec: GuestSpec = {}) {
  await sim.addGuest("100", { replicas: ["pve2"], disks: [storage, storage], ...spec });
  for (const disk of sim.node("pve1").running.get("100") ?? []) disk.data = [...disk.data, SPANNING_BTRFS];
  await byHand(sim, "snapshot", "100", "old");
  const data = dataOf(sim);
  sim.write("100");
  return data;
}

test.each([
  ["zfs", "local-zfs"],
  ["thin", "local-lvm"],
] as const)("on %s, --mount names a Btrfs on two disks, and a way to its files", (storage, id) =>
  simulate({ storage }, async (sim) => {
    const data = await addSpanning(sim, id);
    const { volumes = [] } = await sim.run("pve1", restoring("old", { action: "mount" }));
    expect(sim.warned).toEqual(["mount"]);
    const text = formatMounted(volumes, { guest: "100", point: "old" }, false).join("\n");
    expect(text.replace(/\s+/g, " ")).toContain("has a Btrfs that uses several disks");
    expect(text).not.toContain("ro=1");
    await follow(sim, wayOn(text, /--as/));
    expect(dataOf(sim, "900")).toEqual(data);
  }),
);

it("--keep-files deletes nothing if such a file system cannot be archived", async (sim) => {
  await addSpanning(sim, "local-lvm");
  const { saved } = await sim.run("pve1", restoring("old"));
  const deletion = restoring(saved, { action: "delete", keepFiles: "/root" });
  expect((await refusalOf(sim.run("pve1", deletion))).likely).toContain("a Btrfs that uses several disks");
  expect(disksOn(sim, "pve1")).toContain("kept-vm-100-disk-0");
});

it("Proxmox is not given a container's clone that it would pair with a live disk", async (sim) => {
  const data = await addSpanning(sim, "local-lvm", { kind: "ct" });
  const { likely, fix } = await refusalOf(sim.run("pve1", restoring("old", { as: "900" })));
  expect(likely).toContain("a Btrfs that uses several disks");
  expect(sim.logged(/tune2fs|pct start 900/)).toEqual([]);
  expect(fix).toEndWith("pct unlock 900; pct destroy 900");
  for (const verb of ["unlock", "destroy"]) await byHand(sim, verb, "900");
  expect(disksOn(sim, "pve1").join()).not.toContain("900");
  await sim.run("pve1", restoring("old"));
  expect(dataOf(sim)).toEqual(data);
});
