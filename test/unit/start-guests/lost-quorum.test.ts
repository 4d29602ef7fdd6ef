import { expect, test } from "bun:test";
import { setStartMode } from "../../sim/isolated-boot.ts";
import { setOption } from "../../sim/programs/guests.ts";
import { maskUnit } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const running = (sim: Simulator) => [...sim.node("pve1").running.keys()].sort();

/** Boots pve1 with quorum, as far as the delay after guest 100. */
function duringBoot(body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({}, async (sim) => {
    await sim.addGuest("100", { config: "startup: order=1,up=20\n" });
    await sim.addGuest("101");
    await sim.addGuest("102", { config: "tags: tailmox-wait-for-quorum\n" });
    await setStartMode(sim, "all");
    await sim.crash("pve1");
    await sim.boot("pve1");
    expect(running(sim)).toEqual(["100"]);
    await body(sim);
  });
}

async function loseQuorum(sim: Simulator, meanwhile: () => unknown = () => undefined): Promise<void> {
  await sim.partition("pve1");
  await sim.wait(25_000);
  expect([sim.logged(/gives up/).length, running(sim)]).toEqual([1, ["100"]]);
  meanwhile();
  await sim.partition();
  await sim.wait(60_000);
}

test.each<[string, (sim: Simulator) => unknown, string[]]>([
  ["the covered guests start", () => undefined, ["100", "101"]],
  [
    "a guest that the owner has shut down stays off",
    (sim) => sim.node("pve1").running.delete("100"),
    ["101"],
  ],
  ["a guest that runs elsewhere stays off", (sim) => sim.node("pve2").running.set("101", []), ["100"]],
  ["a new mask holds", (sim) => maskUnit(sim.node("pve1"), "pve-guests.service"), ["100"]],
])("after a short loss of quorum, %s", (_, meanwhile, expected) =>
  duringBoot(async (sim) => {
    await loseQuorum(sim, () => meanwhile(sim));
    expect(running(sim)).toEqual(expected);
  }),
);

test("a guest stays off that the owner has excluded since the boot", () =>
  duringBoot(async (sim) => {
    setOption(sim.node("pve1"), "101", "onboot", "0");
    await loseQuorum(sim);
    expect(running(sim)).toEqual(["100"]);
  }));

test("without a loss of quorum, a start that has failed in Proxmox is not repeated", () =>
  duringBoot(async (sim) => {
    setOption(sim.node("pve1"), "101", "hookscript", "local:snippets/missing");
    await sim.wait(90_000);
    expect([running(sim), sim.logged(/NoQuorum qm/)]).toEqual([["100", "102"], []]);
  }));

test("nothing starts until /etc/pve is proven to be current", () =>
  duringBoot(async (sim) => {
    sim.interceptors.push((line) => (/^pve1: .*touch -c/.test(line) ? { exitCode: 1 } : undefined));
    await loseQuorum(sim);
    expect(running(sim)).toEqual(["100"]);
    sim.interceptors.pop();
    await sim.wait(30_000);
    expect(running(sim)).toEqual(["100", "101"]);
  }));
