import { expect, test } from "bun:test";
import { type BootNeeds, neededGuests } from "../../../../src/cluster/guests/boot-needs.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { setupOf } from "../../../../src/pve/guests/guest.ts";
import { NEEDED_STATE, type RecordedNeed } from "../../../../src/state/records/no-quorum.ts";
import { parseSettings } from "../../../../src/state/settings/settings.ts";
import { inspectNodes } from "../../../../src/upgrade/health.ts";
import { setStartMode, storeSettings } from "../../../sim/isolated-boot.ts";
import { setModuleFit } from "../../../sim/programs/no-quorum.ts";
import { addRouter } from "../../../sim/programs/routers.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { monitors } from "../../monitor/monitors.ts";

const [MAC, OTHER, ADDRESS] = ["bc:24:11:00:01:00", "02:00:00:00:00:01", "192.168.1.1"];
const CARD = `onboot: 1\nnet0: virtio=${MAC},bridge=vmbr0\n`;
const PASSED = "onboot: 1\nname: opnsense\nhostpci0: 0000:02:00\n";
const settings = parseSettings(
  '{"settings": {"site.pve1": "home", "site.pve2": "home", "site.pve3": "away"}}',
);
const guest = (text: string, home = "pve1", id = "100") =>
  setupOf({ id, home, tool: "qm", ha: undefined }, text, []);
const answering = (mac: string) => ({ neighbours: new Map([[ADDRESS, mac]]) });
const SILENT = { neighbours: new Map() };

function needs(facts: Partial<BootNeeds>, guests = [guest(CARD)], recorded: RecordedNeed[] = []) {
  const usual = {
    ...{
      node: "pve1",
      gateways: [],
      resolvers: ["192.0.2.53"],
      controlAddresses: [],
      isSelfHosted: false,
      running: [],
    },
    addresses: [{ device: "vmbr0", address: "192.168.1.11", bits: 24 }],
  };
  return neededGuests({ ...usual, ...answering(MAC), ...facts }, { guests, settings, recorded });
}

test.each([
  ["gateway", { gateways: [ADDRESS] }],
  ["DNS server", { resolvers: [ADDRESS] }],
  ["control server", { controlAddresses: [ADDRESS], isSelfHosted: true }],
])("the record of a %s stays until another device has its address", (_, role) => {
  const recorded = needs(role);
  expect(recorded).toHaveLength(1);
  expect(needs({ ...role, ...SILENT }, undefined, recorded)).toEqual(recorded);
  expect(needs({ ...role, ...SILENT }, [guest(CARD, "pve3")], recorded)).toEqual(recorded);
  expect(needs({ ...SILENT, resolvers: [], isSelfHosted: undefined }, undefined, recorded)).toEqual(recorded);
  expect(needs({ ...role, ...answering(OTHER) }, undefined, recorded)).toEqual([]);
});

test("a DNS server stays while a node answers for it, and goes when there is a second one", () => {
  const recorded = needs({ resolvers: [ADDRESS] }).map((need) => ({ ...need, reason: "any wording" }));
  expect(needs({ resolvers: [ADDRESS], ...answering(OTHER) }, [guest(CARD, "pve3")], recorded)).toEqual(
    recorded,
  );
  expect(needs({ resolvers: [ADDRESS, "192.0.2.53"], ...SILENT }, undefined, recorded)).toEqual([]);
});

test("a router with a passed-through card counts at its site, and after a failover has removed the card", () => {
  const facts = { gateways: [ADDRESS], ...answering(OTHER) };
  expect(["pve1", "pve2", "pve3"].map((home) => needs(facts, [guest(PASSED, home)]).length)).toEqual([
    1, 1, 0,
  ]);
  const recorded = needs(facts, [guest(PASSED)]);
  expect(needs(facts, [guest("onboot: 1\nname: opnsense\n", "pve3")], recorded)).toEqual(recorded);
  expect(needs(facts, [guest(PASSED.replace("onboot: 1\n", ""))], recorded)).toEqual([]);
});

test("of two guests with one MAC address, the one that runs is needed", () => {
  const guests = [guest(CARD), guest(CARD, "pve1", "900")];
  expect(needs({ gateways: [ADDRESS], running: ["900"] }, guests)).toMatchObject([{ guest: "900" }]);
});

const LAYOUT = { namedSites: { home: ["pve1", "pve2"], away: ["pve3"] } };

test("each node behind a router records it once, until it is deleted", () =>
  simulate(LAYOUT, async (sim) => {
    const pve1 = sim.node("pve1");
    const users = () => sim.applySettings().then(() => pve1.read(NEEDED_STATE.path)?.match(/pve\d/g)?.join());
    await addRouter(sim, "100");
    expect(await users()).toBe("pve1,pve2");
    sim.log.length = 0;
    await users();
    pve1.running.delete("100");
    await sim.wait(20_000);
    expect([await users(), sim.logged(/needed-guests/)]).toEqual(["pve1,pve2", []]);
    pve1.write("/etc/pve/nodes/pve1/qemu-server/100.conf", undefined);
    expect(await users()).toBeUndefined();
  }));

async function adviceOn(sim: Simulator): Promise<string | undefined> {
  return diagnose(await sim.run("pve3", inspectNodes)).find(({ id }) => id === "router-guest")?.fix;
}

test("the checks accept a router only with the setting, the unit and a fitting module", () =>
  simulate(LAYOUT, async (sim) => {
    await addRouter(sim, "100");
    expect(await adviceOn(sim)).toContain("tailmox config set start-without-quorum all");
    storeSettings(sim.node("pve1"), { "start-without-quorum": "all" });
    expect(await adviceOn(sim)).toContain("tailmox config apply");
    await sim.applySettings();
    expect(await adviceOn(sim)).toBeUndefined();
    setModuleFit(sim.node("pve1"), false);
    await sim.applySettings("pve1");
    expect(await adviceOn(sim)).toContain("update tailmox");
    const alerts = monitors(120);
    alerts.pve1.facts = { applied: (await sim.run("pve3", inspectNodes)).members[0]?.applied };
    expect(await alerts.after(600)).toEqual(["pve1: guests cannot start without quorum on pve1"]);
  }));

test("the checks see that HA and shared storage keep a router waiting", () =>
  simulate(LAYOUT, async (sim) => {
    await addRouter(sim, "100", { ha: true, disks: ["shared"] });
    await setStartMode(sim, "all");
    expect(await adviceOn(sim)).toContain("ha-manager remove vm:100; move scsi0");
  }));
