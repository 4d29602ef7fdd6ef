import { type CommandGroup, changeFlags, defineCommand, type Flags, readOnlyFlags } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import { printResult } from "../cli/report-error.ts";
import { type Done, DRY_RUN, readOnlyJournal } from "../cli/run.ts";
import {
  apiFlags,
  changeTailnet,
  openPlane,
  serviceName,
  tagFlag,
  USUAL_SERVICE,
} from "../cli/tailnet-flags.ts";
import { UserError } from "../errors.ts";
import { alignColumns, wrap } from "../format.ts";
import { plain } from "../host/log.ts";
import { pollUntil } from "../host/run.ts";
import { agreed } from "../host/ui.ts";
import { type ServiceState, serviceState, taggedDevices } from "../tailnet/api/devices.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";

const HELP = `OAuth scopes: services, devices:core:read.

Examples:
  tailmox tailnet service define --credentials token
  tailmox tailnet service status --wait 2m
  tailmox tailnet service remove --yes`;

const serviceFlags = {
  name: ["--name <SERVICE>", "name of the Tailscale Service", serviceName.default(USUAL_SERVICE)],
  ...tagFlag,
  ...apiFlags,
} as const satisfies Flags;

/** An existing Service keeps its addresses and its tags. */
const defineServiceCommand = defineCommand({
  name: "define",
  summary: "Define the Service for port 443, or correct its definition.",
  flags: { ...serviceFlags, ...changeFlags },
  help: HELP,
  run: (flags) =>
    changeTailnet("tailmox tailnet service define", flags, async (plane, context) => {
      const { name } = flags;
      const old = await plane.service(name);
      const wanted = {
        name,
        // A Service may get new addresses unless its present ones are sent back (docs/dev/facts/tailscale.md#services).
        addresses: old?.addresses ?? [],
        ports: [...new Set([...(old?.ports ?? []), PORT])],
        tags: old?.tags ?? [],
        comment: old?.comment || "Proxmox VE web interface, defined by tailmox",
      };
      const next = `Next: tailmox tailnet policy apply --service ${name}`;
      const done = (outcome: string, message: string): Done => ({
        outcome,
        result: { outcome, service: wanted },
        lines: [message, next],
      });
      if (old?.ports.includes(PORT)) return done("nothing to do", `${name} is already defined.`);
      const title = `${old ? "change" : "define"} ${name}: port 443, one name for the web interface of all nodes`;
      const plan = { command: "tailnet service define", title: "Plan", steps: [{ title }], losses: [] };
      if (!(await agreed(plan, flags, context))) return done("dry run", DRY_RUN);
      const change = {
        what: `define ${name} at ${plane.url}`,
        undo: `tailmox tailnet service remove --name ${name}`,
      };
      await context.host.change(change, () => plane.putService(wanted));
      return done("defined", `${name} is defined.`);
    }),
});

const statusCommand = defineCommand({
  name: "status",
  summary: "Show which nodes serve the Service, and what blocks the others.",
  flags: {
    ...serviceFlags,
    wait: ["--wait <TIME>", "how long to wait for a node to serve it", duration("0s", "1d").prefault("0s")],
    ...readOnlyFlags,
  },
  help: HELP,
  async run(flags) {
    const { name, tag, json, wait: waitMs } = flags;
    const plane = await openPlane(flags, (message) => console.error(plain(message)), readOnlyJournal(flags));
    let state = await readState(plane, name, tag);
    if (!state.ready && waitMs > 0) {
      console.error(`Waiting up to ${waitMs / 1_000} s for a node to serve ${name} (usually 5-30 s) ...`);
      const read = () => readState(plane, name, tag);
      state = await pollUntil(waitMs, 2_000, read, ({ ready }) => ready);
    }
    printResult(json, state, stateLines(name, state));
    if (waitMs > 0 && !state.ready) throw notReady(name, state, waitMs);
    return 0;
  },
});

const removeCommand = defineCommand({
  name: "remove",
  summary: "Delete the Service. Its name and address stop working.",
  flags: { ...serviceFlags, ...changeFlags },
  help: HELP,
  run: (flags) =>
    changeTailnet("tailmox tailnet service remove", flags, async (plane, context) => {
      const { name } = flags;
      const old = await plane.service(name);
      const done = (outcome: string, message: string): Done => ({
        outcome,
        result: { outcome },
        lines: [message, `On each node that advertised it, run: tailscale serve clear ${name}`],
      });
      if (!old) return done("nothing to do", `${name} is not defined.`);
      const plan = {
        command: "tailnet service remove",
        title: "Plan",
        steps: [{ title: `remove ${name}` }],
        losses: [`Its name and its address ${old.addresses.join(", ")} will stop working for everyone.`],
      };
      if (!(await agreed(plan, flags, context))) return done("dry run", DRY_RUN);
      const change = {
        what: `remove ${name} at ${plane.url}`,
        undo: "tailmox tailnet service define; it gets a new address",
      };
      await context.host.change(change, () => plane.deleteService(name));
      return done("removed", `${name} has been removed.`);
    }),
});

export const serviceCommands: CommandGroup = {
  name: "service",
  summary: "Manage the Tailscale Service: one name for the web interface of all nodes.",
  commands: [defineServiceCommand, statusCommand, removeCommand],
  help: HELP,
};

const PORT = "tcp:443";

async function readState(plane: ControlPlane, name: string, tag: string): Promise<ServiceState> {
  const service = await plane.service(name);
  const offered = service ? plane.serviceHosts(name) : [];
  const [offers, devices] = await Promise.all([offered, taggedDevices(plane, tag)]);
  return serviceState(service, offers, devices);
}

function stateLines(name: string, { service, hosts, ready }: ServiceState): string[] {
  if (!service) return [`${name} is not defined.`, "Next: tailmox tailnet service define"];
  const rows = hosts.map((host) => [
    `  ${host.name}`,
    host.approval === "not offered" ? "not advertised" : host.approval,
    host.configured,
    host.blocked ? "!!" : "ok",
  ]);
  const answering = hosts.filter(({ blocked }) => blocked === undefined).length;
  return [
    `${name}  ${ready ? "available" : "NOT AVAILABLE"}  ${answering} of ${hosts.length} nodes, ${service.addresses.join(", ")}, ${service.ports.join(", ")}`,
    ...(rows.length > 0
      ? alignColumns([["  node", "approval", "configured", ""], ...rows])
      : ["  No host has the tag."]),
    ...hosts.flatMap((host) => (host.blocked ? wrap(`${host.name}: ${host.blocked}`, "  ", "    ") : [])),
    ...(ready ? [] : ["Next: tailmox tailnet service status --wait 2m"]),
  ];
}

function notReady(name: string, { hosts }: ServiceState, waitMs: number): UserError {
  const blocked = hosts.flatMap((host) => (host.blocked ? [`${host.name}: ${host.blocked}`] : []));
  return new UserError("E_SERVICE_WAIT", `no node serves ${name} after ${waitMs / 1_000} s`, {
    likely: blocked.length > 0 ? blocked.join("\n") : "the Service is not defined, or no host has the tag",
    fix: "fix the problem on at least one node, then run tailmox tailnet service status --wait 2m",
  });
}
