import { expect, test } from "bun:test";
import { FORECAST_DEFAULTS, forecast } from "../../../../src/links/forecast/forecast.ts";
import { ringPosition } from "../../../../src/links/forecast/ring.ts";
import { simulateRing } from "../../../../src/links/forecast/simulate.ts";
import { stabilityModel } from "../../../../src/links/forecast/stability.ts";
import { PROXMOX_DEFAULTS } from "../../../../src/links/forecast/timers.ts";
import { membershipChanges } from "../../../../src/links/forecast/verdict.ts";
import { evenMesh, inOrder } from "./meshes.ts";

const defaults = PROXMOX_DEFAULTS["pve-9"];

test("100 hosts with jitter, loss and bursts take less than 10 s of CPU time", () => {
  const mesh = evenMesh(100, 20, 0.05, { jitterMs: 5 });
  const hosts = mesh.hosts.map((host) => ({ ...host, bursts: { perHour: 2, meanMs: 2000, loss: 0.3 } }));
  const before = process.cpuUsage();
  const { changes } = forecast({ ...mesh, hosts }, () => defaults, FORECAST_DEFAULTS);
  expect(process.cpuUsage(before).user / 1e6).toBeLessThan(10);
  expect(changes?.mean).toBeGreaterThan(24);
  expect(changes?.high).toBeGreaterThanOrEqual(changes?.mean ?? Number.NaN);
});

test("a simulation that runs out of steps counts only the time that it has covered", () => {
  const model = stabilityModel(evenMesh(30, 20, 0.02), inOrder(30), defaults);
  const whole = simulateRing(model, { seed: 1, hours: 24, runs: 1, stopEarly: false });
  const cut = simulateRing(model, { seed: 2, hours: 24, runs: 1, steps: 200_000 });
  expect(cut.days).toBeLessThan(0.5);
  expect(cut.changes / cut.days / whole.changes).toBeCloseTo(1, 1);
});

test("a burst ends even if the links have neither delay nor loss", () => {
  const mesh = evenMesh(3, 0, 0, { sent: 1000, lost: 0 });
  const hosts = mesh.hosts.map((host) => ({ ...host, bursts: { perHour: 1, meanMs: 60_000, loss: 0 } }));
  expect(membershipChanges({ ...mesh, hosts }, inOrder(3), defaults, FORECAST_DEFAULTS).mean).toBeLessThan(1);
});

test("a join is not subject to the limit of the forecast", () => {
  const nodes = inOrder(120).map((i) => ({
    name: `pve${i}`,
    id: 10 * (i + 1),
    votes: 1,
    published: undefined,
    online: true,
    link0: `100.64.0.${i}`,
  }));
  expect(ringPosition(nodes, "new", () => 20).nodeid).toBe(1210);
});
