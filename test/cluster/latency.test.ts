import { afterAll, beforeAll, expect, test } from "bun:test";
import { z } from "zod";
import { takeDown } from "../../lab/down.ts";
import { heal, setLink } from "../../lab/fabric/relay-control.ts";
import { clusterHosts } from "../../lab/flows/cluster-hosts.ts";
import { tailnetAddress } from "../../lab/flows/latency-matrix.ts";
import { hostExec } from "../../lab/machines/exec.ts";
import { must } from "../../lab/machines/must.ts";
import { pingFrom } from "../../lab/measure.ts";
import { type LabPlan, planLab } from "../../lab/plan.ts";
import { loadScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { parseLatencyMatrix } from "../../src/links/forecast/matrix.ts";
import { fullMesh } from "../../src/links/forecast/mesh.ts";
import { describeLab } from "../lab-only.ts";

const measured = z.object({
  result: z.object({
    scope: z.object({ kind: z.string(), cluster: z.string() }),
    hosts: z.array(z.object({ name: z.string(), nodeid: z.number(), unknown: z.string().optional() })),
    links: z.array(
      z.object({
        from: z.string(),
        to: z.string(),
        sent: z.number(),
        rttMs: z.object({ median: z.number() }).optional(),
        mtu: z.number().optional(),
        path: z.string().optional(),
        knet: z.object({ connected: z.boolean() }).optional(),
      }),
    ),
    matrix: z.unknown(),
  }),
});

describeLab("tailmox latency on a cluster of three hosts at 20, 90 and 110 ms", () => {
  const name = "latency";
  let plan: LabPlan;

  beforeAll(async () => {
    const scenario = await loadScenario("demo");
    await takeDown(planLab(name, scenario));
    plan = await labUp(name, scenario);
    await clusterHosts(plan, { chapter: () => undefined, line: () => undefined });
  });

  afterAll(() => takeDown(plan));

  /** Runs tailmox on a host and gives its stdout; it must end with 0. */
  async function tailmox(host: string, ...argv: string[]): Promise<string> {
    const on = plan.hosts.find((one) => one.name === host);
    if (!on) throw new Error(`no host ${host}`);
    return must(plan, on, ["tailmox", ...argv]);
  }

  /** With `lateMs`: how much later than asked the emulated internet was meanwhile, by plain pings over 90 ms. */
  async function latency(host: string, ...argv: string[]) {
    const [text, ping] = await Promise.all([
      tailmox(host, "latency", "--json", ...argv),
      pingFrom(plan.hosts[0]?.namespace ?? "", (await tailnetAddress(plan, thirdHost())) ?? "", 20),
    ]);
    const { result } = measured.parse(JSON.parse(text));
    const matrix = parseLatencyMatrix(JSON.stringify(result.matrix), "the answer");
    return { ...result, matrix, lateMs: Math.max(0, (ping.medianMs ?? 90) - 90) };
  }

  function thirdHost() {
    const [, , third] = plan.hosts;
    if (!third) throw new Error("no third host");
    return third;
  }

  test("finds the asked round trips within 2 ms, in both directions, with MTU and path", async () => {
    const started = performance.now();
    const { scope, hosts, links, lateMs } = await latency("pve1");
    const took = performance.now() - started;
    expect(scope).toEqual({ kind: "members", cluster: "tailmox" });
    expect(hosts.map(({ unknown }) => unknown)).toEqual([undefined, undefined, undefined]);
    const asked = new Map([
      ["pve1 pve2", 20],
      ["pve1 pve3", 90],
      ["pve2 pve3", 110],
    ]);
    expect(links).toHaveLength(6);
    for (const { from, to, rttMs, mtu, path, knet, sent } of links) {
      const rtt = asked.get([from, to].sort().join(" ")) ?? 0;
      expect(rttMs?.median).toBeWithin(rtt, rtt + 3 + 2 * lateMs);
      expect({ mtu, path, connected: knet?.connected }).toEqual({
        mtu: 1280,
        path: "direct",
        connected: true,
      });
      expect(sent).toBeGreaterThanOrEqual(30);
    }
    expect(took).toBeLessThan(20_000);
  });

  test("its matrix is what forecast and tune read, and they measure one themselves", async () => {
    await tailmox("pve1", "latency", "--duration", "2s", "--save", "/root/matrix.json");
    const ofFile = await tailmox(
      "pve1",
      "forecast",
      "--matrix",
      "/root/matrix.json",
      "--settings",
      "current",
      "--json",
    );
    expect(JSON.parse(ofFile)).toMatchObject({ result: { totem: { token: 10_000, token_coefficient: 0 } } });
    const living = await tailmox("pve3", "forecast", "--json");
    expect(JSON.parse(living)).toMatchObject({ result: { settings: "current", ha: false } });
    const { result } = z
      .object({
        result: z.object({ ring: z.object({ rotationMs: z.number(), order: z.array(z.string()) }) }),
      })
      .parse(JSON.parse(await tailmox("pve2", "forecast", "--json")));
    expect(result.ring.order).toEqual(["pve1", "pve2", "pve3"]);
    // Half of 20, 90 and 110 ms, and what a busy machine adds.
    expect(result.ring.rotationMs).toBeWithin(108, 125);
  });

  test("sees the loss of a pair, and none on the others", async () => {
    await setLink(plan, "pve1", "pve2", { loss: 0.1 });
    const { matrix } = await latency("pve1", "--duration", "12s");
    await heal(plan);
    expect(matrix.links[0]?.[1]?.loss).toBeWithin(0.05, 0.17);
    expect(matrix.links[1]?.[0]?.loss).toBe(matrix.links[0]?.[1]?.loss);
    expect(matrix.links[0]?.[2]?.loss).toBeLessThan(0.02);
    expect(matrix.links[1]?.[2]?.loss).toBeLessThan(0.02);
  });

  test("a host that ssh does not reach has an unknown row, and its pairs are known from the other end", async () => {
    const third = thirdHost();
    // What was logged in already would stay: for 15 s, and only from hosts that measured before.
    await hostExec(plan, third, ["systemctl", "stop", "ssh.socket", "ssh.service"]);
    await Bun.sleep(16_000);
    const { hosts, links, matrix, lateMs } = await latency("pve2", "--duration", "3s");
    expect(hosts[2]?.unknown).toMatch(/ssh/);
    expect(links.filter(({ from }) => from === "pve3")).toEqual([]);
    expect(fullMesh(matrix).links[2]?.[0]?.rttMs).toBeWithin(90, 93 + 2 * lateMs);
    const text = await tailmox("pve2", "latency", "--duration", "2s");
    expect(text).toMatch(/^ {2}pve3 +\? +\? +-$/m);
    expect(text).toContain("!! Could not measure from pve3: ssh as root");
  });
});
