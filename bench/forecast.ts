import { FORECAST_DEFAULTS, forecast, outlookOf } from "../src/links/forecast/forecast.ts";
import { type Link, MOST_HOSTS } from "../src/links/forecast/matrix.ts";
import type { Mesh } from "../src/links/forecast/mesh.ts";
import { seededRandom } from "../src/links/forecast/random.ts";
import { bestRing, nodeIds, ringOrder } from "../src/links/forecast/ring.ts";
import { alternativeTo, chooseSettings } from "../src/links/forecast/settings.ts";
import { EXACT_STOPS, exactTour, type TourCost } from "../src/links/forecast/shortest-ring.ts";
import { simulateRing } from "../src/links/forecast/simulate.ts";
import { stabilityModel } from "../src/links/forecast/stability.ts";
import { PROXMOX_DEFAULTS, tunedSettings } from "../src/links/forecast/timers.ts";

const DAY = { seed: 1, hours: 24, runs: 200 };

/** The speed of the forecast and of the ring search. */
export async function benchForecast(): Promise<void> {
  console.log("7 hosts, RTT 50 ms, defaults of Proxmox VE 9, 200 runs of 24 h:");
  for (const loss of [0.0005, 0.001, 0.01, 0.05]) {
    const mesh = evenMesh(7, 50, loss);
    const model = stabilityModel(mesh, ringOrder(mesh), PROXMOX_DEFAULTS["pve-9"]);
    const stopped = timed(() => simulateRing(model, DAY));
    const whole = timed(() => simulateRing(model, { ...DAY, stopEarly: false }));
    const all = timed(() => forecast(mesh, () => PROXMOX_DEFAULTS["pve-9"], FORECAST_DEFAULTS));
    console.log(
      `  loss ${(loss * 100).toFixed(2)} %: simulation ${stopped.ms} ms (${stopped.value.runs} runs until the mean is told), ` +
        `all 200 runs ${whole.ms} ms; whole forecast ${all.ms} ms`,
    );
  }
  const mesh = evenMesh(7, 50, 0.01);
  const order = ringOrder(mesh);
  const tuned = timed(() => outlookOf(mesh, order, tunedSettings(mesh, order).settings, FORECAST_DEFAULTS));
  console.log(`  tuned, loss 1 %: context ${tuned.ms} ms`);

  const twelve = scattered(EXACT_STOPS, 7);
  console.log(`ring of 12 hosts, exact: ${timed(() => exactTour(EXACT_STOPS, twelve)).ms} ms`);
  const big = evenMesh(32, 50, 0.001);
  console.log(`best ring of a mesh of 32: ${timed(() => bestRing(big)).ms} ms`);
  await benchLargest();
}

/** The CPU time of everything that `tailmox forecast` calculates, with as many hosts as it accepts. */
async function benchLargest(): Promise<void> {
  for (const settings of ["tuned", "pve-9"]) {
    const settingsFor = await chooseSettings(settings, console.log);
    for (const rttMs of [0.3, 20, 200]) {
      const seconds = [0, 0.02, 0.3, 0.9].map((loss) => {
        const even = evenMesh(MOST_HOSTS, rttMs, loss, { jitterMs: rttMs / 2, sent: 100, lost: 100 * loss });
        const bursts = { perHour: 2, meanMs: 2000, loss: 0.5 };
        const mesh = { ...even, hosts: even.hosts.map((host, i) => ({ ...host, nodeid: i + 1, bursts })) };
        const before = process.cpuUsage();
        forecast(mesh, settingsFor, FORECAST_DEFAULTS);
        nodeIds(mesh);
        alternativeTo(settings, mesh, FORECAST_DEFAULTS);
        const { user, system } = process.cpuUsage(before);
        return `${((user + system) / 1e6).toFixed(1)} s at ${100 * loss} % loss`;
      });
      console.log(`${MOST_HOSTS} hosts with bursts, ${settings}, RTT ${rttMs} ms: ${seconds.join(", ")}`);
    }
  }
}

/** Places in a square, with directions that differ by up to a tenth, as on the internet. */
function scattered(count: number, seed: number): TourCost {
  const random = seededRandom(seed);
  const at = Array.from({ length: count }, () => ({ x: random() * 100, y: random() * 100 }));
  const skew = Array.from({ length: count * count }, () => 0.95 + random() * 0.1);
  return (a, b) => {
    const [p, q] = [at[a], at[b]];
    if (p === undefined || q === undefined) return 0;
    return Math.hypot(p.x - q.x, p.y - q.y) * (skew[a * count + b] ?? 1);
  };
}

function evenMesh(count: number, rttMs: number, loss: number, more: Partial<Link> = {}): Mesh {
  const hosts = Array.from({ length: count }, (_, i) => ({ name: `pve${i + 1}` }));
  const link = { rttMs, oneWayMs: rttMs / 2, jitterMs: 0, loss, ...more };
  return { hosts, links: hosts.map((_, from) => hosts.map((_, to) => (from === to ? undefined : link))) };
}

function timed<T>(work: () => T): { ms: string; value: T } {
  const since = performance.now();
  const value = work();
  return { ms: (performance.now() - since).toFixed(0), value };
}
