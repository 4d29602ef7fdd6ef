import { PERIODS } from "../../../src/quorum/splits/periods.ts";
import { Exit, type Program, type SimNode } from "../world.ts";
import { isManaged, migrations, setOption, startGuest } from "./guests.ts";
import { ignoreExit, isLocked } from "./replication.ts";
import { isHeldBack, isMasked, show, unitsWith } from "./systemd.ts";

/* pve-guests.service waits for quorum, and then starts the guests that have "Start at boot" and are not managed by HA. */

const UNIT = "pve-guests.service";

interface Start {
  readonly id: string;
  readonly order: number;
  readonly upMs: number;
}

export const bootState = () => ({
  mustStartGuests: false,
  /** It has lost quorum between two guests, and does not try again. */
  hasGivenUp: false,
  /** The stopped guests that `qm migrate` was moving when their turn came. */
  migrating: new Set<string>(),
  left: undefined as Start[] | undefined,
  nextMs: 0,
});

export function boot(node: SimNode): void {
  node.remember(bootState).mustStartGuests = true;
}

/** Also removes the locks of interrupted backups. */
function listStarts(node: SimNode): Start[] {
  const own = [...node.db.guests].filter(([, guest]) => guest.node === node.name);
  const starts = own.flatMap(([id, { path }]) => {
    const text = node.read(path) ?? "";
    if (/^lock: backup/m.test(text)) setOption(node, id, "lock", null);
    if (isManaged(node, id) || !/^onboot: 1/m.test(text.split("\n[")[0] ?? "")) return [];
    const order = Number(/^startup: .*order=(\d+)/m.exec(text)?.[1] ?? Number.MAX_SAFE_INTEGER);
    return { id, order, upMs: 1_000 * Number(/^startup: .*up=(\d+)/m.exec(text)?.[1] ?? 0) };
  });
  return starts.sort((a, b) => a.order - b.order);
}

function isPrevented(node: SimNode): boolean {
  return (
    isMasked(node, UNIT) ||
    unitsWith(node, `RequiredBy=${UNIT}`).some((name) => node.units.get(name)?.hasFailed)
  );
}

function showUnit(node: SimNode): string {
  const { mustStartGuests, hasGivenUp } = node.remember(bootState);
  const state = isPrevented(node)
    ? "inactive"
    : mustStartGuests
      ? "activating"
      : hasGivenUp
        ? "failed"
        : "active";
  return `${show(node, UNIT, ["Id", "LoadState", "After"])}ActiveState=${state}\nJob=${state === "activating" ? 1 : ""}\n`;
}

/** What the two scripts of corosync's drop-in do on the node of a primary site. test/unit runs the scripts themselves. */
function awaitsPeer(node: SimNode): boolean {
  const { db, world } = node;
  if (db.nodeNames.length !== 2 || db.votesOf([node.name]) !== 2) return false;
  if (!node.files.has("/etc/systemd/system/corosync.service.d/tailmox-await-peer")) return false;
  const peer = world.node(db.nodeNames.find((name) => name !== node.name) ?? "");
  if (world.clock.trueNow() - node.bootedMs >= (node.reaches(peer) ? 90_000 : 70_000)) return false;
  const periods = peer.list(PERIODS).flatMap((name) => /^(.+)\.last$/.exec(name)?.[1] ?? []);
  return (
    !node.ring.includes(peer) || periods.some((id) => !db.files.has(`/etc/pve/priv/tailmox-period-${id}`))
  );
}

export function tick(node: SimNode): void {
  const state = node.remember(bootState);
  if (!state.mustStartGuests) return;
  if (!state.left && isPrevented(node)) {
    state.mustStartGuests = false;
    return;
  }
  if (!state.left && (!node.canWrite || isHeldBack(node, UNIT) || awaitsPeer(node))) return;
  const { clock, log } = node.world;
  state.left ??= listStarts(node);
  while (clock.monotonic() >= state.nextMs && node.isSettled) {
    const next = state.left.shift();
    if (!next || !node.canWrite) {
      if (next) log.push(`${node.name}: (pve-guests gives up)`);
      Object.assign(state, { mustStartGuests: false, hasGivenUp: next !== undefined, left: undefined });
      return;
    }
    if (node.running.has(next.id)) continue;
    log.push(`${node.name}: (guest ${next.id} starts at boot)`);
    try {
      startGuest(node, next.id);
      state.nextMs = clock.monotonic() + next.upMs;
    } catch (error) {
      ignoreExit(error);
      if (isLocked(node, next.id) && node.remember(migrations).has(next.id)) state.migrating.add(next.id);
    }
  }
}

export const overrides: Record<string, Program> = {
  systemctl({ node, args }) {
    if (args[0] === "show" && args.at(-1) === UNIT) return showUnit(node);
    if (args[0] !== "is-system-running") return undefined;
    if (node.remember(bootState).mustStartGuests) throw new Exit("", 1, "starting\n");
    return "running\n";
  },
};
