/* The order and the ending of tickets, without any data. sharing.test.ts has the stories with real transfers. */

import { expect, test } from "bun:test";
import type { Host } from "../../../../src/host/host.ts";
import { TICKETS_DIR } from "../../../../src/state/records/tickets.ts";
import { type Grant, type Request, withAdmission } from "../../../../src/storage/admission/admission.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { errorOf } from "../../failover/on-simulator.ts";

const CLAIM = { vg: "pve", pool: "data", name: "new", partial: "partial", bytes: 3e9 };

/** It is admitted, and then takes this long. */
type Transfer = (more: Partial<Request>, ms?: number) => Promise<Grant>;

/** Unless a test says otherwise, pve1 sends 3 GB of guest 100 to pve2. */
const it = (title: string, body: (sim: Simulator, transfer: Transfer, to: Host) => Promise<void>) =>
  test(title, () =>
    simulate({ nodes: 2, isProtected: false }, (sim) =>
      sim.run("pve1", async (cluster) => {
        const [from, to] = [cluster.here, await cluster.node("pve2")];
        const usual = { from, to, guest: "100", kind: "current", leftBytes: 3e9, claims: [CLAIM] } as const;
        const transfer: Transfer = (more, ms = 5_000) =>
          withAdmission({ ...usual, ...more }, (grant) => sim.wait(ms).then(() => grant));
        await body(sim, transfer, to);
      }),
    ),
  );

const ticketsOn = (sim: Simulator) => sim.node("pve2").list(TICKETS_DIR);

it("two transfers that begin at once never both count on the same space", async (_, transfer) => {
  const grants = await Promise.all(["100", "101"].map((guest) => transfer({ guest })));
  expect(grants.flatMap(({ claimed }) => claimed)).toContainEqual(CLAIM);
});

it("two transfers that begin at once never both get the slot", async (_, transfer) => {
  const grants = await Promise.all(["100", "101"].map((guest) => transfer({ guest })));
  expect(grants.map(({ hasSlot }) => hasSlot)).toContain(false);
});

it("a claim lasts as long as its transfer, and does not count against the same guest", async (sim, transfer) => {
  const [, other, same] = await Promise.all([
    transfer({}, 120_000),
    sim.wait(90_000).then(() => transfer({ guest: "101" })),
    sim.wait(100_000).then(() => transfer({ kind: "history" })),
  ]);
  expect([other.claimed, same.claimed, ticketsOn(sim)]).toEqual([[CLAIM], [], []]);
});

it("the volumes of one guest have a claim each", async (sim, transfer) => {
  const both = ["disk-0", "disk-1"].map((volume) => transfer({ volume }));
  const [other] = await Promise.all([sim.wait(2_000).then(() => transfer({ guest: "101" })), ...both]);
  expect(other.claimed).toEqual([CLAIM, CLAIM]);
});

it("a slow renewal does not bring back the ticket of a transfer that has ended", async (sim, transfer, to) => {
  const delaysMs = [0, 5_000];
  const change: Host["change"] = (...args) => sim.wait(delaysMs.shift() ?? 0).then(() => to.change(...args));
  await transfer({ to: { ...to, change } }, 12_000);
  await sim.wait(5_000);
  expect(ticketsOn(sim)).toEqual([]);
});

it("a transfer succeeds although its ticket cannot be withdrawn", async (sim, transfer) => {
  const [grant] = await Promise.all([transfer({}), sim.wait(2_000).then(() => sim.crash("pve2"))]);
  expect(grant.hasSlot).toBe(true);
});

it("no transfer begins if the age of the tickets cannot be told", async (_, transfer, to) => {
  const text: Host["text"] = async (path) => (path === "/proc/uptime" ? undefined : to.text(path));
  expect(await errorOf(transfer({ to: { ...to, text } }))).toMatchObject({ code: "E_COPY_FAILED" });
});
