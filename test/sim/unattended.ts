import { AsyncLocalStorage } from "node:async_hooks";
import type { Change, Gate } from "../../src/host/gate.ts";
import { currentReason, serviceGate, withoutReason } from "../../src/host/unattended.ts";
import type { Process, World } from "./world.ts";

/*
 * Fails any test in which a service stops, starts, renames or destroys something without logging why. It judges by the
 * commands themselves, so that it also finds a change that declares no action.
 */

const services = new WeakSet<Process>();
const journals = new WeakMap<World, string[]>();
const changes = new AsyncLocalStorage<Pick<Change, "action">>();

/** A service that another one starts is a new process, and does not inherit that one's reason. */
export function asService<T>(world: World, process: Process, work: (gate: Gate) => Promise<T>): Promise<T> {
  services.add(process);
  const gate = serviceGate((line) => journalOf(world).push(line));
  const { pass } = gate;
  gate.pass = (host, change, apply) => pass(host, change, () => changes.run(change, apply));
  return withoutReason(() => work(gate));
}

const ACTIONS = [
  /\b(?:qm|pct) (?:start|stop|shutdown|reboot|reset|suspend|resume|migrate|unlock|destroy|rollback|delsnapshot) /,
  /\bzfs (?:destroy|rename|rollback) /,
  /\b(?:pvesm free|pvesr delete|ha-manager (?:set|migrate|relocate)|lvremove|lvrename) /,
  /\bmv .*\/(?:qemu-server|lxc)\/\d+\.conf$/,
  /\bstop-instance\.sh \d+$/,
];

export function checkReason({ defects }: World, caller: Process, command: string): void {
  if (!services.has(caller)) return;
  const action = changes.getStore()?.action;
  if (action ? currentReason() !== undefined : !ACTIONS.some((pattern) => pattern.test(command))) return;
  const lack = action ? "outside because() and routinely()" : "in a change without an action";
  defects.push(new Error(`a service ran this ${lack} (src/host/unattended.ts): ${command.slice(0, 200)}`));
}

/** All lines that the gates of the services have printed. */
export function journalOf(world: World): string[] {
  const lines = journals.get(world) ?? [];
  journals.set(world, lines);
  return lines;
}

/** What the services have logged for the dashboard's events. */
export function eventsOf(world: World): string[] {
  return journalOf(world).flatMap((line) => /^<4>(.*)/.exec(line)?.[1] ?? []);
}
