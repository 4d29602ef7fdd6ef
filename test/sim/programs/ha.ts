import { editSections, parseSections, setting } from "../../../src/pve/files/section-file.ts";
import type { Database } from "../database.ts";
import { Exit, type Program, type SimNode } from "../world.ts";
import { migrateGuest, moveConfig, startGuest } from "./guests.ts";
import { ignoreExit, jobsOf, settingsOf } from "./replication.ts";

/* Proxmox's high availability, with the first node of a quorate membership as its master (docs/dev/facts/proxmox.md#high-availability). */

export const HA_RESOURCES = "/etc/pve/ha/resources.cfg";
const STATUS = "/etc/pve/ha/manager_status";

interface Service {
  node: string;
  state: string;
  /** Where a migration is to take it. */
  target?: string | undefined;
  /** When its node was first missed, in seconds. */
  missed?: number | undefined;
}

interface Status {
  disarm?: object | undefined;
  readonly node_status: Record<string, string>;
  readonly service_status: Record<string, Service>;
}

const WATCHDOG_S = 60;
/** A local resource manager without services keeps its watchdog for this long. */
const IDLE_S = 600;
const FENCE_S = 60;
const RECOVER_S = 120;

function requestedStates(db: Database): ReadonlyMap<string, string> {
  return db.derive(HA_RESOURCES, () => {
    const resources = parseSections(db.files.get(HA_RESOURCES) ?? "");
    const states = resources.map(
      (one) => [`${one.type}:${one.id}`, setting(one, "state") ?? "started"] as const,
    );
    return new Map(states.filter(([, state]) => state !== "ignored"));
  });
}

function readStatus(node: SimNode): Status {
  return JSON.parse(node.read(STATUS) ?? '{"node_status":{},"service_status":{}}');
}

export function hasHaError(node: SimNode, id: string): boolean {
  const services = readStatus(node).service_status;
  return (services[`vm:${id}`] ?? services[`ct:${id}`])?.state === "error";
}

export function isFencing(node: SimNode): boolean {
  return Object.values(readStatus(node).service_status).some(({ state }) => state === "fence");
}

function editStatus(node: SimNode, edit: (status: Status) => void): void {
  const status = readStatus(node);
  edit(status);
  if (JSON.stringify(status) !== node.read(STATUS)) node.write(STATUS, JSON.stringify(status));
}

/** What a clean reboot does under the default shutdown policy. */
export function freezeServices(node: SimNode): void {
  if (node.read(STATUS) === undefined || !node.canWrite) return;
  editStatus(node, ({ service_status: services }) => {
    for (const service of Object.values(services)) if (service.node === node.name) service.state = "freeze";
  });
}

const watchdog = () => ({ renewed: Number.POSITIVE_INFINITY, needed: Number.NEGATIVE_INFINITY });

export function tick(node: SimNode): void {
  const { world } = node;
  if (!world.isTickOf(10_000) || (requestedStates(node.db).size === 0 && node.read(STATUS) === undefined))
    return;
  const dog = node.remember(watchdog);
  // A stopped local resource manager acts on no service, and has closed its watchdog.
  if (node.stopped.has("pve-ha-lrm")) {
    Object.assign(dog, watchdog());
    return;
  }
  if (!node.canWrite) {
    // The idle time is modelled only for a guest that has just been handed back to HA.
    const hasGuest = [...requestedStates(node.db).keys()].some(
      (sid) => node.db.guests.get(sid.slice(3))?.node === node.name,
    );
    if (hasGuest && world.seconds - dog.needed < IDLE_S) dog.renewed = Math.min(dog.renewed, world.seconds);
    // HA reports that it is disarmed only once every node has closed its watchdog.
    if (readStatus(node).disarm) dog.renewed = Number.POSITIVE_INFINITY;
    if (world.seconds - dog.renewed < WATCHDOG_S) return;
    world.log.push(`${node.name}: (the watchdog resets the node)`);
    node.crash();
    world.clock.after(60_000, () => node.boot());
    return;
  }
  editStatus(node, (status) => {
    if (node.ring[0] === node) manage(node, status);
    const own = Object.entries(status.service_status).filter(([, service]) => service.node === node.name);
    const isActing = !status.disarm;
    dog.renewed = own.length > 0 && isActing ? world.seconds : Number.POSITIVE_INFINITY;
    if (own.length > 0) dog.needed = isActing ? world.seconds : Number.NEGATIVE_INFINITY;
    if (isActing) for (const [sid, service] of own) act(node, sid, service);
  });
}

/** The master's round. */
function manage(master: SimNode, { disarm, node_status: nodes, service_status: services }: Status): void {
  if (disarm) return;
  const { db, ring, world } = master;
  const requested = requestedStates(db);
  // A master measures with its own clock, so the clocks of earlier masters do not matter.
  const nowS = world.clock.monotonic() / 1000;
  const online = ring.map(({ name }) => name);
  for (const name of online) nodes[name] = "online";
  for (const sid of Object.keys(services)) if (!requested.has(sid)) delete services[sid];
  for (const sid of requested.keys()) {
    const id = sid.slice(3);
    const owner = db.guests.get(id)?.node;
    if (owner === undefined) continue;
    const service = services[sid] ?? { node: owner, state: "stopped" };
    services[sid] = Object.assign(service, { node: owner });
    if (online.includes(owner) && service.state !== "fence") service.missed = undefined;
    else if (!["freeze", "error", "disabled"].includes(service.state)) {
      service.missed ??= nowS;
      if (nowS - service.missed >= FENCE_S) [service.state, nodes[owner]] = ["fence", "fence"];
      if (nowS - service.missed < RECOVER_S) continue;
      // This assumes a node affinity rule that prefers the nodes with a replica.
      const others = online.filter((name) => name !== owner);
      const to =
        others.find((name) => jobsOf(db, id).some((job) => setting(job, "target") === name)) ??
        others[0] ??
        owner;
      world.log.push(`${master.name}: (HA recovers ${sid} to ${to})`);
      moveConfig(master, id, to);
      nodes[owner] = "unknown";
      services[sid] = { node: to, state: "starting" };
    }
  }
}

const migrating = () => new Set<string>();
const failedStarts = () => new Set<string>();

/** A node brings one of its services into the requested state. */
function act(node: SimNode, sid: string, service: Service): void {
  const id = sid.slice(3);
  const requested = requestedStates(node.db).get(sid);
  if (
    !requested ||
    service.state === "fence" ||
    node.remember(migrating).has(id) ||
    node.db.guests.get(id)?.node !== node.name
  )
    return;
  if (service.state === "error" && requested !== "disabled") return;
  const { target } = service;
  service.target = undefined;
  if (target !== undefined && target !== node.name) {
    if (service.state === "relocate") node.running.delete(id);
    const busy = node.remember(migrating).add(id);
    void migrateGuest(node, id, node.world.node(target), true)
      .catch(ignoreExit)
      .then(() => busy.delete(id));
    return;
  }
  service.state = requested;
  const hasFailedBefore = node.remember(failedStarts).delete(id);
  if (requested !== "started") node.running.delete(id);
  else if (!node.running.has(id)) {
    try {
      startGuest(node, id);
    } catch (error) {
      ignoreExit(error);
      // With the default of max_restart, the next round tries once more.
      if (hasFailedBefore) service.state = "error";
      else node.remember(failedStarts).add(id);
    }
  }
}

function formatStatus(node: SimNode): string {
  if (!node.isQuorate) return `quorum No quorum on node '${node.name}'!\n`;
  const { disarm, service_status: services } = readStatus(node);
  const rows = Object.entries(services).map(
    ([sid, { node: owner, state }]) => `service ${sid} (${owner}, ${state})`,
  );
  const managers = node.db.nodeNames.map((name) => {
    const isActive = Object.values(services).some((service) => service.node === name);
    const state = !node.ring.some((one) => one.name === name)
      ? "old timestamp - dead?"
      : disarm
        ? "disarm mode"
        : isActive
          ? "active"
          : "idle";
    return `lrm ${name} (${state}, now)`;
  });
  const master = rows.length > 0 ? [`master ${node.ring[0]?.name} (active, now)`] : [];
  const fencing = `fencing ${disarm ? "disarmed" : rows.length > 0 ? "armed" : "standby"}`;
  return `${["quorum OK", ...master, fencing, ...managers, ...rows].join("\n")}\n`;
}

export const programs: Record<string, Program> = {
  async "ha-manager"({ node, sleep, args: [verb = "", sid = "", ...args] }) {
    if (verb === "status") return formatStatus(node);
    if (verb === "crm-command" && (sid === "disarm-ha" || sid === "arm-ha")) {
      await sleep(10_000);
      editStatus(node, (status) =>
        Object.assign(status, { disarm: sid === "arm-ha" ? undefined : { mode: args[0] } }),
      );
    } else if (verb === "set") {
      const change = settingsOf(args);
      if (readStatus(node).service_status[sid]?.state === "error" && change.state !== "disabled")
        throw new Exit(`service '${sid}' in error state, must be disabled and fixed first`, 255);
      node.write(
        HA_RESOURCES,
        editSections(node.read(HA_RESOURCES) ?? "", ({ id }) =>
          id === sid.replace(/^\w+:/, "") ? change : {},
        ),
      );
    } else if (verb === "migrate" || verb === "relocate") {
      editStatus(node, ({ service_status: { [sid]: service } }) => {
        if (!service || service.state === "error") throw new Exit(`service '${sid}' cannot be migrated`, 255);
        Object.assign(service, { state: verb, target: args[0] });
      });
    } else return undefined;
    return "";
  },
};
