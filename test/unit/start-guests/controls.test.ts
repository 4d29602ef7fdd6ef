import { expect, test } from "bun:test";
import { listGuests } from "../../../src/start-guests/list.ts";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { setOption } from "../../sim/programs/guests.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { EARLY_UNITS, maskUnit } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const UNITS = "/etc/systemd/system";
const BEFORE = "Before=pve-guests.service";
const running = (sim: Simulator) => [...sim.node("pve1").running.keys()].sort();

/** Guest 100 is the router. */
function withGuests(body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({ sites: [["pve1"], ["pve2"], ["pve3"]] }, async (sim) => {
    await addRouter(sim, "100");
    await sim.addGuest("101");
    await setStartMode(sim, "all");
    await body(sim);
  });
}

function addUnit(sim: Simulator, name: string, command: string, ...lines: string[]): void {
  const node = sim.node("pve1");
  node.write(`${UNITS}/${name}`, ["[Unit]", ...lines, "Type=oneshot", `ExecStart=${command}\n`].join("\n"));
  node.write(`${UNITS}/multi-user.target.wants/${name}`, "");
  node.sync();
}

test.each([
  ["takes 30 s", "sleep 30", [BEFORE], 30, 75],
  ["asks for a passphrase, or needs the router", "sleep 600", [BEFORE], 90, 600],
  ["may be waiting for quorum", "sleep 9000", [BEFORE, "After=pve-cluster.service"], 90, 300],
  ["follows tailmox's start", "sleep 9000", [BEFORE, "After=tailmox-start-guests.service"], 0, 45],
  ["is not ordered before the guests", "sleep 9000", [], 0, 45],
])("when the router and another guest start, if a unit %s", (_, command, lines, routerS, otherS) =>
  withGuests(async (sim) => {
    addUnit(sim, "unlock\\x2ddisk.service", command, ...lines);
    await bootIsolated(sim, "pve1", 1_000 * routerS);
    expect(running(sim)).toEqual([]);
    await sim.wait(15_000);
    expect(running(sim)).toEqual(["100"]);
    await sim.wait(1_000 * (otherS - routerS - 15));
    expect(running(sim)).toEqual(["100"]);
    await sim.wait(20_000);
    expect(running(sim)).toEqual(["100", "101"]);
  }),
);

test("the router does not wait for a unit that follows corosync, and no guest waits for corosync itself", () =>
  withGuests(async (sim) => {
    addUnit(sim, "card.service", "sleep 80", BEFORE, "After=corosync.service");
    const stdout = "Id=corosync.service\nJob=7\n";
    sim.interceptors.push((line) => (/show .* -- .*corosync.service/.test(line) ? { stdout } : undefined));
    await bootIsolated(sim, "pve1", 75_000);
    expect(running(sim)).toEqual(["100"]);
    await sim.wait(20_000);
    expect(running(sim)).toEqual(["100", "101"]);
  }));

test.each([UNITS, EARLY_UNITS])("a mask of pve-guests in %s keeps even the router off", (directory) =>
  withGuests(async (sim) => {
    await bootIsolated(sim, "pve1", 0);
    maskUnit(sim.node("pve1"), "pve-guests.service", directory);
    await sim.wait(120_000);
    expect(running(sim)).toEqual([]);
    expect((await sim.run("pve1", listGuests)).guests[0]?.reason).toBe("pve-guests.service is masked");
  }),
);

test("no guest starts if a unit that pve-guests requires has failed", () =>
  withGuests(async (sim) => {
    addUnit(sim, "unlock.service", "cat /missing-key", BEFORE, "RequiredBy=pve-guests.service");
    await bootIsolated(sim, "pve1", 120_000);
    expect(running(sim)).toEqual([]);
  }));

test.each([
  ["qm start 100", 20],
  ["qm start 100", 1_000],
  ["no-quorum.pl", 400],
  ["systemctl show", 20],
])("the site comes back after %s has failed for %d s", (command, seconds) =>
  withGuests(async (sim) => {
    sim.interceptors.push((line) => (line.includes(command) ? { exitCode: 1, stderr: "busy" } : undefined));
    await bootIsolated(sim, "pve1", 1_000 * seconds);
    expect(running(sim)).toEqual(seconds === 1_000 ? ["101"] : []);
    sim.interceptors.pop();
    await sim.partition();
    await sim.wait(1_000 * Math.min(seconds, 300) + 30_000);
    expect([running(sim), sim.node("pve1").isQuorate]).toEqual([["100", "101"], true]);
  }),
);

test("neither a router that the owner has shut down nor an ordinary guest is tried again", () =>
  withGuests(async (sim) => {
    sim.interceptors.push((line) => (/qm start/.test(line) ? { exitCode: 1, stderr: "busy" } : undefined));
    await bootIsolated(sim, "pve1", 360_000);
    sim.interceptors.pop();
    sim.node("pve1").running.set("100", []);
    await sim.wait(5_000);
    sim.node("pve1").running.delete("100");
    await sim.wait(400_000);
    expect(running(sim)).toEqual([]);
  }));

test("with quorum, it gives up on a guest that keeps failing", () =>
  withGuests(async (sim) => {
    setOption(sim.node("pve1"), "101", "startup", "order=1");
    setOption(sim.node("pve1"), "101", "hookscript", "local:snippets/missing");
    sim.node("pve1").sync();
    await bootIsolated(sim, "pve1", 15_000);
    await sim.partition();
    await sim.wait(600_000);
    expect(sim.logged(/NoQuorum qm start 101/)).toHaveLength(5);
  }));
