import { UserError } from "../../../src/errors.ts";
import { PLANNED_ABSENCE_FILE } from "../../../src/state/records/planned-absence.ts";
import type { Work } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { type Invocation, workOf } from "./commands.ts";
import { ANY, type Command, type Event, pick } from "./history.ts";
import type { Setup } from "./setup.ts";
import { settingOn } from "./step-invariants.ts";

/** The operator gives up on a command after this long. */
const PATIENCE_MS = 6 * 60_000;
const CHANGES_CLUSTER = /^\w+: (?:(?:write|move|remove|mv -T --) \/etc\/pve\/|pvecm|qm|pct|ha-manager)/;

/** Runs a command, and returns "completed", "killed", "nothing to do" or the code of its error. */
export async function operate(setup: Setup, invocation: Invocation, run: Event["run"]): Promise<string> {
  const { sim, removed } = setup;
  const { command, here, node, guest } = invocation;
  sim.log.push(
    `-- on ${here.name}: ${command} (${[node.name, invocation.site ?? []].flat().join(" at ")}, ${guest}, ${run})`,
  );
  const work: Work<unknown> = (cluster, ui) =>
    Promise.race([workOf(setup, invocation)(cluster, ui), sim.wait(PATIENCE_MS)]);
  const removedBefore = new Set(removed);
  const noteRemoval = command === "replicate --remove" ? setup.step?.watchRemoval(here, guest) : undefined;
  setup.invariants.unfinished.add(invocation);
  const linesBefore = sim.log.length;
  const withdrawals = [setup.invariants.splits.checkpoint(), setup.invariants.choices.checkpoint(command)];
  try {
    const outcome = await sim.runUntilKilled(here.name, typeof run === "number" ? run : Infinity, work);
    const end = outcome === "killed" ? outcome : outcome.result === undefined ? "nothing to do" : "completed";
    if (end === "completed") setup.invariants.unfinished.delete(invocation);
    sim.log.push(`-- ${end}`);
    return end;
  } catch (error) {
    const code = error instanceof UserError ? error.code : "E_INTERNAL";
    if (code === "E_INTERNAL") sim.defects.push(error);
    sim.log.push(`-- ${error}`);
    if (error instanceof UserError && code === "E_MOVE")
      sim.log.push(`(left) ${error.likely}; fix: ${error.fix}`);
    return code;
  } finally {
    noteRemoval?.();
    // A command that fails before its first change to the cluster has decided nothing.
    const hasChanged = sim.log.slice(linesBefore).some((line) => CHANGES_CLUSTER.test(line));
    if (setup.invariants.unfinished.has(invocation) && /^(?:failover|restore)/.test(command) && !hasChanged)
      for (const withdraw of withdrawals) withdraw();
    // A refusal changes nothing. The histories show no plan for a migration.
    if (command !== "migrate" && !sim.log.slice(linesBefore).some((line) => line.startsWith("(plan)")))
      setup.invariants.unfinished.delete(invocation);
    // A node that the command has failed to remove may boot again.
    for (const one of removed.difference(removedBefore))
      if (here.db.nodeNames.includes(one.name)) removed.delete(one);
  }
}

/** Chooses where a command runs, and its arguments. Most choices make sense, because refusals alone prove little. */
export function invocationOf(
  { sim, ids, history }: Setup,
  command: Command,
  event: Event,
): Invocation | undefined {
  const members = sim.nodes.filter(({ isStandalone }) => !isStandalone);
  const isReinstalled = (one: SimNode) => one.isStandalone && sim.log.includes(`-- reinstall ${one.name}`);
  const hosts = command === "up" ? [sim.nodes.find(isReinstalled) ?? sim.nodes.slice(-1)].flat() : members;
  const wanted = pick(ids, event.guest) ?? "";
  const atConsole: Wish<SimNode>[] = [
    ({ db, name }) => db.guests.get(wanted)?.node === name,
    ({ isQuorate }) => !isQuorate,
  ];
  const here = prefer(
    hosts.filter(({ isOn }) => isOn),
    event.node,
    [
      ...(command.startsWith("guest") ? atConsole : []),
      // Settings are changed on both sides of a split.
      ({ island }) => island === 0 || command === "config set",
      ({ stopped }) => !stopped.has("corosync"),
      ({ isQuorate }) => isQuorate,
      ({ running }) => command !== "failover --test" || running.size === 0,
    ],
  );
  if (!here) return undefined;
  const hasVolume = ({ volumes }: SimNode, part: string) =>
    [...volumes.keys()].some((name) => name.includes(part));
  const isAboutSaved = /--unreplicated|--delete|failback/.test(command);
  const guest =
    prefer(ids, event.guest, [
      (id) => !isAboutSaved || members.some((one) => hasVolume(one, `/kept-${id}-`)),
    ]) ?? "";
  const isOwner = ({ name }: SimNode) => here.db.guests.get(guest)?.node === name;
  const isMissing = (one: SimNode) => !here.ring.includes(one);
  const isTarget = (one: SimNode) => !isOwner(one) && !isMissing(one);
  const hasReplica = (one: SimNode) => hasVolume(one, `-${guest}-disk`);
  const wishes: Partial<Record<Command, Wish<SimNode>[]>> = {
    failover: [isMissing, isOwner],
    "failover VMID": [isMissing, isOwner],
    "failover --from": [isMissing, isOwner],
    "failover --test": [isOwner],
    remove: [isMissing, ({ isOn }) => !isOn],
    migrate: [isTarget, hasReplica],
    replicate: [isTarget],
    "replicate --remove": [isTarget, hasReplica],
    up: [({ isQuorate }) => isQuorate],
    away: [(one) => one.site.id !== sim.node("pve1").site.id],
    back: [({ name }) => here.read(PLANNED_ABSENCE_FILE)?.includes(name) === true],
    upgrade: [(one) => one !== here],
  };
  const node = prefer(members, event.other, wishes[command] ?? []);
  if (!node) return undefined;
  // A site cannot be failed over from one of its own nodes.
  const isBySite =
    history.settings?.bySite && (!/^failover(?: VMID)?$/.test(command) || node.site.id !== here.site.id);
  const site = isBySite ? settingOn(here, `site.${command === "failback" ? "pve1" : node.name}`) : undefined;
  return { command, here, node, guest, site, variant: event.other };
}

type Wish<T> = (one: T) => boolean;

/** Narrows the candidates by each wish that any of them fulfils. */
function prefer<T>(candidates: readonly T[], index: number, wishes: readonly Wish<T>[]): T | undefined {
  const narrow = (left: readonly T[], wish: Wish<T>) => (left.some(wish) ? left.filter(wish) : left);
  return pick(index === ANY ? candidates : wishes.reduce(narrow, candidates), index);
}
