import { expect, test } from "bun:test";
import { outageLines } from "../../../src/health/figures/lines.ts";
import { outageNotes } from "../../../src/setup/outage.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";

const PAIR: Layout = { nodes: 2, primary: "pve1", namedSites: { home: ["pve1"], parents: ["pve2"] } };
const LAPTOP = "100.64.0.77";

/** Adds the owner's laptop to the tailnet. The policy lets it reach only `ports` of the nodes. */
async function addLaptop(sim: Simulator, ports: readonly number[]): Promise<void> {
  const { stdout } = await sim.run("pve2", ({ here }) => here.run(["tailscale", "status", "--json"]));
  const status = JSON.parse(stdout);
  status.Peer.laptop = { ID: "laptop", DNSName: "laptop.example.ts.net.", TailscaleIPs: [LAPTOP] };
  const DstPorts = ports.map((port) => ({ IP: "*", Ports: { First: port, Last: port } }));
  const answers: Record<string, object> = {
    "pve2: tailscale status --json": status,
    "pve2: tailscale debug netmap": { PacketFilterRules: [{ SrcIPs: [LAPTOP], DstPorts }] },
  };
  sim.interceptors.push((line) => answers[line] && { stdout: JSON.stringify(answers[line]) });
}

const notesOf = async (sim: Simulator) => (await sim.run("pve1", outageNotes)).join("\n");
const flat = (text: string) => text.replace(/\s+/g, " ");

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () =>
    simulate(PAIR, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await body(sim);
    }),
  );
}

it("the lines have the address and the command that status shows", async (sim) => {
  await addLaptop(sim, [22]);
  expect(await notesOf(sim)).toBe(`
Keep these lines where you can read them in an outage.
If pve1 fails:
  ssh root@100.64.0.2    # log in to pve2
  tailmox status         # see what is down
  tailmox failover pve1  # start its guests
  tailmox failback       # when it is back
The tailnet policy allows ssh from laptop. Try it once, to check your password
or key.`);
  const { figures } = await sim.run("pve1", (cluster) => readStatus(cluster, 8_000));
  expect(figures && outageLines(figures)).toEqual([expect.stringMatching(/100.64.0.2.*failover pve1$/)]);
});

test("a cluster without guests gets the lines for each site", () =>
  simulate(PAIR, async (sim) => {
    expect(await notesOf(sim)).toMatch(/If pve1 fails.*@100.64.0.2.*If pve2 fails.*@100.64.0.1/s);
  }));

it("a tailnet without a device of the owner is reported", async (sim) => {
  expect(await notesOf(sim)).toContain("!! No laptop or phone can reach the nodes");
});

it("a policy that opens only the web interface, as setup's does on Headscale, is reported", async (sim) => {
  await addLaptop(sim, [443, 8006]);
  expect(flat(await notesOf(sim))).toContain(
    "!! The tailnet policy blocks ssh to pve2 from laptop. Fix: let your device reach tag:tailmox on TCP 22",
  );
});

it("a packet filter that cannot be read is not taken for an open one", async (sim) => {
  sim.interceptors.push((line) => (line.endsWith("debug netmap") ? { exitCode: 1 } : undefined));
  await addLaptop(sim, [22]);
  expect(await notesOf(sim)).toContain("!! It is not known whether you can log in to pve2");
});

it("an sshd that admits only the nodes is reported", async (sim) => {
  await addLaptop(sim, [22]);
  sim.node("pve2").write("/etc/ssh/sshd_config.d/own.conf", "AllowUsers root@100.64.0.1\n");
  expect(await notesOf(sim)).toContain("!! sshd on pve2 may refuse root from laptop");
});

it("a firewall that filters the tailnet is reported until the owner follows the advice", async (sim) => {
  await addLaptop(sim, [22]);
  const node = sim.node("pve1");
  const rules = "[OPTIONS]\nenable: 1\n[RULES]\nIN ACCEPT -source 100.64.0.0/30\n";
  node.write("/etc/pve/firewall/cluster.fw", rules);
  node.write("/etc/pve/nodes/pve2/host.fw", "[OPTIONS]\nnftables: 1\n");
  expect(flat(await notesOf(sim))).toContain(`may drop ssh from laptop. Fix: add ${LAPTOP} to its IP set`);
  node.write("/etc/pve/firewall/cluster.fw", `${rules}[IPSET management]\n${LAPTOP}\n`);
  expect(await notesOf(sim)).not.toContain("!!");
});
