import { expect, test } from "bun:test";
import { repairCards } from "../../../src/guests/network/rewire.ts";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { readStatus } from "../../../src/health/overview.ts";
import { formatState } from "../../../src/host/state-file.ts";
import { readNetworkFacts } from "../../../src/pve/network/facts.ts";
import { findNetworkProblems } from "../../../src/pve/network/problems.ts";
import { NETWORK_COPY, NETWORK_FILE } from "../../../src/pve/state/network.ts";
import { NETWORK_UNIT, ROUTES_STATE } from "../../../src/pve/state/network-status.ts";
import { advertisersOf, plugsOf } from "../../sim/guest-network.ts";
import { routesOf } from "../../sim/programs/routes.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const SITES = { sites: [["pve1"], ["pve2"], ["pve3"]] };
const ADDRESS = "192.168.1.50";

async function enable(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { address: ADDRESS, replicas: ["pve2"] });
  await sim.enableNetwork();
}

async function problems(sim: Simulator): Promise<string[]> {
  const facts = await sim.run("pve3", (cluster) => readNetworkFacts(cluster));
  return facts ? findNetworkProblems(facts).map(({ id }) => id) : [];
}

async function run(sim: Simulator, node: string, ...argv: [string, ...string[]]): Promise<void> {
  const { stderr, exitCode } = await sim.run(node, ({ here }) =>
    here.change({ what: argv.join(" "), undo: "nothing" }, (writer) =>
      writer.run(argv, { timeoutMs: 600_000 }),
    ),
  );
  expect({ exitCode, stderr }).toMatchObject({ exitCode: 0 });
}

function fix(sim: Simulator) {
  return sim.run("pve3", (cluster, ui) =>
    repairCluster(
      cluster,
      { withinMs: 8_000, yes: true, dryRun: false, repairCards: (id) => repairCards(cluster, id) },
      ui,
    ),
  );
}

async function migrateByHand(sim: Simulator): Promise<void> {
  await run(sim, "pve1", "qm", "migrate", "100", "pve2", "--online", "--with-local-disks");
}

test("without the feature there is no finding, and status does not read the guests", () =>
  simulate(SITES, async (sim) => {
    await sim.addGuest("100", { address: ADDRESS, replicas: ["pve2"] });
    await migrateByHand(sim);
    expect(await sim.run("pve3", (cluster) => readNetworkFacts(cluster))).toBeUndefined();
    const commands: string[] = [];
    await sim.run("pve3", (cluster) => {
      const run: typeof cluster.here.run = (argv, options) => {
        commands.push(argv.join(" "));
        return cluster.here.run(argv, options);
      };
      return readStatus({ ...cluster, here: { ...cluster.here, run } }, 1_600);
    });
    expect(commands.filter((command) => command.includes("guestConfigs"))).toEqual([]);
  }));

test("status reports a guest that was migrated by hand, and doctor --fix gives it its address back", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    expect(await problems(sim)).toEqual([]);
    await migrateByHand(sim);
    const status = await sim.run("pve3", (cluster) => readStatus(cluster, 1_600));
    expect(status.cluster?.findings.filter(({ id }) => id === "guest-wrong-lan")).toMatchObject([
      { fixable: true },
    ]);
    await fix(sim);
    await sim.wait(60_000);
    expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1"]);
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
    expect(await problems(sim)).toEqual([]);
  }));

test("a route is reported after its grace period, and until it is approved", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    routesOf(sim).isApproved = () => false;
    await migrateByHand(sim);
    await fix(sim);
    expect(await problems(sim)).toEqual([]);
    await sim.wait(70_000);
    expect(await problems(sim)).toEqual(["route-unapproved"]);
    routesOf(sim).isApproved = () => true;
    await sim.wait(35_000);
    expect(await problems(sim)).toEqual([]);
  }));

test("a stale route is no finding once the home node has taken it over", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    routesOf(sim).advertised.set(sim.node("pve2"), [`${ADDRESS}/32`]);
    routesOf(sim).update();
    await sim.crash("pve2");
    await sim.wait(120_000);
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve1"]);
    expect(await problems(sim)).toEqual([]);
  }));

test("a stopped service is reported until it is restarted", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    await run(sim, "pve2", "systemctl", "stop", NETWORK_UNIT);
    expect(await problems(sim)).toEqual(["network-service-down"]);
    await run(sim, "pve2", "systemctl", "restart", NETWORK_UNIT);
    await sim.wait(10_000);
    expect(await problems(sim)).toEqual([]);
  }));

test.each([
  ["network-table-missing", undefined],
  ["state-file", "{"],
])("%s is reported until the table is restored from the service's copy", (id, text) =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    const fixes = async () => {
      const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
      return findings.filter((one) => /^(?:network|state)-/.test(one.id)).map((one) => [one.id, one.fix]);
    };
    const node = sim.node("pve1");
    node.write(NETWORK_FILE, text);
    await sim.wait(40_000);
    expect(await fixes()).toEqual([[id, expect.stringContaining(`cp ${NETWORK_COPY} ${NETWORK_FILE}`)]]);
    node.write(NETWORK_FILE, node.read(NETWORK_COPY));
    await sim.wait(40_000);
    expect(await fixes()).toEqual([]);
  }),
);

test("a stale route that two guests could claim is reported until the failed node is back", () =>
  simulate({ ...SITES, equalSubnets: true }, async (sim) => {
    await sim.addGuest("101", { on: "pve3", address: ADDRESS });
    await enable(sim);
    // This is what pve2 leaves behind if it fails while it has one of the guests.
    const node = sim.node("pve2");
    await run(sim, "pve2", "systemctl", "stop", NETWORK_UNIT);
    await run(sim, "pve2", "tailscale", "set", `--advertise-routes=${ADDRESS}/32`);
    node.write(ROUTES_STATE.path, formatState(ROUTES_STATE, { addresses: [ADDRESS] }));
    node.sync();
    await sim.crash("pve2");
    await sim.wait(120_000);
    expect(await problems(sim)).toEqual(["route-stale", "route-stale"]);
    await sim.boot("pve2");
    await sim.wait(60_000);
    expect(routesOf(sim).primaryOf(`${ADDRESS}/32`)).toBeUndefined();
    expect(await problems(sim)).toEqual([]);
  }));

test("a firewall that filters the tailnet is reported until it has a rule for the tunnel", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    const node = sim.node("pve1");
    const options = "[OPTIONS]\nenable: 1\n";
    node.write("/etc/pve/firewall/cluster.fw", options);
    expect(await problems(sim)).toEqual([]);
    node.write("/etc/pve/nodes/pve2/host.fw", "[OPTIONS]\nnftables: 1\n");
    expect(await problems(sim)).toEqual(["tunnel-blocked"]);
    const rule = "IN ACCEPT -source 100.64.0.0/10 -p udp -dport 8473 -log nolog";
    node.write("/etc/pve/firewall/cluster.fw", `${options}\n[RULES]\n${rule}\n`);
    expect(await problems(sim)).toEqual([]);
  }));
