import { basename } from "node:path";
import { parseState } from "../../src/host/state-file.ts";
import type { Ui } from "../../src/host/ui.ts";
import { ADJUSTMENTS_STATE } from "../../src/pve/state/adjustments.ts";
import { FAILOVERS_FILE, failoversIn } from "../../src/pve/state/failovers.ts";
import type { Database } from "./database.ts";
import { THIN_POOL } from "./programs/guests.ts";
import type { Simulator } from "./simulator.ts";
import type { Volume } from "./world.ts";

/**
 * What must hold in every history:
 *
 * 1. Each acknowledged write is on the guest's current disk, in saved unreplicated data, on a disk that tailmox lists
 *    as left behind, or on a node that is off, unless an accepted plan named its loss.
 * 2. No guest runs twice, unless an accepted plan named that risk.
 * 3. No command costs the quorum.
 */
export class Invariants {
  /** The guest of each acknowledged write. */
  private readonly writes = new Map<string, string>();
  private readonly mayRunTwice = new Set<string>();
  private violation: string | undefined;

  constructor(
    private readonly sim: Simulator,
    private readonly guests: readonly string[],
  ) {
    sim.clock.every(2_000, () => {
      const twice = guests.find((id) => !this.mayRunTwice.has(id) && sim.runningOn(id).length > 1);
      if (twice && !this.isUpToProxmox())
        this.violation ??= `guest ${twice} runs on ${sim.runningOn(twice).join(" and ")}`;
      if (sim.isTickOf(30_000)) this.write();
    });
  }

  /** After a recovery by HA or by hand, the QDevice can give quorum to a node that missed it. tailmox has no part in that. */
  private isUpToProxmox(): boolean {
    const { nodes, log } = this.sim;
    return (
      nodes.some(({ votes }) => votes.device) && log.some((line) => /HA recovers|^-- move by hand/.test(line))
    );
  }

  write(): void {
    for (const id of this.guests) for (const write of this.sim.write(id)) this.writes.set(write, id);
  }

  /** Notes what the operator accepts with each plan. */
  watchPlans<T extends Ui>(ui: T, guest: string): T {
    const plan: Ui["progress"]["plan"] = (title, steps, losses) => {
      const text = [title, ...steps.map((step) => step.title), ...losses].join("\n");
      const onZfs = this.guests.filter((id) => !this.sim.shared.has(`shared:vm-${id}-disk-0`));
      const isForced = text.includes("lower the expected votes");
      const failed = this.sim.nodes.find(({ name }) =>
        text.includes(`If ${name} is unreachable but still running`),
      );
      // Quorum is forced only with --accept-risk node-is-off. A warning in the plan is not enough for a shared disk.
      const isConfirmed =
        (isForced || text.includes("start there a second time")) && this.sim.nodes.some(({ isOn }) => !isOn);

      for (const id of isConfirmed ? this.guests : failed?.isOn ? onZfs : []) this.mayRunTwice.add(id);
      if (!text.includes("This permanently destroys unreplicated data")) return;
      for (const [name, volume] of this.sim.nodes.flatMap((node) => [...node.volumes])) {
        if (!name.includes(`/kept-${guest}-`) || !text.includes(name)) continue;
        for (const write of contentOf(volume).slice(volume.origin?.data.length)) this.writes.delete(write);
      }
    };
    return { ...ui, progress: { ...ui.progress, plan } };
  }

  /** Waits for a command during which nothing else fails. */
  async keepingQuorum(command: Promise<void>): Promise<void> {
    const { sim } = this;
    const on = sim.nodes.filter(({ isOn }) => isOn);
    const isStable = on.every(({ isSettled }) => isSettled) && on.some(({ canWrite }) => canWrite);
    const stop = sim.clock.every(2_000, () => {
      if (isStable && !sim.nodes.some(({ isQuorate }) => isQuorate))
        this.violation ??= "a command has cost the quorum";
    });
    await command.finally(stop);
  }

  /** Throws if something has been violated, or if a write exists nowhere. */
  check(): void {
    const volumes = [
      ...this.sim.shared.values(),
      ...this.sim.nodes.flatMap((node) => [...node.volumes.values()]),
    ];
    const existing = new Set(volumes.flatMap(contentOf));
    const lost = [...this.writes.keys()].find((write) => !existing.has(write));
    if (this.violation ?? lost) throw new Error(this.violation ?? `${lost} has been destroyed`);
  }

  /** The writes that are in none of the places where a user would find them. */
  unsaved(): string[] {
    const { nodes, shared } = this.sim;
    const db = nodes.find(({ isQuorate }) => isQuorate)?.db;
    const safe = nodes.flatMap((node) =>
      [...node.volumes].flatMap(([name, volume]) => {
        if (!db || !node.isOn || !db.nodeNames.includes(node.name) || name.includes("/kept-"))
          return contentOf(volume);
        const volid = `${name.startsWith(THIN_POOL) ? "local-lvm" : "local-zfs"}:${basename(name)}`;
        const isCurrent = [...db.guests.values()].some(
          (guest) => guest.node === node.name && db.files.get(guest.path)?.includes(volid),
        );
        // HA may move a guest to a node without a replica. It cannot start there, and its disk stays behind, either
        // as the only one or under a hold.
        const isOnlyDisk = nodes.every(
          (other) => other === node || !other.volumes.get(name)?.snapshots.length,
        );
        const id = /-(\d+)-disk/.exec(name)?.[1] ?? "";
        const owner = nodes.find((one) => one.name === db.guests.get(id)?.node);
        const isHeld = !owner?.volumes.has(name) && volume.snapshots.some(({ holds }) => holds.size > 0);
        const isLeftBehind = (isOnlyDisk || isHeld) && this.sim.runningOn(id).length === 0;
        return isCurrent || isLeftBehind || isRecorded(db, node.name, volid) ? volume.data : [];
      }),
    );
    const found = new Set([...safe, ...[...shared.values()].flatMap(({ data }) => data)]);
    return [...this.writes.keys()].filter((write) => !found.has(write));
  }

  assertSaved(): void {
    const [write] = this.unsaved();
    if (write)
      throw new Error(
        `${write} is neither in the guest nor saved; it is in: ${this.sim.whereIs(write).join(", ")}`,
      );
  }
}

/** Whether tailmox lists a volume as a disk that a failover left out, or as the old disk of a restored guest. */
function isRecorded({ files }: Database, node: string, volid: string): boolean {
  const { records = [] } = parseState(ADJUSTMENTS_STATE, files.get(ADJUSTMENTS_STATE.path)) ?? {};
  return (
    records.some((one) => one.node === node && one.adjustments.some(({ was }) => was?.includes(volid))) ||
    failoversIn(files.get(FAILOVERS_FILE)).takeovers.some(
      (one) => one.lost === node && one.disks?.includes(volid),
    )
  );
}

function contentOf({ data, snapshots }: Volume): string[] {
  return [...new Set([...snapshots.flatMap((snapshot) => snapshot.data), ...data])];
}
