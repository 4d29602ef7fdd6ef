/**
 * Stores the setting start-without-quorum and installs its unit, before a host begins to depend on the tailnet.
 *
 * A joining host gets the setting with the cluster's database, which is flushed before the join counts as done. After a
 * power failure before that, the automatic rollback makes the host standalone and starts its guests.
 */

import { type NeededGuest, neededAmong } from "../../cluster/guests/boot-needs.ts";
import { readNeeds } from "../../cluster/guests/read-needs.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { isMasked } from "../../host/mask.ts";
import { programSteps } from "../../host/program.ts";
import { ensureStep, type Step } from "../../host/step.ts";
import { applyOn, resultOfReports } from "../../parts/steps.ts";
import { syncNode } from "../../pve/publish-address.ts";
import {
  joinObstacles,
  MAY_RUN_TWICE,
  type StartObstacle,
  whyNotCovered,
} from "../../quorum/no-quorum/coverage.ts";
import { whyModuleUnfit } from "../../quorum/no-quorum/module.ts";
import { installStartUnit, isStartUnitEnabled, readUnitObstacles } from "../../quorum/no-quorum/unit.ts";
import { openState } from "../../state/records/access.ts";
import { NEEDED_STATE, START_PARTS, START_UNIT } from "../../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM, type StartMode } from "../../state/settings/keys.ts";
import { describeChange, writeSettings } from "../../state/settings/settings.ts";
import { joinShell } from "./peers.ts";
import type { Decision } from "./rules.ts";
import { readPublicSettings, type StartHost } from "./start-offer.ts";
import type { KnownPeer, UpContext, UpOptions } from "./types.ts";
import { type NamedRisk, namedRisk } from "./warnings.ts";

type ChangedHost = StartHost & { readonly host: Host };

/** The hosts and the member of a plain `up`. A new cluster keeps the /etc/pve of its first node. */
export function startScope(
  { host, own }: UpContext,
  decision: Decision,
  known: readonly KnownPeer[],
): [hosts: ChangedHost[], member: Host] {
  const member = joinShell(decision, known);
  return [[{ name: own.node.name, host, isNew: decision.kind !== "already member" }], member ?? host];
}

/** Its `risks` are those that have not been accepted. */
export async function planStart(
  hosts: readonly ChangedHost[],
  member: Host,
  chosen: StartMode | undefined,
  { acceptRisks }: Pick<UpOptions, "acceptRisks">,
) {
  const { steps, losses } = await planSetting(hosts, member, chosen);
  const risks = (await routerRisks(hosts, member, chosen)).map(({ error }) => error);
  const isAccepted = acceptRisks.includes("router-guest");
  const dangers = risks.map(
    ({ message, likely }) =>
      `!! ${isAccepted ? message : "A guest is needed for the connection"}: ${likely}.`,
  );
  return { steps, losses: [...losses, ...dangers], risks: isAccepted ? [] : risks };
}

async function planSetting(
  hosts: readonly ChangedHost[],
  member: Host,
  chosen: StartMode | undefined,
): Promise<{ readonly steps: Step[]; readonly losses: string[] }> {
  const settings = await readPublicSettings(member);
  if (chosen && settings.error) throw settings.error;
  const stored = settings.peek(START_WITHOUT_QUORUM);
  const isOn = (chosen ?? stored ?? "off") !== "off";
  const lacks = await Promise.all(
    hosts.map(
      async ({ host }) => isOn && !(await isStartUnitEnabled(host)) && !(await isMasked(host, START_UNIT)),
    ),
  );
  const lacking = hosts.filter((_, index) => lacks[index]);
  const install = lacking.length > 0 ? [installStep(lacking)] : [];
  if (chosen === undefined || chosen === stored) {
    const note = `The cluster's setting start-without-quorum (${stored}) also applies to the guests here.`;
    return { steps: install, losses: install.length > 0 ? [note, MAY_RUN_TWICE] : [] };
  }
  const isNarrower = (stored ?? "off") !== "off" && chosen !== "all";
  const needs = isNarrower ? ((await openState(member, NEEDED_STATE).read())?.neededGuests ?? []) : [];
  const warnings = needs.map(
    ({ node, guest }) =>
      `!! ${node} needs guest ${guest}, and does not come back from a reboot unless that starts without quorum.`,
  );
  return {
    steps: [storeStep(hosts, member, chosen), ...install],
    losses: [...(isOn ? [MAY_RUN_TWICE] : []), ...warnings],
  };
}

function storeStep(hosts: readonly ChangedHost[], member: Host, mode: StartMode): Step {
  return {
    name: "settings",
    title: `${describeChange([START_WITHOUT_QUORUM, mode])} for the cluster`,
    usually: "usually 1-5 s",
    async do(here) {
      // "off" is stored when this host is a node itself.
      const writer = mode === "off" ? here : member;
      await writeSettings(writer, [[START_WITHOUT_QUORUM, mode]]);
      // pmxcfs does not flush its database.
      await Promise.all(
        [...new Set([writer, ...hosts.map(({ host }) => host)])].map((host) => syncNode(host)),
      );
      if (writer === here) return "stored";
      // The only node of a cluster begins to depend on the tailnet with this join.
      return resultOfReports(new Map([[member.name, await applyOn(member, START_PARTS)]]));
    },
  };
}

function installStep(hosts: readonly ChangedHost[]): Step {
  return {
    name: "guests at boot",
    isSupporting: true,
    title: `install tailmox and ${START_UNIT} on ${hosts.map(({ name }) => name).join(", ")}`,
    why: 'it starts guests with "Start at boot" if the node boots without quorum',
    usually: "usually 3 s",
    async do() {
      for (const { host } of hosts) {
        for (const step of await programSteps(host)) await ensureStep(step, host);
        // An interrupted run may have left the setting unflushed, and an enabled unit counts as done.
        await syncNode(host);
        await installStartUnit(host);
      }
      return "installed";
    },
  };
}

/** The risk for each new node that has a needed guest which would wait for quorum. */
export async function routerRisks(
  hosts: readonly StartHost[],
  member: Host,
  chosen: StartMode | undefined,
): Promise<NamedRisk[]> {
  const mode = chosen ?? (await readPublicSettings(member)).peek(START_WITHOUT_QUORUM);
  const found = await Promise.all(
    hosts
      .filter(({ isNew }) => isNew)
      .map(async (one) => ({ ...one, ...(await readNeeds(one.host, one.name)) })),
  );
  const risks = found.map(async ({ name, host, guests, settings }) => {
    const own = guests.filter(({ home }) => home === name);
    const needed = neededAmong(
      own,
      found.flatMap(({ needs }) => needs),
      settings,
    );
    if (needed.length === 0) return [];
    const risk = routerDanger(needed, mode, await whyModuleUnfit(host), await readUnitObstacles(host));
    return risk ? namedRisk(risk.name, hosts.length > 1 ? `${name}: ${risk.seen}` : risk.seen, risk) : [];
  });
  return (await Promise.all(risks)).flat();
}

function notChosen(): StartObstacle {
  return {
    why: "start-without-quorum is off",
    fix: `run ${advised("up")} again with --start-without-quorum all`,
  };
}

/** Returns undefined if all these guests would start without quorum. */
export function routerDanger(
  needed: readonly NeededGuest[],
  mode: StartMode = "off",
  unfit?: string,
  ofUnits: readonly StartObstacle[] = [],
) {
  const obstacles = needed.flatMap(({ guest }) => [
    ...whyNotCovered(mode === "off" ? "all" : mode, guest),
    ...(unfit
      ? [{ why: `this tailmox does not fit the installed Proxmox (${unfit})`, fix: "update tailmox" }]
      : []),
    ...(mode === "off" ? [notChosen()] : []),
    ...ofUnits,
  ]);
  if (obstacles.length === 0) return undefined;
  const { why, fix } = joinObstacles(obstacles);
  return {
    name: "router-guest",
    seen: needed.map(({ reason }) => reason).join("; "),
    likely:
      "after a reboot, guests do not start until the node has quorum, but without this guest the node may be " +
      `unable to reach the cluster. tailmox would not start it earlier, because ${why}`,
    fix,
  } as const;
}
