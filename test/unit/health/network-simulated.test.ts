import { expect, test } from "bun:test";
import { readNetworkFacts } from "../../../src/cluster/guest-network/facts.ts";
import { findNetworkProblems } from "../../../src/cluster/guest-network/problems.ts";
import { enableNetwork } from "../../../src/guest-network/enable.ts";
import { repairCards } from "../../../src/guest-network/rewire.ts";
import { setAddress, setHome } from "../../../src/guest-network/set.ts";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { formatState } from "../../../src/host/state-file.ts";
import { NETWORK_COPY, NETWORK_FILE } from "../../../src/state/records/network.ts";
import { NETWORK_UNIT, ROUTES_STATE } from "../../../src/state/records/network-status.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { cardLine, macOf } from "../../sim/cards.ts";
import { advertisersOf, plugsOf, proxiesOf } from "../../sim/guest-network.ts";
import { routesOf } from "../../sim/programs/routes.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { migrate } from "../migrate/simulated.ts";

const SITES = { sites: [["pve1"], ["pve2"], ["pve3"]] };
const YES = { yes: true, dryRun: false, command: "" };
const ADDRESS = "192.168.1.50";

async function enable(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { address: ADDRESS, replicas: ["pve2"] });
  await sim.enableNetwork();
}

async function problems(sim: Simulator): Promise<string[]> {
  const facts = await sim.run("pve3", (cluster) => readNetworkFacts(cluster));
  return facts ? findNetworkProblems(facts).map(({ id }) => id) : [];
}

/** Expects that doctor's only finding about the network is this one, and that its fix has this text. */
async function expectAdvice(sim: Simulator, id: string, text: string): Promise<void> {
  expect(await problems(sim)).toEqual([id]);
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  expect(findings.find((one) => one.id === id)?.fix).toContain(text);
}

async function expectSolved(sim: Simulator, plug: string): Promise<void> {
  await sim.wait(70_000);
  expect([await problems(sim), plugsOf(sim, "100")]).toEqual([[], [plug]]);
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
    const options = "[OPTIONS]\nenable: 1\n[IPSET management]\n100.64.0.0/24\n";
    node.write("/etc/pve/firewall/cluster.fw", options);
    expect(await problems(sim)).toEqual([]);
    node.write("/etc/pve/nodes/pve2/host.fw", "[OPTIONS]\nnftables: 1\n");
    expect(await problems(sim)).toEqual(["tunnel-blocked"]);
    const rule = "IN ACCEPT -source 100.64.0.0/10 -p udp -dport 8473 -log nolog";
    node.write("/etc/pve/firewall/cluster.fw", `${options}\n[RULES]\n${rule}\n`);
    expect(await problems(sim)).toEqual([]);
  }));

test("an address conflict ends when the other device gets another address", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    const device = { site: 1, mac: "02:00:00:00:09:09", address: ADDRESS };
    sim.devices.push(device);
    await migrate(sim).then(() => sim.wait(40_000));
    await expectAdvice(sim, "address-conflict", "give that device another address");
    expect(proxiesOf(sim, ADDRESS)).toEqual([]);
    device.address = "192.168.1.51";
    await expectSolved(sim, "pve2:tmx1");
    expect(proxiesOf(sim, ADDRESS)).toEqual(["pve1"]);
  }));

test("of two offsite guests with one address, one gets its route when the other has moved home", () =>
  simulate({ ...SITES, equalSubnets: true }, async (sim) => {
    await sim.addGuest("101", { on: "pve3", address: ADDRESS, replicas: ["pve2"] });
    await enable(sim);
    await migrate(sim);
    await migrate(sim, { guests: ["101"] }).catch((error: unknown) =>
      expect(error).toMatchObject({ code: "E_NETWORK" }),
    );
    await sim.wait(90_000);
    expect(advertisersOf(sim, ADDRESS)).toEqual([]);
    await expectAdvice(sim, "address-twice", "tailmox migrate 100 pve1");
    await migrate(sim, { target: "pve1" }).then(() => sim.wait(40_000));
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
    await expectAdvice(sim, "address-twice", "tailmox migrate 101 pve3");
    await migrate(sim, { guests: ["101"], target: "pve3" });
    await expectSolved(sim, "pve1:vmbr0");
  }));

test("doctor --fix lets a guest start that has the isolated bridge at home", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    await run(sim, "pve1", "qm", "stop", "100");
    // A backup that was taken offsite has this setting.
    await run(sim, "pve1", "qm", "set", "100", "--net0", `virtio=${macOf("100")},bridge=tmx1`);
    await expectAdvice(sim, "guest-wrong-bridge", "tailmox doctor --fix");
    await fix(sim);
    await run(sim, "pve1", "qm", "start", "100");
    await expectSolved(sim, "pve1:vmbr0");
  }));

test("doctor --fix gives a route to a guest that was put on the isolated bridge by hand", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    await run(sim, "pve1", "qm", "set", "100", "--net0", `virtio=${macOf("100")},bridge=tmx1`);
    await migrateByHand(sim);
    await expectAdvice(sim, "guest-wrong-bridge", "tailmox doctor --fix");
    await fix(sim);
    await expectSolved(sim, "pve2:tmx1");
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
  }));

test("a guest on the wrong LAN can stay there", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    await migrateByHand(sim);
    await expectAdvice(sim, "guest-wrong-lan", "tailmox network set 100 --home");
    await sim.run("pve3", (cluster, ui) => setHome(cluster, { ...YES, guest: "100" }, ui));
    sim.addresses.set(macOf("100"), "192.168.2.50");
    await expectSolved(sim, "pve2:vmbr0");
  }));

test("a guest on the wrong LAN whose address is unknown moves back, and is given its address", () =>
  simulate(SITES, async (sim) => {
    await sim.addGuest("100", { config: cardLine("100", "vm"), replicas: ["pve2"] });
    await sim.enableNetwork().then(() => sim.wait(40_000));
    await migrateByHand(sim).then(() => sim.wait(90_000));
    await expectAdvice(sim, "guest-wrong-lan", "tailmox migrate 100 pve1");
    await migrate(sim, { target: "pve1" });
    await expectAdvice(sim, "guest-address-unknown", "tailmox network set 100 --card net0 --address");
    await sim.run("pve3", (cluster, ui) =>
      setAddress(cluster, { ...YES, guest: "100", card: "net0", address: ADDRESS }, ui),
    );
    await expectSolved(sim, "pve1:vmbr0");
  }));

test("a node that was offline is reported until it has added itself, and can then take a guest", () =>
  simulate(SITES, async (sim) => {
    sim.interceptors.push((line) =>
      /dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line) ? { stdout: "installed" } : undefined,
    );
    const runEnable = () => sim.run("pve3", (cluster, ui) => enableNetwork(cluster, YES, ui));
    await sim.addGuest("100", { address: ADDRESS, replicas: ["pve2"] });
    await sim.crash("pve2");
    await runEnable();
    await expectAdvice(sim, "network-node-missing", "bring pve2 online, and it adds itself");
    await sim.boot("pve2").then(() => sim.wait(60_000));
    await sim.applySettings("pve2");
    await migrate(sim);
    await expectSolved(sim, "pve2:tmx1");
  }));

test("the service connects a guest that was migrated by hand, also if its start overlaps with that", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    await migrateByHand(sim);
    await expectSolved(sim, "pve2:tmx1");
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
    for (const port of sim.node("pve2").ports) port.bridge = "vmbr0";
    await expectSolved(sim, "pve2:tmx1");
  }));

test("the service leaves a guest on the LAN where it was before the service started", () =>
  simulate(SITES, async (sim) => {
    await enable(sim);
    await migrateByHand(sim);
    await run(sim, "pve2", "systemctl", "restart", "tailmox-network.service");
    await sim.wait(90_000);
    await expectAdvice(sim, "guest-wrong-lan", "tailmox doctor --fix");
  }));
