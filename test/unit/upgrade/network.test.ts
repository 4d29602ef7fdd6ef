import { describe, expect, spyOn } from "bun:test";
import * as program from "../../../src/host/program.ts";
import { BANDWIDTH_FILE } from "../../../src/state/records/bandwidth.ts";
import { replaceProgram } from "../../sim/programs/systemd.ts";
import { lan, offerPackage, REBOOT_REQUIRED } from "../../sim/programs/upgrade.ts";
import type { Simulator } from "../../sim/simulator.ts";
import {
  APT,
  addGuest,
  expectUntouched,
  failure,
  on,
  once,
  reboots,
  scenario,
  upgrade,
} from "./simulated.ts";

scenario(
  "the network service is restarted on a node that gets a new tailmox",
  async (sim) => {
    await sim.enableNetwork();
    sim.log.length = 0;
    on(sim, /^pve3: .*tailmox --version/, { stdout: "tailmox 0.0.1\n" });
    using _found = spyOn(program, "programFor").mockResolvedValue({ path: "tailmox", sha256: "" });
    using copy = spyOn(program, "copyProgram").mockResolvedValue();
    await upgrade(sim);
    expect(copy).toHaveBeenCalledTimes(1);
    sim.interceptors.length = 0;
    replaceProgram(sim.node("pve3"));
    await sim.applySettings();
    expect(sim.logged(/restart tailmox-network/)).toEqual([
      "pve3: systemctl restart tailmox-network.service",
    ]);
  },
  { sites: [["pve1", "pve2"], ["pve3"]] },
);

describe("a pending interfaces.new", () => {
  const addPending = (sim: Simulator) =>
    sim.node("pve2").write("/etc/network/interfaces.new", "auto vmbr9\n");
  const message = expect.stringMatching(/network changes/);

  scenario("is refused before anything is changed", async (sim) => {
    addPending(sim);
    expect(await failure(sim)).toMatchObject({ exitCode: 4, message });
    expect(sim.logged(/./)).toEqual([]);
  });

  scenario(
    "that appears during the installation cancels the reboot before any guest is shut down",
    async (sim) => {
      once(sim, APT, () => addPending(sim));
      expect(await failure(sim)).toMatchObject({ exitCode: 5, message });
      expect(sim.logged(/qm shutdown/)).toEqual([]);
    },
  );

  scenario("that appears while the guests shut down cancels the reboot", async (sim) => {
    once(sim, /qm shutdown 200/, () => addPending(sim));
    expect(await failure(sim)).toMatchObject({ exitCode: 5, message });
    expectUntouched(sim);
  });

  scenario("does not matter without a reboot", async (sim) => {
    addPending(sim);
    offerPackage(sim.node("pve2"));
    expect((await upgrade(sim)).hosts).toMatchObject([{ outcome: "updated" }]);
  });
});

describe("a guest that the node needs", () => {
  const CARD = "net0: virtio=BC:24:11:00:02:50,bridge=vmbr0\n";
  const addRouter = async (sim: Simulator, spec = {}) => {
    await addGuest(sim, "250", { config: `${CARD}onboot: 1\n`, ...spec });
    for (const node of sim.nodes)
      node.remember(lan).neigh.push({ dst: "192.168.7.1", lladdr: "bc:24:11:00:02:50" });
    sim.log.length = 0;
  };
  const asGateway = (sim: Simulator, node = "pve2") =>
    sim.node(node).remember(lan).route.push({ dst: "default", gateway: "192.168.7.1" });
  const roles = {
    gateway: asGateway,
    "DNS server": (sim: Simulator) => sim.node("pve2").write("/etc/resolv.conf", "nameserver 192.168.7.1\n"),
    "control server": (sim: Simulator) =>
      on(sim, /^pve2: control-addresses/, { stdout: "192.168.7.1 STREAM hs.example.org\n" }),
  };

  for (const [role, assign] of Object.entries(roles)) {
    scenario(`as its ${role} is a risk that --yes does not cover`, async (sim) => {
      await addRouter(sim);
      assign(sim);
      expect(await failure(sim)).toMatchObject({
        code: "E_RISK",
        message: expect.stringContaining(`${role} 192.168.7.1 is guest 250`),
      });
      expect(sim.logged(/./)).toEqual([]);
    });
  }

  scenario("as the gateway of another node is the same risk", async (sim) => {
    await addRouter(sim);
    asGateway(sim, "pve3");
    expect((await failure(sim)).message).toContain("guest 250 is the gateway of pve3");
  });

  scenario("keeps running until the reboot if the risk is accepted", async (sim) => {
    await addRouter(sim);
    asGateway(sim);
    await upgrade(sim, { acceptRisks: ["router-guest"] });
    expect([reboots(sim), sim.logged(/shutdown 250/)]).toEqual([["pve2"], []]);
  });

  scenario(
    "is noticed when a package asks for a reboot that was not planned, and again on resuming",
    async (sim) => {
      await addRouter(sim);
      asGateway(sim);
      offerPackage(sim.node("pve2"), "dbus");
      once(sim, APT, () => sim.node("pve2").write(REBOOT_REQUIRED, "dbus\n"));
      expect([(await failure(sim)).code, (await failure(sim)).code]).toEqual(["E_RISK", "E_RISK"]);
      expectUntouched(sim);
    },
  );

  for (const [reason, spec] of Object.entries({
    "does not start at boot": { config: CARD },
    "is managed by HA": { ha: true },
  })) {
    scenario(`is refused in any case if it ${reason}`, async (sim) => {
      await addRouter(sim, spec);
      asGateway(sim);
      expect(await failure(sim, { acceptRisks: ["router-guest"] })).toMatchObject({
        exitCode: 4,
        likely: expect.stringContaining(reason),
      });
    });
  }

  scenario("is recognised by its name if its network card is passed through", async (sim) => {
    await addGuest(sim, "251", { config: "name: opnsense\nhostpci0: 0000:02:00\nonboot: 1\n" });
    expect((await failure(sim)).message).toContain("looks like a router");
  });

  scenario("migrates as a router only to a node on its LAN, and only live", async (sim) => {
    await addRouter(sim, { disks: ["shared"] });
    for (const node of ["pve2", "pve3"]) asGateway(sim, node);
    expect((await failure(sim, { move: ["250"] })).likely).toBe(
      "it is a router, and cannot migrate live to pve3",
    );
    const uplink = { up: 1_000, down: 1_000, how: "given", time: "2026-01-05T00:00:00Z", router: null };
    sim
      .node("pve1")
      .write(
        BANDWIDTH_FILE,
        JSON.stringify({ schemaVersion: 1, lines: { pve2: uplink, pve3: uplink }, ways: [] }),
      );
    await upgrade(sim, { move: ["250"], dryRun: true });
    expect(sim.output.filter((line) => line.startsWith("!!"))).toEqual([]);
  });

  scenario("does not migrate to another site", async (sim) => {
    await addRouter(sim);
    asGateway(sim);
    expect((await failure(sim, { move: ["250"] })).message).toBe("guest 250 cannot leave the site of pve2");
  });
});

describe("the control server", () => {
  const CONNECT = /^pve2: try-connect.pl hs.example.org 443$/;
  const REFUSED = { exitCode: 111 };
  const OFFLINE = {
    stdout: JSON.stringify({ Version: "1.90", BackendState: "Running", Self: { Online: false } }),
  };

  for (const [what, command, reply] of [
    ["tailscaled's connection", /^pve2: tailscale status/, OFFLINE],
    ["a new connection", CONNECT, REFUSED],
  ] as const) {
    scenario(`must be reachable by ${what}, unless that risk is accepted`, async (sim) => {
      on(sim, command, reply);
      expect((await failure(sim)).fix).toContain("--accept-risk no-control-server");
      expect(sim.logged(/./)).toEqual([]);
      expect((await upgrade(sim, { acceptRisks: ["no-control-server"] })).outcome).toBe("upgraded");
    });
  }

  scenario("is also needed for an update of Tailscale without a reboot", async (sim) => {
    offerPackage(sim.node("pve2"), "tailscale");
    on(sim, CONNECT, REFUSED);
    expect([(await failure(sim)).code, sim.logged(/./)]).toEqual(["E_RISK", []]);
  });

  scenario("is checked again right before Tailscale is updated", async (sim) => {
    offerPackage(sim.node("pve2"), "tailscale");
    once(sim, /change-pve/, () => on(sim, CONNECT, REFUSED));
    expect([(await failure(sim)).code, sim.logged(APT)]).toEqual(["E_RISK", []]);
  });

  scenario("that disappears with a guest that nobody recognised cancels the reboot", async (sim) => {
    on(sim, CONNECT, () => (sim.runningOn("201").length > 0 ? undefined : REFUSED));
    expect((await failure(sim)).message).toContain("cannot reach Tailscale's control server");
    expectUntouched(sim);
  });
});
