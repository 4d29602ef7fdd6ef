import { expect, test } from "bun:test";
import { leftOutOn } from "../../../src/cluster/guests/left-out.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { readAdjustments } from "../../../src/state/records/adjustments.ts";
import { configOn } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { rehearse } from "./backed-up.ts";
import { errorOf, failing, failover, killBefore } from "./on-simulator.ts";

const HOOK = "lxc.hook.pre-start: /root/up.sh\n";
const TUN = "dev0: /dev/net/tun\n";

const textOn = (sim: Simulator) => configOn(sim.node("pve2"), "100").text;
const said = (sim: Simulator) => sim.output.join(" ").replace(/\s+/g, " ");

/** Adds container 100, and has pve1 fail after a test of its failover has passed. */
async function failAfterTest(sim: Simulator, config: string, script = "exit 1"): Promise<void> {
  for (const node of sim.nodes)
    for (const path of [
      "/root/up.sh",
      "/var/lib/vz/snippets/hook",
      "/usr/share/lxc/hooks/nvidia",
      "/dev/net/tun",
    ])
      node.write(path, node.name === "pve1" ? "exit 0" : script);
  await sim.addGuest("100", { kind: "ct", replicas: ["pve2"], config, running: false });
  expect((await sim.run("pve2", rehearse({ guests: ["100"] })))?.guests).toMatchObject([{ ok: true }]);
  await sim.crash("pve1");
}

const start = (sim: Simulator, acceptRisks: "missing-data"[] = []) =>
  sim.run("pve2", failover({ guests: ["100"], acceptRisks }));

/** The keys that a failback would restore. */
function leftOut(sim: Simulator) {
  return sim.run("pve2", async (cluster) => {
    const guest = await readSetup(await cluster.config(), "100");
    return leftOutOn(await readAdjustments(cluster.here), guest, "pve1")?.changes.map(({ key }) => key);
  });
}

test("the hooks for an NVIDIA card are left out like the card itself", () =>
  simulate({}, async (sim) => {
    const load = "lxc.hook.pre-start: sh -c 'test -e /dev/nvidia-uvm || /usr/bin/nvidia-modprobe -u -c 0'\n";
    await failAfterTest(sim, `${load}lxc.hook.mount: /usr/share/lxc/hooks/nvidia\n`);
    expect(said(sim)).toContain("without its NVIDIA card");
    await start(sim);
    expect([sim.runningOn("100"), sim.logged(/pct start 100/).length]).toEqual([["pve2"], 1]);
    expect(await leftOut(sim)).toEqual(["lxc.hook.pre-start", "lxc.hook.mount"]);
  }));

test("a container whose hook fails starts without it, as in its test, and keeps its devices", () =>
  simulate({}, async (sim) => {
    await failAfterTest(sim, TUN + HOOK);
    expect(said(sim)).toContain("its lxc.hook.pre-start may prevent the start on pve2");
    await start(sim);
    expect([sim.runningOn("100"), await leftOut(sim)]).toEqual([["pve2"], ["lxc.hook.pre-start"]]);
    expect(said(sim)).toContain("runs without lxc.hook.pre-start until the failback");
    expect(textOn(sim)).toContain(TUN);
  }));

test("a hook that works is kept", () =>
  simulate({}, async (sim) => {
    await failAfterTest(sim, HOOK, "exit 0");
    await start(sim);
    expect([sim.runningOn("100"), await leftOut(sim)]).toEqual([["pve2"], []]);
  }));

test("a start that fails for another reason costs the guest no setting", () =>
  simulate({}, async (sim) => {
    await failAfterTest(sim, TUN + HOOK, "exit 0");
    const repair = failing(sim, /pct start 100/);
    expect(await errorOf(start(sim))).toMatchObject({ code: "E_GUEST_FAILED" });
    repair();
    await start(sim);
    expect([sim.runningOn("100"), await leftOut(sim)]).toEqual([["pve2"], []]);
    for (const line of [TUN, HOOK]) expect(textOn(sim)).toContain(line);
  }));

test("a hookscript's refusal holds until the owner follows the advice", () =>
  simulate({}, async (sim) => {
    await failAfterTest(sim, "hookscript: local:snippets/hook\n");
    expect(said(sim)).toContain("a failover then needs --accept-risk missing-data");
    expect(await errorOf(start(sim))).toMatchObject({
      likely: expect.stringContaining("without its hookscript, add --accept-risk missing-data"),
    });
    expect(sim.runningOn("100")).toEqual([]);
    await start(sim, ["missing-data"]);
    expect([sim.runningOn("100"), await leftOut(sim)]).toEqual([["pve2"], ["hookscript"]]);
  }));

test("the service starts a guest without its hookscript if the killed command had accepted that risk", () =>
  simulate({}, async (sim) => {
    await failAfterTest(sim, "hookscript: local:snippets/hook\n");
    await killBefore(sim, /pct start 100/, { guests: ["100"], acceptRisks: ["missing-data"] });
    await sim.wait(60_000);
    expect([sim.runningOn("100"), await leftOut(sim)]).toEqual([["pve2"], ["hookscript"]]);
  }));
