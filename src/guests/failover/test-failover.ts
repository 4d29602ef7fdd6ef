import { dirname } from "node:path/posix";
import { z } from "zod";
import { reasonOf, UserError } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host } from "../../host/host.ts";
import { assertNotStopped, stopAsked } from "../../host/interrupt.ts";
import { poll } from "../../host/run.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { pveshGet } from "../../pve/ask.ts";
import { configPath, type GuestSetup, isRunning, isSet, order, readSetup } from "../../pve/guests/guests.ts";
import { type Placed, placeGuests, readCapacity } from "../../pve/guests/placement.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { addressOf, reach, readClusterConfig } from "../../pve/nodes.ts";
import type { TestFailover } from "../../pve/state/failovers.ts";
import { change, readDatasets } from "../../pve/zfs/zfs.ts";
import { runTime } from "../replication/compare.ts";
import type { FailoverOptions } from "./failover.ts";
import { assertAmong, foundLines, guestsOn, isChosen, leftOut } from "./find.ts";
import { editFile, editRecords } from "./records.ts";

type Tried = TestFailover["guests"][number];

/** Starts clones of the copies where a takeover would, one at a time, and deletes them. Undefined for a dry run. */
export async function testFailover(
  cluster: ClusterConfig,
  options: FailoverOptions & { readonly waitMs: number },
  ui: Ui,
): Promise<TestFailover | undefined> {
  const { node } = options;
  addressOf(cluster, node);
  const own = await guestsOn(cluster, node);
  assertAmong(
    cluster,
    options,
    own.map(({ id }) => id),
  );
  const phase = ui.progress.phase("Guests", "checking their replicas");
  const chosen = own.filter((guest) => isChosen(options, guest) && !isClone(guest));
  const others = [...cluster.members.keys()].filter((name) => name !== node);
  const living = (await Promise.all(others.map((name) => reach(cluster, name).catch(() => [])))).flat();
  const rooms = await Promise.all(living.map((host) => readCapacity(host, chosen)));
  const { placed, left } = placeGuests(cluster, chosen, rooms, options.acceptRisks.includes("memory"));
  const fit = placed.filter(
    ({ guest: { disks } }) => disks.length > 0 && disks.every(({ dataset }) => dataset),
  );
  phase[left.length > 0 ? "warn" : "ok"](`${fit.length} to test`);
  ui.progress.note(
    ...foundLines({ placed: fit, left, byHa: [], unchosen: leftOut(options, own) }, node),
    ...placed
      .filter((one) => !fit.includes(one))
      .map(({ guest }) => `${guest.title} is not tested: only disks on ZFS can be cloned`),
  );
  const guests = left.map(
    ({ guest, why }): Tried => ({ guest: guest.id, on: null, ok: false, words: why, startMs: 0, ageMs: 0 }),
  );
  const rehearsal = { node, atMs: clock.now(), guests };
  const leftovers = (await Promise.all(living.map(({ name }) => guestsOn(cluster, name))))
    .flat()
    .filter(isClone);
  const steps = [
    ...leftovers.map((clone) => cleanUp(cluster, clone)),
    ...fit.map((one) => tryGuest(one, options.waitMs, guests)),
  ];
  if (steps.length + guests.length === 0) return rehearsal;
  const losses = [
    "The clones have no network and no passed-through devices. The guests and their replicas are not affected.",
  ];
  if (
    !(await agreed(
      { command: options.command, title: `Plan: test a failover of ${node}`, steps, losses },
      options,
      ui,
    ))
  )
    return undefined;
  await applySteps(cluster.here, steps, ui.progress);
  assertNotStopped();
  await editRecords(cluster.here, "record the test failover", ({ rehearsals }) => ({
    rehearsals: [...rehearsals.filter((one) => one.node !== node), rehearsal],
  }));
  return rehearsal;
}

const TAG = "tailmox-rehearsal";
/** Far from the numbers that people give. */
const FIRST_ID = 999_999_000;

function isClone({ id, settings, disks }: GuestSetup): boolean {
  return settings.get("tags") === TAG && disks.every(({ volid }) => volid.includes(`-${id}-rehearsal-`));
}

/** All else may reach out of the guest: network, devices, folders of the host, hooks, raw arguments. */
const HARMLESS =
  /^(?:acpi|agent|arch|balloon|bios|bootdisk|cores|cpu|features|hostname|kvm|localtime|machine|memory|numa|ostype|rng0|scsihw|smbios1|sockets|swap|unprivileged|vga)$/;

/** The configuration of a guest's clone with the number `id`. */
export function cloneConfig(guest: GuestSetup, id: string): string {
  const kept = new Map<string, string>();
  for (const [key, value] of guest.settings) {
    const volid = value.split(",")[0]?.replace(/^(?:file|volume)=/, "") ?? "";
    const place = guest.disks.findIndex((disk) => disk.volid === volid);
    if (place >= 0)
      kept.set(key, value.replace(volid, `${volid.split(":")[0]}:${cloneName(guest, id, place)}`));
    else if (HARMLESS.test(key) || (key.startsWith("serial") && value === "socket")) kept.set(key, value);
  }
  const boot = /order=([^,]+)/
    .exec(guest.settings.get("boot") ?? "")?.[1]
    ?.split(";")
    .filter((slot) => kept.has(slot));
  if (boot?.length) kept.set("boot", `order=${boot.join(";")}`);
  if (guest.tool === "qm") kept.set("name", `rehearsal-of-${guest.id}`);
  return [...kept.set("tags", TAG)].map(([key, value]) => `${key}: ${value}\n`).join("");
}

function cloneName({ tool }: GuestSetup, id: string, place: number): string {
  return `${tool === "qm" ? "vm" : "subvol"}-${id}-rehearsal-${place}`;
}

function tryGuest({ guest, room }: Placed, waitMs: number, results: Tried[]): Step {
  return {
    name: `guest ${guest.id}`,
    title: `start a clone of ${guest.title} on ${room.name}, check that it boots, and delete it`,
    usually: "usually under 1 min",
    optional: guest.id,
    check: async () => false,
    do: async (here, doing) => {
      const cluster = await readClusterConfig(here);
      const result: Tried = { guest: guest.id, on: room.name, ok: false, words: "", startMs: 0, ageMs: 0 };
      results.push(result);
      let number = FIRST_ID;
      while (cluster.homes.has(String(number))) number += 1;
      const clone = { ...guest, id: String(number) };
      try {
        const host = await reach(cluster, room.name);
        // First, so that the next rehearsal finds what a killed one has left.
        await editFile(
          host,
          configPath(clone, host.name),
          `make guest ${clone.id}`,
          (text) => text ?? cloneConfig(guest, clone.id),
        );
        try {
          const beganMs = clock.now();
          result.ageMs = beganMs - (await cloneDisks(host, guest, clone.id));
          await order(host, [guest.tool, "start", clone.id]);
          doing("waiting for it to boot");
          result.words = await untilAlive(host, clone, waitMs);
          Object.assign(result, { ok: true, startMs: clock.now() - beganMs });
        } finally {
          await deleteClone(host, await readSetup(await readClusterConfig(host), clone.id));
        }
      } catch (error) {
        Object.assign(result, { ok: false, words: reasonOf(error) });
        throw error;
      }
      return `${result.words} after ${timeSpan(result.startMs)}`;
    },
  };
}

/** Gives the time of the oldest. Read anew: replication goes on meanwhile. */
async function cloneDisks(host: Host, guest: GuestSetup, id: string): Promise<number> {
  const times: number[] = [];
  for (const [place, { dataset = "" }] of guest.disks.entries()) {
    const newest = (await readDatasets(host, [dataset])).get(dataset)?.snapshots.findLast(runTime) ?? {
      name: "",
    };
    // A clone does not inherit what Proxmox sets on a container's volume.
    const options = guest.tool === "pct" ? ["-o", "acltype=posixacl", "-o", "xattr=sa"] : [];
    await change(host, [
      "zfs",
      "clone",
      ...options,
      `${dataset}@${newest.name}`,
      `${dirname(dataset)}/${cloneName(guest, id, place)}`,
    ]);
    times.push(runTime(newest) * 1000);
  }
  return Math.min(...times);
}

/** Gives the sign. Throws E_GUEST_FAILED. */
async function untilAlive(host: Host, clone: GuestSetup, waitMs: number): Promise<string> {
  const [sign, isSeen] = signOf(host, clone);
  if (await poll(waitMs, 2_000, async () => (stopAsked() ? false : (await isSeen()) || undefined)))
    return sign;
  throw new UserError("E_GUEST_FAILED", `the clone showed no sign of booting within ${timeSpan(waitMs)}`, {
    likely: `it does not boot, or ${isSet(clone, "agent") ? "its guest agent is not running" : "it is waiting for a network"}`,
    fix: "repeat the test with --boot-timeout 10m, and watch the clone's console",
  });
}

/** Not the screen: a firmware that finds nothing to boot keeps that busy, too. */
function signOf(host: Host, clone: GuestSetup): readonly [string, () => Promise<boolean>] {
  const { id, tool } = clone;
  const works = (argv: Argv) => () =>
    order(host, argv).then(
      () => true,
      () => false,
    );
  if (tool === "pct") return ["it ran a command", works(["pct", "exec", id, "--", "true"])];
  if (isSet(clone, "agent")) return ["its guest agent answered", works(["qm", "guest", "cmd", id, "ping"])];
  const writes = async () => {
    const { blockstat } = await pveshGet(host, statusJson, `/nodes/${host.name}/qemu/${id}/status/current`);
    return Object.entries(blockstat).some(
      ([slot, { wr_bytes: bytes }]) => /^(?:scsi|virtio|sata|ide)\d/.test(slot) && bytes > 0,
    );
  };
  return ["it wrote to its disk", writes];
}

const statusJson = z.object({
  blockstat: z.record(z.string(), z.object({ wr_bytes: z.coerce.number().default(0) })).default({}),
});

function cleanUp(cluster: ClusterConfig, clone: GuestSetup): Step {
  return {
    name: "old clone",
    title: `delete ${clone.title} on ${clone.home}, left over from an earlier test`,
    usually: "usually 10 s",
    check: async () => false,
    do: async () => {
      await deleteClone(await reach(cluster, clone.home), clone);
      return "deleted";
    },
  };
}

async function deleteClone(host: Host, clone: GuestSetup): Promise<void> {
  if (!isClone(clone)) return;
  if (await isRunning(host, clone)) await order(host, [clone.tool, "stop", clone.id]);
  for (const { dataset = "" } of clone.disks) {
    const destroy = () => change(host, ["zfs", "destroy", "-r", dataset]).then(() => true);
    // udev looks at a volume for a moment after QEMU has closed it.
    if (
      (await readDatasets(host, [dataset])).has(dataset) &&
      !(await poll(10_000, 1_000, () => destroy().catch(() => undefined)))
    )
      await destroy();
  }
  await editFile(host, configPath(clone, host.name), `delete guest ${clone.id}`, () => undefined);
}
