import { expect, test } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../../src/health/doctor.ts";
import { undo } from "../../../../src/membership/up/undo.ts";
import { CLUSTER_FIREWALL, hostFirewallPath } from "../../../../src/pve/firewall.ts";
import { passesFirewall } from "../../../sim/firewall.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { expectCluster, expectRefusal, prepareHosts, runUp, skipForecast } from "./simulated.ts";

const ON = "[OPTIONS]\nenable: 1\n";
const MANAGED = `${ON}[IPSET management]\n100.64.0.1\n100.64.0.2\n100.64.0.3\n`;
const NFTABLES = "[OPTIONS]\nnftables: 1\n";
const JOIN = { nodes: 2, standalone: 1 };
const ALONE = { nodes: 0, standalone: 1 };
const YES = { yes: true, dryRun: false };

function prepare(sim: Simulator, cluster: string, names = sim.nodes.map(({ name }) => name)): void {
  prepareHosts(sim);
  skipForecast(sim);
  for (const node of sim.nodes) node.write(CLUSTER_FIREWALL, cluster);
  for (const name of names) sim.node(name).write(hostFirewallPath(name), NFTABLES);
}

function expectOpen({ nodes }: Simulator): void {
  const ports = ["ping", 22, 8006, 8016, 8017, 60_000, 60_050, 111] as const;
  for (const from of nodes)
    for (const to of nodes.filter(
      (one) => one !== from && one.read(hostFirewallPath(one.name))?.includes(NFTABLES),
    ))
      expect([to.name, ...ports.filter((port) => !passesFirewall(from, to, port))]).toEqual([to.name, 111]);
}

async function findingOn(sim: Simulator, name: string, wanted: string) {
  const { findings } = await sim.run(name, (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.find(({ id }) => id === wanted);
}

test.each([
  ["no rules", ON],
  ["the hosts in the set management", MANAGED],
])("with nftables and %s, the advice of a refused join lets the host in", (_, cluster) =>
  simulate(JOIN, async (sim) => {
    prepare(sim, cluster);
    const error = await runUp(sim, "pve3", { waitMs: 10_000 }).catch((error: unknown) => error);
    expect(error).toMatchObject({ fix: expect.stringContaining("run tailmox up there") });
    await runUp(sim, "pve1");
    expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "joined" });
    expectCluster(sim, "pve1", "pve2", "pve3");
    expectOpen(sim);
    expect(sim.node("pve1").read(CLUSTER_FIREWALL)).toBe(cluster);
    expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "nothing to do" });
  }),
);

test("two new hosts open their firewalls before they test each other", () =>
  simulate({ nodes: 0, standalone: 2 }, async (sim) => {
    prepare(sim, ON);
    const [yes, none] = [async () => true, async () => undefined];
    await Promise.all([
      runUp(sim, "pve1"),
      runUp(sim, "pve2", {}, { goOn: yes, typedYes: yes, choose: none, password: none }),
    ]);
    expectCluster(sim, "pve1", "pve2");
    expectOpen(sim);
  }));

test("a host gets the rules if only the cluster's settings make it need them", () =>
  simulate(JOIN, async (sim) => {
    prepare(sim, ON, ["pve3"]);
    sim.node("pve3").write(CLUSTER_FIREWALL, `${ON}policy_in: ACCEPT\n`);
    await runUp(sim, "pve3");
    expectOpen(sim);
  }));

test("no rule is added without consent", () =>
  simulate(JOIN, async (sim) => {
    prepare(sim, ON);
    for (const name of ["pve1", "pve3"])
      await expectRefusal(sim, "E_NOT_AGREED", () => runUp(sim, name, { yes: false }));
  }));

test("doctor --fix also opens the nodes that it cannot log in to", () =>
  simulate({ nodes: 3 }, async (sim) => {
    prepare(sim, ON);
    expect(await findingOn(sim, "pve1", "tailnet-filtered")).toMatchObject({ fix: "tailmox doctor --fix" });
    await sim.run("pve1", (cluster, ui) => repairCluster(cluster, { ...YES, withinMs: 8_000 }, ui));
    expectOpen(sim);
    expect(await findingOn(sim, "pve1", "tailnet-filtered")).toBeUndefined();
  }));

test("a node that was switched to nftables is opened from another one", () =>
  simulate({ nodes: 3 }, async (sim) => {
    prepare(sim, ON, ["pve2"]);
    const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(findings.map(({ fix }) => fix).join("\n")).toContain("run tailmox up on pve1");
    await runUp(sim, "pve1");
    expectOpen(sim);
    expect(sim.node("pve1").read(hostFirewallPath("pve3"))).toBeUndefined();
  }));

test("the owner's DROP rule is overridden only by the commands that doctor shows", () =>
  simulate({ nodes: 2 }, async (sim) => {
    prepare(sim, `${ON}[RULES]\nIN DROP\n`, ["pve1"]);
    await runUp(sim, "pve1");
    expect(sim.node("pve1").read(hostFirewallPath("pve1"))).toBe(NFTABLES);
    const { fix = "", repair } = (await findingOn(sim, "pve1", "tailnet-filtered")) ?? {};
    expect(repair).toBeUndefined();
    const rules = [...fix.matchAll(/--type in --action (.*?) --enable 1/g)].map(([, flags = ""]) =>
      `IN ${flags}\n`.replace("--iface", "-i").replace("--proto", "-p").replaceAll("--", "-"),
    );
    sim.node("pve1").write(hostFirewallPath("pve1"), `${NFTABLES}[RULES]\n${rules.join("")}`);
    expectOpen(sim);
    expect(await findingOn(sim, "pve1", "tailnet-filtered")).toBeUndefined();
  }));

test.each(["100.64.0.9", "fd7a:115c:a1e0::9"])("undo restores host.fw, but does not lock out %s", (from) =>
  simulate(ALONE, async (sim) => {
    prepare(sim, ON);
    await runUp(sim, "pve1", { staging: true });
    const revert = (...acceptRisks: "lose-ssh"[]) =>
      sim.run("pve1", (_, ui) => undo(ui.host, { ...YES, tailscale: false, acceptRisks }, ui));
    sim.interceptors.unshift((line) =>
      line === "pve1: who" ? { stdout: `root pts/0 (${from})\n` } : undefined,
    );
    sim.interceptors.push((line) => (line.includes("serve status") ? { stdout: "{}" } : undefined));
    await expectRefusal(sim, "E_NOT_AGREED", revert);
    await revert("lose-ssh");
    expect(sim.node("pve1").read(hostFirewallPath("pve1"))).toBe(NFTABLES);
  }),
);
