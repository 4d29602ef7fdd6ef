/** Asks every view which guests are protected, and follows the advice that they give. */

import { expect } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import type { Figures } from "../../../../src/health/figures/schema.ts";
import { weeklyMessage } from "../../../../src/monitor/weekly-message.ts";
import { leaveOut } from "../../../../src/replication/leave-out.ts";
import { readReplicaList } from "../../../../src/replication/list.ts";
import { listLines } from "../../../../src/replication/list-lines.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { dashboardOn, statusOn } from "./stories.ts";

const oneLine = (lines: readonly string[]) => lines.join(" ").replace(/\s+/g, " ");
const statesOf = (figures: Pick<Figures, "guests"> | null | undefined) =>
  Object.fromEntries((figures?.guests ?? []).map(({ guest, state }) => [guest, state]));

/** Expects that all views on pve2 agree, and returns their verdict. */
export async function commonVerdict(sim: Simulator) {
  const status = await statusOn(sim, "pve2");
  const page = await dashboardOn(sim, "pve2");
  const list = await sim.run("pve2", readReplicaList);
  const doctor = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 20_000));
  const nowMs = sim.clock.now();
  const weekly = weeklyMessage({ cluster: "tailmox", figures: page, open: [], page: "" }, nowMs);
  const states = statesOf(page);
  const { headline, total, protected: count } = page.summary;
  expect([statesOf(status.figures), statesOf(list.figures)]).toEqual([states, states]);
  expect(doctor.result).toMatchObject({ protection: { headline, total, protected: count } });
  const texts = [
    status.text,
    oneLine(listLines(list.guests, nowMs, list.sites, list.figures)),
    `${weekly.title} ${weekly.text}`,
    ...(page.summary.level === "good" ? [] : [oneLine(doctor.lines)]),
  ];
  for (const text of texts) expect(text.toLowerCase()).toContain(headline.toLowerCase());
  const [advised = [], ...others] = texts.map(
    (text) => /in an outage: tailmox replicate --leave-out ([\d ]*\d)/.exec(text)?.[1]?.split(" ") ?? [],
  );
  for (const ids of others) expect(ids).toEqual(advised);
  const safe = Object.keys(states).filter((id) => states[id] === "protected");
  const metrics = page.metrics.matchAll(/^tailmox_guest_protected\{guest="(\d+)".* 1$/gm);
  expect([...metrics].map(([, id]) => id)).toEqual(safe);
  expect(count).toBe(safe.length);
  return { states, safe, advised, page, doctor, text: status.text };
}

/** `tailmox replicate --leave-out VMID... --yes` */
export function chooseToLeaveOut(sim: Simulator, guests: readonly string[], stop = false) {
  const request = { guests, stop, command: "replicate", yes: true, dryRun: false };
  return sim.run("pve2", (cluster, ui) => leaveOut(cluster, request, ui));
}
