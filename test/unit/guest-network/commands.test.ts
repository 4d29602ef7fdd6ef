import { describe, expect, test } from "bun:test";
import { failOver } from "../../../src/failover/failover.ts";
import { disableNetwork } from "../../../src/guest-network/disable.ts";
import { enableNetwork } from "../../../src/guest-network/enable.ts";
import { parseGivenLan } from "../../../src/guest-network/lans.ts";
import { listNetwork } from "../../../src/guest-network/list.ts";
import { networkLines } from "../../../src/guest-network/list-lines.ts";
import { repairCards } from "../../../src/guest-network/rewire.ts";
import { setAddress, setHome } from "../../../src/guest-network/set.ts";
import { parseState } from "../../../src/host/state-file.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { NETWORK_FILE, NETWORK_STATE } from "../../../src/state/records/network.ts";
import { NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { plugsOf } from "../../sim/guest-network.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { addKeysAndNames } from "../membership/simulated.ts";
import { editTable } from "./moving.ts";

const SITES = { sites: [["pve1"], ["pve2", "pve3"]] };
const YES = { yes: true, dryRun: false };
const ALL = ["pve1", "pve2", "pve3"];

const enable: Work<{ outcome: string }> = (cluster, ui) => enableNetwork(cluster, YES, ui);
const disable: Work<{ outcome: string }> = (cluster, ui) => disableNetwork(cluster, YES, ui);
const makeHome: Work<{ outcome: string }> = (cluster, ui) =>
  setHome(cluster, { ...YES, guest: "100", command: "" }, ui);

const tableOn = (sim: Simulator) => parseState(NETWORK_STATE, sim.node("pve2").read(NETWORK_FILE));
const serving = (sim: Simulator) =>
  sim.nodes.filter((node) => node.read(unitPath(NETWORK_UNIT)) !== undefined).map(({ name }) => name);

/** The nodes lack dnsmasq-base until apt has run. */
async function prepare(sim: Simulator): Promise<void> {
  const installed = new Set<string>();
  sim.interceptors.push((line) => {
    const [node = ""] = line.split(":");
    if (/apt-get .*install/.test(line)) installed.add(node);
    if (line.includes("apt-get")) return {};
    if (!/dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line)) return undefined;
    return { stdout: !line.endsWith("dnsmasq-base") || installed.has(node) ? "installed" : "" };
  });
  await sim.addGuest("100", { address: "192.168.1.50", disks: ["shared"] });
}

/** Leaves guest 100 running on the isolated bridge of pve2. */
async function goOffsite(sim: Simulator): Promise<void> {
  await prepare(sim);
  await sim.enableNetwork();
  const guest = { id: "100", tool: "qm" } as const;
  await sim.run("pve1", async (cluster) => {
    await cluster.guests.stop(cluster.here, guest);
    await cluster.guests.migrate(cluster.here, guest, "pve2");
    await repairCards(cluster, "100");
    await cluster.guests.start(await cluster.node("pve2"), guest);
  });
  await sim.wait(10_000);
  expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1"]);
}

describe("enable", () => {
  test("a dry run changes nothing, and names the missing package and what the tailnet will reach", () =>
    simulate(SITES, async (sim) => {
      await prepare(sim);
      sim.log.length = 0;
      await sim.run("pve1", (cluster, ui) => enableNetwork(cluster, { yes: false, dryRun: true }, ui));
      expect(sim.output).toContain("install with apt: dnsmasq-base on pve1, pve2, pve3");
      expect(sim.output).toContain("  192.168.1.0/24 on pve1, gateway 192.168.1.1: guest 100");
      expect(sim.output.join("\n")).toContain("its address is advertised on the tailnet");
      expect([tableOn(sim), serving(sim), sim.logged(/apt-get|systemctl/)]).toEqual([undefined, [], []]);
    }));

  test("resumes after a kill at any change, and then has nothing to do", async () => {
    const kills = await killAtEachChange(SITES, async (sim, interrupted) => {
      await prepare(sim);
      await interrupted("pve1", enable);
      await sim.run("pve1", enable);
      expect(serving(sim)).toEqual(ALL);
      expect(tableOn(sim)?.cards).toMatchObject([{ guest: "100", address: "192.168.1.50" }]);
      expect((await sim.run("pve1", enable)).outcome).toBe("nothing to do");
    });
    expect(kills).toBeGreaterThan(10);
  });

  test("leaves out an offline node, and includes it in the next run", () =>
    simulate(SITES, async (sim) => {
      await prepare(sim);
      await sim.crash("pve3");
      await sim.run("pve1", enable);
      expect(sim.output.join("\n")).toContain("pve3 is offline. It adds itself when it is back.");
      await sim.boot("pve3");
      await sim.run("pve1", enable);
      expect(serving(sim)).toEqual(ALL);
      expect(tableOn(sim)?.lans.map(({ bridges }) => Object.keys(bridges))).toEqual(SITES.sites);
    }));

  test("reports the obstacles of all nodes at once", () =>
    simulate(SITES, async (sim) => {
      await prepare(sim);
      for (const name of ["pve2", "pve3"])
        sim.node(name).write("/etc/network/interfaces", "iface tmx1 inet manual\n");
      const error = await sim.run("pve1", enable).catch((thrown: unknown) => thrown);
      expect(error).toMatchObject({
        code: "E_NETWORK_REFUSED",
        fix: "rename tmx1 on pve2\nrename tmx1 on pve3",
      });
      expect(tableOn(sim)).toBeUndefined();
    }));

  test("refuses a LAN from --lan that it cannot record", () =>
    simulate(SITES, async (sim) => {
      await prepare(sim);
      const options = { ...YES, lans: [parseGivenLan("pve1:vmbr7=192.168.7.1/24")] };
      const running = sim.run("pve1", (cluster, ui) => enableNetwork(cluster, options, ui));
      expect(await running.catch((thrown: unknown) => thrown)).toMatchObject({
        likely: "vmbr7 on pve1 cannot be used: pve1 has no such bridge",
      });
      expect(tableOn(sim)).toBeUndefined();
    }));

  test("does not replace a deleted table while a guest is offsite", () =>
    simulate(SITES, async (sim) => {
      await goOffsite(sim);
      sim.node("pve1").write(NETWORK_FILE, undefined);
      const error = await sim.run("pve1", enable).catch((thrown: unknown) => thrown);
      expect(error).toMatchObject({ fix: expect.stringContaining("cp /var/lib/tailmox/network.json") });
    }));
});

describe("disable", () => {
  test("removes everything, even after a kill at any change", async () => {
    const kills = await killAtEachChange(SITES, async (sim, interrupted) => {
      await prepare(sim);
      await sim.enableNetwork();
      await interrupted("pve1", disable);
      await sim.run("pve1", disable);
      const bridges = sim.nodes.flatMap((node) =>
        node.list("/sys/class/net").filter((name) => /^tmx/.test(name)),
      );
      expect([tableOn(sim), serving(sim), bridges]).toEqual([undefined, [], []]);
    });
    expect(kills).toBeGreaterThan(10);
  });

  test("removes the service's directory with whatever is in it", () =>
    simulate(SITES, async (sim) => {
      await sim.enableNetwork();
      sim.node("pve2").write("/run/tailmox-network/half-written", "");
      await sim.run("pve1", disable);
      expect(sim.node("pve2").list("/run")).not.toContain("tailmox-network");
    }));

  test("refuses during a move, although no configuration names an isolated bridge", () =>
    simulate(SITES, async (sim) => {
      await prepare(sim);
      await sim.enableNetwork();
      const offsite = { original: "bridge=vmbr0", movingMs: sim.clock.now() };
      editTable(sim, (table) => ({ ...table, cards: table.cards.map((card) => ({ ...card, offsite })) }));
      expect(await sim.run("pve1", disable).catch((thrown: unknown) => thrown)).toMatchObject({
        code: "E_NETWORK_REFUSED",
      });
      await sim.wait(240_000);
      expect((await sim.run("pve1", disable)).outcome).toBe("disabled");
    }));

  test("works if corosync knows a node by its name", () =>
    simulate(SITES, async (sim) => {
      await sim.enableNetwork();
      const [pve1, path] = [sim.node("pve1"), "/etc/pve/corosync.conf"];
      pve1.write(path, pve1.read(path)?.replace(pve1.address, "pve1"));
      expect((await sim.run("pve1", disable)).outcome).toBe("disabled");
    }));

  test("leaves an offline node to remove its service, and with it the table", () =>
    simulate(SITES, async (sim) => {
      await sim.enableNetwork();
      await sim.crash("pve3");
      await sim.run("pve1", disable);
      expect(tableOn(sim)).toMatchObject({ disabled: true });
      expect(serving(sim)).toEqual(["pve3"]);
      await sim.boot("pve3");
      await sim.wait(30_000);
      expect([tableOn(sim), serving(sim)]).toEqual([undefined, []]);
    }));

  test("refuses while a guest is offsite, until that site is its home", () =>
    simulate(SITES, async (sim) => {
      await goOffsite(sim);
      expect(await sim.run("pve1", disable).catch((thrown: unknown) => thrown)).toMatchObject({
        code: "E_NETWORK_REFUSED",
        fix: "run tailmox migrate 100 pve1, or connect it to the LAN of pve2 with tailmox network set 100 --home",
      });
      await sim.run("pve1", makeHome);
      expect((await sim.run("pve1", disable)).outcome).toBe("disabled");
    }));
});

describe("set", () => {
  test("--home connects a running guest to its node's LAN, even after a kill at any change", async () => {
    const kills = await killAtEachChange(SITES, async (sim, interrupted) => {
      await goOffsite(sim);
      await interrupted("pve1", makeHome);
      await sim.run("pve1", makeHome);
      await sim.wait(60_000);
      expect(plugsOf(sim, "100")).toEqual(["pve2:vmbr0"]);
      expect(tableOn(sim)?.cards.map(({ lan, address, offsite }) => [lan, address, offsite])).toEqual([
        [2, undefined, undefined],
      ]);
    });
    // The node's service repairs the card too, and may make the last changes before the command does.
    expect(kills).toBeGreaterThan(1);
  });

  test.each([{ nodeAddresses: { pve2: ["192.168.1.50"] as string[] } }, { gateway: "192.168.1.50" }])(
    "--home refuses a guest whose address the new LAN needs: %j",
    (taken) =>
      simulate(SITES, async (sim) => {
        await goOffsite(sim);
        editTable(sim, (table) => ({
          ...table,
          lans: table.lans.map((lan) =>
            lan.id === 2 ? { ...lan, subnet: "192.168.1.0/24", ...taken } : lan,
          ),
        }));
        expect(await sim.run("pve1", makeHome).catch((thrown: unknown) => thrown)).toMatchObject({
          likely: expect.stringContaining("192.168.1.50 belongs to"),
        });
        expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1"]);
      }),
  );

  test("--home on a VLAN waits for the guest to be stopped, and --bridge is never ignored", () =>
    simulate(SITES, async (sim) => {
      await goOffsite(sim);
      editTable(sim, (table) => ({
        ...table,
        lans: table.lans.map((lan) => (lan.id === 2 ? { ...lan, vlan: 30 } : lan)),
      }));
      const homeOn = (bridge: string) =>
        sim
          .run("pve1", (cluster, ui) => setHome(cluster, { ...YES, guest: "100", command: "", bridge }, ui))
          .catch((thrown: unknown) => thrown);
      expect(await homeOn("vmbr0.30")).toMatchObject({ code: "E_NETWORK_REFUSED" });
      expect(tableOn(sim)?.cards).toMatchObject([{ address: "192.168.1.50" }]);

      await sim.run("pve2", (cluster) => cluster.guests.stop(cluster.here, { id: "100", tool: "qm" }));
      expect(await homeOn("vmbr0.30")).toMatchObject({ outcome: "set" });
      expect(sim.output.join("\n")).toContain("connect net0 to vmbr0.30");
      expect(await homeOn("vmbr0.30")).toMatchObject({ outcome: "nothing to do" });
      expect(await homeOn("vmbr9")).toMatchObject({ code: "E_USAGE" });
    }));

  test("--address is kept against what the service hears", () =>
    simulate(SITES, async (sim) => {
      await prepare(sim);
      await sim.enableNetwork();
      const options = { ...YES, guest: "100", command: "", address: "192.168.1.61" };
      await sim.run("pve2", (cluster, ui) => setAddress(cluster, options, ui));
      await sim.wait(90_000);
      expect(tableOn(sim)?.cards).toMatchObject([{ address: "192.168.1.61", addressFrom: "user" }]);
    }));
});

test("the list says from where an offsite guest is reachable, also when its home is down", () =>
  simulate(SITES, async (sim) => {
    await goOffsite(sim);
    expect(networkLines(await sim.run("pve3", listNetwork)).slice(0, 2)).toEqual([
      "guest  address       home  runs on  reachable from",
      "100    192.168.1.50  pve1  pve2     home LAN, tailnet",
    ]);
    await sim.crash("pve1");
    const { guests } = await sim.run("pve3", listNetwork);
    expect(guests).toMatchObject([{ offsite: true, reachableFrom: ["tailnet"] }]);
  }));

test("the list does not call a guest unreachable because nobody has confirmed its route", () =>
  simulate(SITES, async (sim) => {
    await goOffsite(sim);
    const list = await sim.run("pve2", listNetwork);
    const guests = list.guests.map((guest) => ({ ...guest, reachableFrom: [] }));
    expect(networkLines({ ...list, guests })[1]).toEndWith("unconfirmed");
  }));

test("leave refuses on a node with an offsite guest, and warns on the guest's last home node", () =>
  simulate(SITES, async (sim) => {
    addKeysAndNames(sim);
    await goOffsite(sim);
    const leave: Work<unknown> = (cluster, ui) =>
      leaveCluster(cluster, { yes: true, dryRun: true, acceptRisks: [] }, ui);
    expect(await sim.run("pve2", leave).catch((thrown: unknown) => thrown)).toMatchObject({
      code: "E_NETWORK_REFUSED",
    });
    await sim.run("pve1", leave);
    const plan = sim.output.join("\n");
    expect(plan).toContain("remove the service that keeps guests' addresses");
    expect(plan).toContain("pve1 is the last node on 192.168.1.0/24, the home LAN of guest 100");
  }));

test("remove keeps the home LAN of an offsite guest without its node", () =>
  simulate(SITES, async (sim) => {
    addKeysAndNames(sim);
    await goOffsite(sim);
    await sim.crash("pve1");
    const options = { ...YES, node: "pve1", acceptRisks: [], plane: undefined };
    await sim.run("pve2", (cluster, ui) => removeFromCluster(cluster, options, ui));
    expect(Object.keys(tableOn(sim)?.nodes ?? {})).toEqual(["pve2", "pve3"]);
    expect(tableOn(sim)?.lans.map(({ bridges }) => Object.keys(bridges))).toEqual([[], ["pve2", "pve3"]]);
    await sim.wait(30_000);
    expect((await sim.run("pve2", listNetwork)).guests).toMatchObject([{ reachableFrom: ["tailnet"] }]);
  }));

test("the advice of remove keeps a guest that it moves off the other site's LAN", () =>
  simulate(SITES, async (sim) => {
    await prepare(sim);
    await sim.enableNetwork();
    await sim.crash("pve1");
    const options = { ...YES, node: "pve1", acceptRisks: ["alone"] as const, plane: undefined };
    const warns = async (dryRun: boolean) => {
      sim.output.length = 0;
      await sim.run("pve2", (cluster, ui) => removeFromCluster(cluster, { ...options, dryRun }, ui));
      return sim.output.join().includes("guest 100 would start on another site's LAN");
    };
    expect(await warns(true)).toBe(true);
    await sim.run("pve2", (cluster, ui) =>
      failOver(cluster, { ...options, command: "", guests: [], all: false }, ui),
    );
    expect(await warns(false)).toBe(false);
    expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1"]);
  }));
