import { prepareHosts, skipForecast } from "../../unit/membership/up/simulated.ts";
import { addCard } from "../cards.ts";
import { addBackupStorage, addThinGuest, backUp } from "../programs/backups.ts";
import { slowStorages } from "../programs/guest-tasks.ts";
import { certifyQdevice } from "../programs/qdevice.ts";
import type { Layout, Simulator } from "../simulator.ts";
import { allocate, localStorageOf } from "../storages.ts";
import type { SimNode } from "../world.ts";
import { BootInvariants } from "./boot-invariants.ts";
import { prepareBoots } from "./boots.ts";
import { EVERYDAY, eventsOf, type History } from "./history.ts";
import { Identities, marksOf } from "./identities.ts";
import { Invariants } from "./invariants.ts";
import { NetworkInvariants } from "./network-invariants.ts";
import { BackupInvariants, prepareBackups } from "./nights.ts";
import { preparePoints } from "./points.ts";
import { prepareSettings } from "./settings.ts";
import { bytesOfGuest, SpaceInvariants, sizePools } from "./space.ts";
import { StepInvariants } from "./step-invariants.ts";
import { ThinInvariants } from "./thin-invariants.ts";

const DEFAULT_RETENTION = "keep-daily=7,keep-weekly=4";

/** The cluster on which a history is played. */
export interface Setup {
  readonly sim: Simulator;
  readonly history: History;
  /** It grows when the owner creates a guest. */
  readonly ids: string[];
  readonly step: StepInvariants | undefined;
  readonly invariants: Invariants;
  readonly thin: ThinInvariants | undefined;
  readonly space: SpaceInvariants | undefined;
  readonly backups: BackupInvariants | undefined;
  readonly identities: Identities | undefined;
  readonly boots: BootInvariants | undefined;
  readonly network: NetworkInvariants | undefined;
  /** `remove` is permanent, so these nodes never boot again. */
  readonly removed: Set<SimNode>;
}

export function layoutOf(history: History): Layout {
  const { nodes, qdevice, network, homeNodes = 1 } = history;
  const standalone = Number(eventsOf(history).some(({ kind }) => kind === "up"));
  const names = Array.from({ length: nodes + standalone }, (_, index) => `pve${index + 1}`);
  const home = names.splice(0, Math.min(homeNodes, nodes - 1));
  return {
    nodes,
    standalone,
    primary: history.primary,
    storage: history.storage ?? "zfs",
    qdevice: qdevice !== undefined && nodes % 2 === 0,
    sites: [home, ...names.map((name) => [name])],
    equalSubnets: network === "equal subnets",
  };
}

/** Starts the guests on pve1. */
export async function setUp(sim: Simulator, history: History): Promise<Setup> {
  const { guests, clockErrorsS = [] } = history;
  for (const [index, node] of sim.nodes.entries()) node.clockErrorMs = 1_000 * (clockErrorsS[index] ?? 0);
  if (sim.nodes.length > history.nodes) {
    skipForecast(sim);
    prepareHosts(sim);
  }
  if (sim.node("pve1").votes.device) certifyQdevice(sim);
  const hasTasks = eventsOf(history).some(({ kind }) => EVERYDAY.some((one) => one === kind));
  if (hasTasks) slowStorages.add(sim);
  if (hasTasks || guests.some(({ kind }) => kind === "backup only")) addBackupStorage(sim);
  const ids = guests.map((_, index) => String(100 + index));
  if (history.churn) sizePools(sim);
  for (const [index, guest] of guests.entries())
    await addGuest(sim, String(100 + index), guest, bytesOfGuest(history, index), history.backups);
  const network = history.network && (await enableNetwork(sim, ids));
  if (hasTasks) for (const id of ids) backUp(sim, id);
  const step = history.settings && new StepInvariants(sim);
  if (history.settings) await prepareSettings(sim, history.settings);
  if (history.startMode) await prepareBoots(sim, history);
  if (history.points) await preparePoints(sim, history.churn && DEFAULT_RETENTION);
  const identities = history.backups ? new Identities(sim, ids) : undefined;
  const invariants: Invariants = new Invariants(sim, ids, () => {
    identities?.follow();
    for (const id of ids) if (identities?.runsWithOther(id)) invariants.instances.undecided.add(id);
  });
  if (step) invariants.splits.onLoss.push(({ kept }) => step.followMerge(kept));
  const boots = history.startMode && new BootInvariants(sim, ids, invariants);
  const thin = history.storage && new ThinInvariants(sim, () => invariants.write());
  const space = history.churn && new SpaceInvariants(sim);
  const backups = history.backups ? new BackupInvariants(sim, ids) : undefined;
  if (backups) await prepareBackups(sim);
  return {
    sim,
    history,
    ids,
    step,
    thin,
    space,
    backups,
    identities,
    network,
    invariants,
    boots,
    removed: new Set(),
  };
}

async function enableNetwork(sim: Simulator, ids: readonly string[]): Promise<NetworkInvariants> {
  for (const id of ids) addCard(sim.node("pve1"), id, `192.168.1.${id}`);
  const invariants = new NetworkInvariants(sim, ids);
  await sim.enableNetwork();
  return invariants;
}

async function addGuest(
  sim: Simulator,
  id: string,
  { kind, replicas }: History["guests"][number],
  bytes?: number,
  hasMarks = false,
) {
  if (kind === "backup only") {
    await addThinGuest(sim, id);
    return backUp(sim, id);
  }
  // The first replica is at another site.
  const others = sim
    .node("pve1")
    .ring.slice(1)
    .map(({ name }) => name)
    .reverse();
  const isPartial = kind === "unreplicated disk";
  const local = localStorageOf(sim.node("pve1"));
  if (isPartial) allocate(sim.node("pve1"), `${local}:vm-${id}-disk-1`, { data: ["empty"], snapshots: [] });
  await sim.addGuest(id, {
    kind: kind === "ct" ? "ct" : "vm",
    disks: kind === "shared" ? ["shared"] : kind === "two disks" ? [local, local] : [local],
    ha: kind === "ha",
    replicas: kind === "shared" ? [] : others.slice(0, kind === "ha" ? Math.max(1, replicas) : replicas),
    schedule: "*/5",
    bytes,
    config:
      (isPartial ? `scsi1: ${local}:vm-${id}-disk-1,replicate=0,size=1G\n` : "") +
      (hasMarks ? marksOf(kind === "ct" ? "ct" : "vm", id, 0) : ""),
  });
}
