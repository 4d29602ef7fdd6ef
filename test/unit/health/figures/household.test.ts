/** What the dashboard, `status` and the metrics say about two default hosts. */

import { expect, test } from "bun:test";
import type { Figures } from "../../../../src/health/figures/schema.ts";
import { headlineOf } from "../../../../src/monitor/page/headline.ts";
import { readAllVersions, readVersions } from "../../../../src/versions/list.ts";
import { typeCommand } from "../../../released/command-line.ts";
import { runAdvice } from "../../../sim/advice.ts";
import { overwrite } from "../../../sim/guest-writes.ts";
import { thinPoolOn, usageOf } from "../../../sim/thin-pools.ts";
import { limitUplinks } from "../../../sim/uplink.ts";
import { failover } from "../../failover/on-simulator.ts";
import { returnHome } from "../../setup/home-story.ts";
import { dashboardOn, GUESTS, homeWith, household, statusOn, withoutBackup } from "./stories.ts";
import { chooseToLeaveOut } from "./views.ts";

const statesOf = ({ guests }: Pick<Figures, "guests">) => guests?.map(({ state }) => state).join(" ");
const sum = (parts: Readonly<Record<string, number>>) => Object.values(parts).reduce((a, b) => a + b, 0);

test("a healthy home has its restore points and its space, and then loses its power", () =>
  household(homeWith(GUESTS), async (story) => {
    const { sim, passDays } = story;
    await passDays(3, 1e9);
    await runAdvice(sim, "qm snapshot 101 before-update", "pve1");
    await passDays(1, 1e9);
    expect((await dashboardOn(sim, "pve2")).summary.protected).toBe(6);
    // Without its mirror, the guest counts only after the owner's choice.
    await typeCommand(sim, "pve1", "config set replicate-directories off --yes");
    await typeCommand(sim, "pve1", "replicate --remove /mnt/hdd/pictures --yes");
    await chooseToLeaveOut(sim, ["103"], true);
    expect(headlineOf((await dashboardOn(sim, "pve2")).view)).toMatchObject({
      level: "danger",
      headline: "5 of 6 guests are protected",
      notes: [
        expect.stringMatching(/^Guest 103 \(photos\) would start without \/mnt\/hdd\/pictures \(.*B\)\.$/),
      ],
    });
    await chooseToLeaveOut(sim, ["103"]);
    const page = await dashboardOn(sim, "pve2");
    expect(headlineOf(page.view)).toMatchObject({ level: "good", headline: "All 6 guests are protected" });
    expect(page.guests?.map(({ leftOut }) => leftOut?.map(({ key }) => key).join())).toEqual([
      "",
      "usb0",
      "",
      "mp0",
      "",
      "",
    ]);

    const { points: versions } = await sim.run("pve1", (cluster) => readVersions(cluster, ["101"]));
    const listed = versions.filter(({ kind }) => kind !== "replica").toReversed();
    expect(listed.map(({ kind }) => kind)).toContain("snapshot");
    expect<unknown>(
      page.guests?.[1]?.points.map(({ kind, name, time, on }) => [kind, name, time, on]),
    ).toEqual(listed.map(({ kind, name, timeMs, on }) => [kind, name, Math.floor(timeMs / 1000), on]));
    const backups = await sim.run("pve2", (cluster) => readAllVersions(cluster, ["105"]));
    const times = [...new Set(backups.points.map(({ timeMs }) => Math.floor(timeMs / 1000)))].sort();
    expect(times.length).toBeGreaterThan(1);
    expect(page.guests?.[5]?.points.map(({ time }) => time)).toEqual(times);
    expect(backups.points.map(({ name }) => name)).toContainValues(
      page.guests?.[5]?.points.map(({ name }) => name) ?? [],
    );
    // LVM does not know what an inactive replica takes.
    expect(page.pools.map(({ largest }) => largest[0]?.guest)).toEqual(["102", undefined]);
    expect(page.backupStorages.map(({ node, mountPoint }) => node + mountPoint)).toEqual(["pve1/", "pve2/"]);
    expect(page.badge).toContain("All 6 guests are protected");

    const hung = await dashboardOn(sim, "pve2", "with a hung reader");
    expect([page.ageMs < 60_000, hung.ageMs > 150_000]).toEqual([true, true]);
    expect(hung.badge).toContain("No current data");
    expect(JSON.stringify(hung.guests)).not.toContain("no replication job");

    expect(page.pools.map(({ node }) => node)).toEqual(["pve1", "pve2"]);
    for (const { node, totalBytes, freeBytes, parts, bytesPerDay } of page.pools) {
      expect(totalBytes).toBe(thinPoolOn(sim.node(node)).dataBytes);
      expect(1 - freeBytes / totalBytes).toBeCloseTo(usageOf(sim.node(node)).data, 2);
      expect(sum(parts)).toBe(totalBytes - freeBytes);
      // The disks have 472 GiB, and are 40 % full.
      expect(node === "pve1" ? parts.guests : parts.replicas).toBeWithin(202e9, 210e9);
      expect(parts.points).toBeGreaterThan(5e9);
      expect(bytesPerDay).toBeWithin(0.5e9, 2.5e9);
    }
    expect(page.metrics).toContain('tailmox_guests{state="protected"} 6\n');
    expect(page.metrics).toContain(
      `tailmox_guest_restore_points{guest="101",node="pve1"} ${listed.length}\n`,
    );
    expect(page.metrics).toContain(
      `tailmox_pool_used_bytes{node="pve2",pool="pve/data",part="replicas"} ${page.pools[1]?.parts.replicas}\n`,
    );

    const status = await statusOn(sim, "pve2");
    expect(status.figures).toMatchObject({ guests: page.guests, pools: page.pools, outages: page.outages });
    expect(status.text).toMatch(
      /^All 6 guests are protected.* Restore points: 4 days back.* Space on pve1.* If pve1 fails, run on pve2 .* quorate/,
    );
    expect(status.text).not.toContain("nextcloud");
    expect(status.lines.filter(({ length }) => length > 80)).toEqual([]);

    overwrite(sim, "102", 0.03);
    await sim.crash("pve1");
    await sim.wait(6 * 60_000);
    const outage = await dashboardOn(sim, "pve2");
    expect(headlineOf(outage.view).headline).toContain("Quorum is lost");
    expect(statesOf(outage)).toBe("down down down down down down");
    expect(outage).toMatchObject({ pools: [{ node: "pve2" }], poolsUnknownOn: ["pve1"] });
    expect(outage.guests?.[2]).toMatchObject({
      points: page.guests?.[2]?.points.map(({ time }) => ({ time, on: ["pve2"] })),
      pointsUnknownOn: ["pve1"],
    });
    expect(outage.metrics).not.toContain('tailmox_guest_restore_points{guest="102"');

    // The owner follows the advice from before the outage.
    const [{ on, command, starting } = { on: { node: "" }, command: "" }] = page.outages;
    expect(outage.view.situation?.next?.command).toBe(command);
    const node = command.replace("tailmox failover ", "");
    await sim.run(on.node, failover({ node, all: false, acceptRisks: ["alone", "second-start"] }));
    expect<unknown>(sim.node("pve2").running.size).toBe(starting);
    const moved = await dashboardOn(sim, "pve2");
    expect(moved.summary.protected).toBe(0);
    expect(moved.view.guests?.map(({ lacks = [] }) => lacks.join())).toEqual(["", "usb0", "", "mp0", "", ""]);
    // What were replicas at the last sample are guests now.
    expect(moved.pools[0]?.parts.replicas).toBe(0);

    await returnHome(story);
    await sim.wait(2 * 3_600_000);
    const returned = await dashboardOn(sim, "pve2");
    expect(returned.guests?.[2]?.points.at(-1)).toMatchObject({ kind: "saved" });
    expect(returned.pools[1]?.parts.guests).toBeGreaterThan(200e9);
    expect(returned.pools[0]?.parts.saved).toBeGreaterThan(3e9);
  }));

test("deleted guests are listed with what is kept of them", () =>
  household(homeWith(GUESTS), async ({ sim, passDays }) => {
    await passDays(1);
    for (const id of ["104", "105"])
      await runAdvice(sim, `pct stop ${id}; pct destroy ${id} --purge`, "pve1");
    await passDays(1);
    const { deletedGuests } = await dashboardOn(sim, "pve2");
    expect(deletedGuests.map(({ guest, points }) => `${guest} ${points.at(-1)?.kind}`)).toEqual([
      "104 deleted",
      "105 backup",
    ]);
    for (const { guest, points } of deletedGuests) {
      const { exitCode } = await typeCommand(sim, "pve2", `restore ${guest} ${points.at(-1)?.name} --yes`);
      expect([guest, exitCode]).toEqual([guest, 0]);
    }
  }));

test("the headline counts two unprotected guests of six, and then a pool fills", () =>
  household(
    homeWith([...GUESTS.slice(0, 4), withoutBackup("a"), withoutBackup("b")], 250),
    async ({ sim, passDays }) => {
      await typeCommand(sim, "pve1", "replicate --leave-out /mnt/hdd/pictures --yes");
      const page = await dashboardOn(sim, "pve1");
      expect(page.view.findings.filter(({ level }) => level !== "advice")).toEqual([]);
      expect(headlineOf(page.view)).toMatchObject({
        level: "danger",
        headline: "4 of 6 guests are protected",
      });
      expect((await statusOn(sim, "pve1")).text).toMatch(
        /^4 of 6 guests are protected.* 104 a pve1 NOT PROTECTED .* 104: rootfs is on hdd.* Fix: /,
      );

      await passDays(8, 4e9);
      const short = await dashboardOn(sim, "pve1");
      expect(short.pools[0]).toMatchObject({
        level: "danger",
        trend: expect.stringMatching(
          /^grows by (3\.[5-9]|4(\.\d)?) GB a day, full in about 1\d days, after [\d.]+ GB of restore points/,
        ),
      });
      expect(headlineOf(short.view).headline).toBe(
        "4 of 6 guests are protected, and 1 problem needs attention",
      );
      expect((await statusOn(sim, "pve1")).text).toMatch(
        /pve\/data is 8\d % full.* It holds: guests 2\d\d GB, restore points/,
      );

      await sim.crash("pve2");
      await sim.wait(3_600_000);
      const alone = await dashboardOn(sim, "pve1");
      expect(statesOf(alone)).toBe(`${"target-offline ".repeat(4)}unprotected unprotected`);
      expect(alone.guests?.[2]?.dataTime).toBe(short.guests?.[2]?.dataTime);
      expect(alone.guests?.map(({ leftOut }) => leftOut?.length ?? null)).toEqual([
        null,
        null,
        null,
        1,
        null,
        null,
      ]);
    },
  ));

test("a guest in its initial sync has its progress, and nobody is told to start that sync", () =>
  household(
    homeWith(GUESTS),
    async ({ sim }) => {
      const page = await dashboardOn(sim, "pve2");
      expect(statesOf(page)).toBe(`protected${" first-sync".repeat(5)}`);
      expect(headlineOf(page.view)).toMatchObject({
        level: "advice",
        headline: "1 of 6 guests is protected",
      });
      expect(page.guests?.flatMap(({ fixes }) => fixes)).toEqual([]);
      const before = page.guests?.[1]?.transfer?.leftBytes ?? 0;
      expect(page.metrics).toContain(
        `tailmox_guest_transfer_remaining_bytes{guest="101",node="pve1"} ${before}\n`,
      );
      await sim.wait(30 * 60_000);
      const { figures, text } = await statusOn(sim, "pve1");
      // Half an hour at 20 Mbit/s carries 4.5 GB.
      expect(before - (figures?.guests?.[1]?.transfer?.leftBytes ?? 0)).toBeWithin(3e9, 5.5e9);
      expect(text).toMatch(/101 home-assistant pve1 initial sync - never \[#+\.+\] \d+ % of 27 GB/);
      expect(text).not.toMatch(/NOT PROTECTED|tailmox replicate 10/);
    },
    { uplinkMbit: 20 },
  ));

test("a large later sync has its progress too", () =>
  household(homeWith(GUESTS.slice(0, 3)), async ({ sim }) => {
    limitUplinks(sim, 20);
    overwrite(sim, "102", 0.05);
    await sim.wait(25 * 60_000);
    const { guests } = await dashboardOn(sim, "pve2");
    expect(guests?.map(({ transfer }) => transfer?.kind)).toEqual([undefined, undefined, "sync"]);
    const { leftBytes = 0, totalBytes } = guests?.[2]?.transfer ?? {};
    expect(leftBytes / (totalBytes ?? 0)).toBeWithin(0.2, 0.9);
  }));
