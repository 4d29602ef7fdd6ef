import { OWNED } from "../../../src/failover/instances.ts";
import { THIN_JOBS_FILE } from "../../../src/pve/files/job-files.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { marksOf } from "../../../src/pve/guests/identity.ts";
import { PERIODS, PERIODS_SCRIPT } from "../../../src/quorum/splits/periods.ts";
import { DECISIONS_STATE } from "../../../src/state/records/decisions.ts";
import { GIVE_WAY_SCRIPT, GUEST_COPIES } from "../../../src/state/records/hold-units.ts";
import { SET_ASIDE_STATE } from "../../../src/state/records/set-aside.ts";
import { isLv } from "../thin-pools.ts";
import { Exit, type Program, type SimNode } from "../world.ts";
import { migrations } from "./guests.ts";
import { hasLostPeriod, keepPeriods } from "./periods.ts";
import { jobsOf } from "./replication.ts";
import { isActive, isMasked, startUnit, stopUnit } from "./systemd.ts";
import { POOL, takeSnapshot } from "./zfs.ts";

/* What src/holds/protect.sh does, step for step. The script itself is tested in test/unit. */

const KNOWN = "/var/lib/tailmox/replicated";
export const HOLD_ERRORS = "/run/tailmox/hold-errors";
const VIEW = "/run/tailmox/guest-view";
const COMPARE = "tailmox-compare.service";

const watchState = () => ({
  hasHeld: false,
  misses: 0,
  steady: 0,
  described: undefined as { side: string; guests: SimNode["db"]["guests"] } | undefined,
  noted: undefined as SimNode["db"]["guests"] | undefined,
  last: undefined as { guests: SimNode["db"]["guests"]; online: readonly SimNode[] } | undefined,
});

function holdVolumes(node: SimNode, guests?: readonly string[]): void {
  const known = node.read(KNOWN) ?? "";
  let errors = "";
  for (const [name, { snapshots }] of node.volumes) {
    const guest = /\/(?:vm|subvol)-(\d+)-[^/]*$/.exec(name)?.[1];
    if (guest === undefined || isLv(node, name) || guests?.includes(guest) === false) continue;
    let isExposed = false;
    for (const { name: snapshot, holds } of snapshots) {
      if (/^(?:tailmox-lost-|recv-)/.test(snapshot) && holds.size > 0) isExposed = false;
      else if (/^__replicate_\d/.test(snapshot) || known.includes(`job ${guest}\n`)) isExposed = true;
    }
    if (!isExposed) continue;
    node.world.log.push(`${node.name}: (protect.sh holds ${name})`);
    try {
      takeSnapshot(node, `${name}@tailmox-lost-${node.world.clock.now()}`).holds.add("tailmox");
    } catch (error) {
      if (!(error instanceof Exit)) throw error;
      errors += `${error.message}\n`;
    }
  }
  if (errors !== "") {
    node.files.set(HOLD_ERRORS, errors);
    node.remember(watchState).hasHeld = false;
  } else if (!guests) node.files.delete(HOLD_ERRORS);
}

/** Takes the holds that this boot still lacks, and returns whether there were any. */
function holdRemaining(node: SimNode): boolean {
  const state = node.remember(watchState);
  if (state.hasHeld || node.read(KNOWN) === undefined) return false;
  state.hasHeld = true;
  holdVolumes(node);
  return state.hasHeld;
}

function startComparison(node: SimNode): void {
  if (!isMasked(node, COMPARE)) startUnit(node, COMPARE);
}

function holdAgain(node: SimNode, guests?: readonly string[]): void {
  stopUnit(node, COMPARE);
  if (node.read(KNOWN) === undefined) return;
  holdVolumes(node, guests);
  startComparison(node);
}

function identityOf(text: string): string {
  const config = parseGuestConfig(text);
  if (/^(?:create|destroyed)/.test(config.settings.get("lock") ?? "")) return "stub";
  return String(marksOf(config).find((marks) => marks.length > 0));
}

function thinJobs({ db }: SimNode): string[] {
  return db.files.get(THIN_JOBS_FILE)?.match(/(?<=^thin: )\S+/gm) ?? [];
}

function keepConfigs(node: SimNode, wasAway: boolean): void {
  const { db, files, world } = node;
  if (!node.isMounted) return;
  const names = node.list(GUEST_COPIES);
  if (node.isStandalone) {
    for (const name of names) files.delete(`${GUEST_COPIES}/${name}`);
    return;
  }
  const former: string[] = [];
  let hasRetired = false;
  const wanted = [...jobsOf(db).map(({ id }) => id), ...thinJobs(node), ...names].map(
    (name) => name.split(/[-.]/)[0] ?? "",
  );
  for (const id of new Set(wanted)) {
    const base = `${GUEST_COPIES}/${id}`;
    const [wasOwn, isOwn] = [files.has(`${base}.own`), db.guests.get(id)?.node === node.name];
    const path = `${base}.${wasOwn ? "own" : "conf"}`;
    const [previous, text] = [files.get(path), db.files.get(db.guests.get(id)?.path ?? "")];
    if ((text === previous && wasOwn === isOwn) || text?.trim() === "") continue;
    if (previous !== undefined && text !== previous) {
      const isOther = text === undefined || identityOf(text) !== identityOf(previous);
      if (isOther || wasAway)
        files.set(`${base}.${world.clock.now()}.${isOther && !wasOwn ? "former" : "earlier"}`, previous);
      if (isOther && !wasOwn && !isOwn) former.push(id);
      hasRetired ||= isOther || wasAway;
    }
    files.delete(path);
    if (text !== undefined && identityOf(text) !== "stub")
      files.set(`${base}.${isOwn ? "own" : "conf"}`, text);
  }
  if (former.length > 0) holdAgain(node, former);
  else if (hasRetired) startComparison(node);
}

function isForced(node: SimNode): boolean {
  if (node.expectedVotes === undefined || !node.isQuorate) return false;
  const [{ present, expected }, all] = [node.votes, node.db.votesOf(node.db.nodeNames)];
  return expected < all && 2 * present <= all;
}

function noteOwned(node: SimNode): void {
  const { db, files } = node;
  const state = node.remember(watchState);
  state.steady = isForced(node) || state.misses >= 3 ? 0 : state.steady + 1;
  const side = state.steady === 0 ? "minority" : state.steady < 15 ? "unsure" : "majority";
  if (!node.isMounted || (state.described?.side === side && state.described.guests === db.guests)) return;
  state.described = { side, guests: db.guests };
  const ids = db.files.get(DECISIONS_STATE.path)?.match(/"id": *"[^"]*"/g);
  for (const [id, { node: owner, path }] of db.guests) {
    if (owner !== node.name) continue;
    if (ids) files.set(`${OWNED}/${id}.known`, ids.join("\n"));
    if (side === "minority") files.set(`${OWNED}/${id}.conf`, db.files.get(path) ?? "");
    if (side === "majority") for (const kind of ["conf", "last"]) files.delete(`${OWNED}/${id}.${kind}`);
  }
}

export function tick(node: SimNode): void {
  if (!isActive(node, "tailmox-protect.service")) return;
  keepPeriods(node);
  watch(node);
  noteOwned(node);
}

function watch(node: SimNode): void {
  const state = node.remember(watchState);
  if (node.files.has(HOLD_ERRORS) && node.world.isTickOf(10_000) && holdRemaining(node))
    startComparison(node);
  if (!node.isQuorate) {
    if (++state.misses === 3) holdAgain(node);
    return;
  }
  const wasAway = state.misses > 0 || !state.last;
  state.misses = 0;
  if (hasLostPeriod(node)) startComparison(node);
  const { last } = state;
  const { db, ring, world } = node;
  if (last?.guests === db.guests && last.online === ring) return;
  state.last = { guests: db.guests, online: ring };
  const usesThin = thinJobs(node).length > 0 || /^thin$/m.test(node.read(KNOWN) ?? "");
  node.write(
    KNOWN,
    `${jobsOf(db)
      .map(({ id }) => `job ${id.split("-")[0]}\n`)
      .join("")}pool ${POOL}\n${usesThin ? "thin\n" : ""}`,
  );
  const taken = [...db.guests].flatMap(([id, { node: owner }]) => {
    const before = (last?.guests ?? state.noted)?.get(id)?.node ?? owner;
    const hasLeft = before !== owner && (before === node.name || !ring.some(({ name }) => name === before));
    return hasLeft && world.seconds - (node.remember(migrations).get(id) ?? 0) >= 60 ? [id] : [];
  });
  if (taken.length > 0) holdAgain(node, taken);
  else if (holdRemaining(node) || ring.length > (last?.online.length ?? 0)) startComparison(node);
  for (const id of taken) {
    const own = node.files.get(`${GUEST_COPIES}/${id}.own`);
    if (own !== undefined) node.files.set(`${OWNED}/${id}.last`, own);
  }
  note(node);
  keepConfigs(node, wasAway);
}

function note(node: SimNode): string {
  node.remember(watchState).noted = node.db.guests;
  node.files.set(VIEW, "");
  return "";
}

/** Only the removal on a host without holds is simulated. */
function uninstall(node: SimNode): string | undefined {
  if (!node.isStandalone && node.files.has(SET_ASIDE_STATE.path))
    throw new Exit(`${PERIODS} has changes to /etc/pve that exist only there. See: tailmox doctor`);
  const held = [...node.volumes.values()].flatMap(({ snapshots }) =>
    snapshots.filter(({ holds }) => holds.size > 0),
  );
  // The script also destroys its own snapshots, which is not simulated.
  if (held.some(({ name }) => !node.isStandalone || /^(?:tailmox-lost|recv)-/.test(name))) return undefined;
  for (const { holds } of held) holds.delete("tailmox");
  for (const unit of ["tailmox-protect.service", COMPARE]) {
    stopUnit(node, unit);
    if (node.read(`/etc/systemd/system/${unit}`)) node.write(`/etc/systemd/system/${unit}`, undefined);
  }
  const marks = node.find("/etc/pve/priv").filter((path) => node.isStandalone && path.includes("-period-"));
  for (const path of [
    ...marks,
    PERIODS,
    KNOWN,
    VIEW,
    "/var/lib/tailmox/protect.sh",
    "/var/lib/tailmox/await-change.pl",
    PERIODS_SCRIPT,
    GIVE_WAY_SCRIPT,
    "/var/lib/tailmox/give-way",
    ...node.find(PERIODS),
    ...node.find(OWNED),
    GUEST_COPIES,
    ...node.find(GUEST_COPIES),
  ])
    node.write(path, undefined);
  return "";
}

/** The loop that restarts give-way.pl was killed, so only a restart of the service brings it back. */
export const giveWayLoop = () => ({ isKilled: false });

export const programs: Record<string, Program> = {
  pgrep({ node, args }) {
    if (args.at(-1) !== `perl ${GIVE_WAY_SCRIPT}`) return undefined;
    if (!isActive(node, "tailmox-protect.service") || !node.files.has(GIVE_WAY_SCRIPT)) throw new Exit("");
    if (node.remember(giveWayLoop).isKilled) throw new Exit("");
    return "700\n";
  },
  "protect.sh"({ node, args: [verb] }) {
    if (verb === "hold") holdRemaining(node);
    if (verb === "hold") return "";
    if (verb === "remove") return uninstall(node);
    if (verb !== "watch") return undefined;
    node.remember(giveWayLoop).isKilled = false;
    Object.assign(node.remember(watchState), { last: undefined, misses: 0, steady: 0, described: undefined });
    if (node.read(KNOWN) !== undefined) startComparison(node);
    // `tick` does the watching.
    return new Promise(() => undefined);
  },
};
