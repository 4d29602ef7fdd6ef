/* Each case has one reason alone against a change, so that no other guard can stand in for a missing one. */

import { expect, test } from "bun:test";
import { repairCards } from "../../../src/guest-network/rewire.ts";
import { HA_MEMORY } from "../../../src/pve/ha/memory.ts";
import { PERIODS } from "../../../src/quorum/splits/periods.ts";
import { settleAtBoot } from "../../../src/services/network-boot.ts";
import { type Card, NETWORK_FILE } from "../../../src/state/records/network.ts";
import { NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { moveConfig, recordTask, startGuest } from "../../sim/programs/guests.ts";
import { HA_RESOURCES } from "../../sim/programs/ha.ts";
import { startUnit, stopUnit } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { errorOf } from "../failover/on-simulator.ts";
import { editConfig } from "../migrate/simulated.ts";
import { ADDRESS, configOf, editTable, SITES } from "./moving.ts";

type Change = (sim: Simulator) => unknown;
const nothing = () => undefined;

/** `hasActed` makes each change in turn, and may return true only for the cases that do not begin with "unless". */
function cases(
  title: string,
  changes: Record<string, Change>,
  hasActed: (sim: Simulator, change: Change) => Promise<boolean>,
): void {
  test.each(Object.entries(changes))(`${title} %s`, (when, change) =>
    simulate({ ...SITES, isProtected: false }, async (sim) => {
      await sim.addGuest("100", { address: ADDRESS, disks: ["shared"], running: false });
      await sim.enableNetwork();
      await sim.wait(2_000);
      expect(await hasActed(sim, change)).toBe(!when.startsWith("unless"));
    }),
  );
}

const editCard = (sim: Simulator, more: Partial<Card>) =>
  editTable(sim, (table) => ({ ...table, cards: table.cards.map((card) => ({ ...card, ...more })) }));
const originalOf = (sim: Simulator) => /^net0: (.*)/m.exec(configOf(sim))?.[1] ?? "";
const isIsolated = (sim: Simulator) => configOf(sim).includes("bridge=tmx1");
const lock =
  (name: string): Change =>
  (sim) =>
    editConfig(sim, (text) => `lock: ${name}\n${text}`);
const loseChanges: Change = (sim) => sim.node("pve3").write(`${PERIODS}/pve3_1_a.last`, "");

function moveUnseen(sim: Simulator): void {
  for (const node of sim.nodes) stopUnit(node, NETWORK_UNIT);
  moveConfig(sim.node("pve1"), "100", "pve2");
}

function haState(state: string): Change {
  return (sim) => {
    sim.node("pve2").write(HA_RESOURCES, "vm: 100\n\tstate stopped\n");
    sim
      .node("pve2")
      .write(HA_MEMORY, JSON.stringify({ service_status: { "vm:100": { node: "pve2", state } } }));
  };
}

cases(
  "a guest that arrives is rewired",
  {
    "as a rule": nothing,
    "unless it is locked": lock("backup"),
    "unless changes have yet to be put back": loseChanges,
    "unless its address is unknown": (sim) => editCard(sim, { address: undefined, addressFrom: undefined }),
    "unless tailmox is moving it": (sim) =>
      editCard(sim, { offsite: { original: originalOf(sim), movingMs: 1 } }),
  },
  async (sim, change) => {
    change(sim);
    moveConfig(sim.node("pve1"), "100", "pve2");
    await sim.wait(65_000);
    return isIsolated(sim);
  },
);

cases(
  "a guest that has come home is rewired",
  {
    "as a rule": nothing,
    "unless changes have yet to be put back": loseChanges,
    "unless its node has left the table": (sim) =>
      editTable(sim, ({ nodes: { pve1: _, ...nodes }, ...table }) => ({ ...table, nodes })),
    "unless its own node has no service": (sim) => stopUnit(sim.node("pve1"), NETWORK_UNIT),
  },
  async (sim, change) => {
    editCard(sim, { offsite: { original: originalOf(sim) } });
    editConfig(sim, (text) => text.replace("vmbr0", "tmx1"));
    change(sim);
    await sim.wait(5_000);
    return !isIsolated(sim);
  },
);

const restored: Change = (sim) => recordTask(sim.node("pve2"), "qmrestore", "100", sim.seconds);

cases(
  "an offsite guest that the service finds on the local bridge is rewired",
  {
    "after a restore": restored,
    "unless the owner has put it there": nothing,
    async "unless its restore was long ago"(sim) {
      restored(sim);
      await sim.wait(310_000);
    },
  },
  async (sim, change) => {
    moveUnseen(sim);
    editCard(sim, { offsite: { original: originalOf(sim) } });
    await change(sim);
    startUnit(sim.node("pve2"), NETWORK_UNIT);
    await sim.wait(65_000);
    return isIsolated(sim);
  },
);

cases(
  "a repair rewires a guest",
  {
    "as a rule": nothing,
    "unless Proxmox rolls it back": lock("rollback"),
    "unless HA migrates it": haState("migrate"),
    "unless HA relocates it": haState("relocate"),
    "unless the owner has chosen its bridge"(sim) {
      editCard(sim, { mappedOn: ["pve2"] });
      startGuest(sim.node("pve2"), "100");
    },
    "unless the bridge is missing": (sim) =>
      editTable(sim, ({ lans, cards, ...table }) => ({
        ...table,
        lans: lans.map((lan) => (lan.id === 1 ? { ...lan, id: 9 } : lan)),
        cards: cards.map((card) => ({ ...card, lan: 9 })),
      })),
  },
  async (sim, change) => {
    moveUnseen(sim);
    change(sim);
    await errorOf(sim.run("pve2", (cluster) => repairCards(cluster, "100")));
    return !configOf(sim).includes("vmbr0") || sim.logged(/tap100i0 master/).length > 0;
  },
);

cases(
  "a boot rewires a guest",
  {
    "as a rule": nothing,
    async "once there is quorum"(sim) {
      await sim.partition("pve2");
      sim.clock.after(120_000, () => void sim.partition());
    },
    "unless it runs already": (sim) => startGuest(sim.node("pve2"), "100"),
    "unless tailmox has not moved it": (sim) => editCard(sim, { offsite: undefined }),
    "unless the current table says otherwise": (sim) =>
      sim.clock.after(1_000, () => editCard(sim, { offsite: undefined })),
  },
  async (sim, change) => {
    moveUnseen(sim);
    editCard(sim, { offsite: { original: originalOf(sim), movingMs: 1 } });
    await change(sim);
    await sim.run("pve2", settleAtBoot);
    return isIsolated(sim);
  },
);

cases(
  "a service that is dismissed uninstalls itself",
  {
    "as a rule": nothing,
    "unless that lasts only a moment": (sim) => editTable(sim, ({ disabled: _, ...table }) => table),
    "unless it has no quorum": (sim) => sim.node("pve2").stopService("corosync"),
    "unless only its copy of the table says so": (sim) => sim.node("pve2").write(NETWORK_FILE, "{"),
  },
  async (sim, change) => {
    // A service that fails halfway is restarted, so its unit would still be active.
    const process = sim.node("pve2").units.get(NETWORK_UNIT)?.process;
    editTable(sim, (table) => ({ ...table, disabled: true }));
    await sim.wait(1_000);
    change(sim);
    await sim.wait(20_000);
    return !process?.isAlive;
  },
);
