/**
 * The guests that a node needs for its connection. tailmox cannot stop or start them without cutting that connection,
 * so it leaves both to the node's own shutdown and boot (docs/howto/upgrade.md#a-router-or-dns-server-that-runs-as-a-guest).
 */

import { type NeededGuest, neededAmong } from "../cluster/guests/boot-needs.ts";
import { inspectedNeeds } from "../cluster/guests/probed-needs.ts";
import { readNeeds } from "../cluster/guests/read-needs.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { inspectedSiteOf, inspectedSites } from "../cluster/inspection/sites.ts";
import { votesOf } from "../cluster/inspection/votes.ts";
import { UserError } from "../errors.ts";
import { withoutMark } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { applyOn, shortfallsOf } from "../parts/steps.ts";
import { isSet } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isCovered, joinObstacles, whyNotCovered } from "../quorum/no-quorum/coverage.ts";
import { whyModuleUnfit } from "../quorum/no-quorum/module.ts";
import { isStartUnitEnabled, readUnitObstacles } from "../quorum/no-quorum/unit.ts";
import { START_PARTS, START_UNIT, UNFIT_PROBLEM } from "../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";
import type { RiskName, Work } from "./context.ts";
import { restartWarnings } from "./guests.ts";
import { needsTailnet, nodesOnSameLan } from "./network.ts";

/** Those of the node's `guests` that it needs to reach the cluster, or that another node uses as its gateway. */
export async function findNeededGuests(
  host: Reader,
  facts: InspectedCluster,
  guests: readonly GuestSetup[],
): Promise<NeededGuest[]> {
  if (guests.length === 0) return [];
  const { needs, settings } = await readNeeds(host, host.name);
  const ofOthers = inspectedNeeds(facts.members, settings).filter(({ node }) => node !== host.name);
  return neededAmong(guests, [...needs, ...ofOthers], settings).filter(
    ({ guest }) => needsTailnet(facts, host.name) || isCovered(settings.peek(START_WITHOUT_QUORUM), guest),
  );
}

/** The risks of rebooting a node with these guests. Throws E_UPGRADE_REFUSED for what no flag accepts. */
export async function routerRisks(
  host: Host,
  facts: InspectedCluster,
  needed: readonly NeededGuest[],
): Promise<{ readonly name: RiskName; readonly error: UserError }[]> {
  if (needed.length === 0 || !needsTailnet(facts, host.name)) return [];
  const risks = [
    ["router-guest", await strandingRisk(host, needed)],
    ["no-quorum", cutOffRisk(facts, host.name, needed)],
  ] as const;
  return risks.flatMap(([name, error]) => (error ? [{ name, error }] : []));
}

/** Checks the node as its updates have left it, and throws unless it may reboot with these guests. */
export async function assertRoutersReturn(
  { accepted }: Work,
  host: Host,
  facts: InspectedCluster,
  needed: readonly NeededGuest[],
): Promise<void> {
  if (needed.length === 0 || !needsTailnet(facts, host.name)) return;
  const open = (await routerRisks(host, facts, needed)).find(({ name }) => !accepted.includes(name));
  if (open) throw open.error;
  if ((await readObstacles(host, needed)).length > 0) return;
  // The timer gives way to the upgrade, and the node may have another release than this one by now.
  const report = await applyOn(host, START_PARTS);
  const problems = report.kind === "answered" ? report.parts.flatMap((part) => part.problems) : [];
  const unfit = problems.find(({ id }) => id === UNFIT_PROBLEM);
  if (unfit) throw unfitRefusal(host.name, needed, unfit.why);
  const hasRun = report.kind === "answered" && report.parts.length > 0;
  if (hasRun && (await isStartUnitEnabled(host))) return;
  throw new UserError("E_UPGRADE_REFUSED", mayNotReturn(host.name, needed), {
    likely: [`${START_UNIT} is not ready there`, ...shortfallsOf(host.name, report)].join("; "),
    fix: `on ${host.name}: tailmox config apply. Then run tailmox upgrade again`,
  });
}

async function strandingRisk(host: Host, needed: readonly NeededGuest[]): Promise<UserError | undefined> {
  const what = mayNotReturn(host.name, needed);
  const guests = needed.map(({ guest }) => guest);
  const obstacles = await readObstacles(host, needed);
  const { why, fix } = joinObstacles(obstacles);
  const cover = `on ${host.name}: ${fix}. Or, ${moveAdvice(needed)}`;
  const stuck = guests.find((guest) => guest.ha !== undefined || !isSet(guest, "onboot"));
  if (stuck) {
    throw new UserError("E_UPGRADE_REFUSED", what, {
      likely: `${stuck.title} ${stuck.ha === undefined ? "does not start at boot" : "is managed by HA"}, and tailmox cannot stop or start it without losing its connection`,
      fix: cover,
    });
  }
  const accept = `If someone can reach the console of ${host.name}, accept this risk: --accept-risk router-guest`;
  if (obstacles.length > 0) {
    return new UserError("E_RISK", what, {
      likely: `that guest waits for quorum, because ${why}`,
      fix: `${cover}. ${accept}`,
    });
  }
  const [unfit, [warning]] = await Promise.all([whyModuleUnfit(host), restartWarnings(host, guests)]);
  if (unfit)
    throw unfitRefusal(host.name, needed, `this tailmox does not fit the installed Proxmox: ${unfit}`);
  if (warning === undefined) return undefined;
  return new UserError("E_RISK", what, {
    likely: withoutMark(warning),
    fix: `correct that first. ${accept}`,
  });
}

async function readObstacles(host: Reader, needed: readonly NeededGuest[]) {
  const mode = (await readSettings(host)).get(START_WITHOUT_QUORUM);
  return [...needed.flatMap(({ guest }) => whyNotCovered(mode, guest)), ...(await readUnitObstacles(host))];
}

/** This is no risk to accept, because `tailmox guest start` at the console would fail for the same reason. */
function unfitRefusal(node: string, needed: readonly NeededGuest[], why: string): UserError {
  return new UserError("E_UPGRADE_REFUSED", mayNotReturn(node, needed), {
    likely: `guests cannot start without quorum there, because ${why}`,
    fix: `do not reboot ${node}. Update tailmox, then run tailmox upgrade again. Or, ${moveAdvice(needed)}`,
  });
}

function mayNotReturn(node: string, needed: readonly NeededGuest[]): string {
  return `${node} may not come back from a reboot: ${needed.map(({ reason }) => reason).join("; ")}`;
}

function moveAdvice(needed: readonly NeededGuest[]): string {
  return `if another node is on the same LAN: tailmox upgrade --move ${needed.map(({ guest }) => guest.id).join(" ")}`;
}

/** While a router is off, the nodes and the QDevice behind it reach only each other. */
function cutOffRisk(
  facts: InspectedCluster,
  node: string,
  needed: readonly NeededGuest[],
): UserError | undefined {
  const votes = votesOf(facts);
  const users = needed.flatMap(({ routes }) => routes);
  if (!votes || users.length === 0) return undefined;
  const behind = new Set([...users, ...users.flatMap((user) => nodesOnSameLan(facts, user))]);
  const present = facts.members.filter(({ id }) => votes.presentIds.includes(id));
  const sum = (nodes: typeof present) => nodes.reduce((all, { id }) => all + (votes.votes.get(id) ?? 1), 0);
  const site = inspectedSiteOf(facts, node);
  const isDeviceBehind = site !== undefined && inspectedSites(facts).qdevice?.site === site;
  const others = present.filter(({ name }) => name !== node);
  const deviceVotes = votes.totalVotes - sum(present);
  // `quorumRisk` reports this case.
  if (sum(others) + deviceVotes < votes.neededVotes) return undefined;
  const losers = [...Map.groupBy(others, ({ name }) => behind.has(name))]
    .filter(
      ([isBehind, side]) => sum(side) + (isBehind === isDeviceBehind ? deviceVotes : 0) < votes.neededVotes,
    )
    .flatMap(([, side]) => side.map(({ name }) => name))
    .sort();
  if (losers.length === 0) return undefined;
  const what = `quorum is lost on ${losers.join(", ")} while ${node} restarts, because its site's router restarts with it`;
  const move = moveAdvice(needed.filter(({ routes }) => routes.length > 0));
  if (facts.members.some(({ usesHa }) => usesHa)) {
    throw new UserError("E_UPGRADE_REFUSED", what, {
      likely: "HA would fence a node without quorum, which also stops its guests",
      fix: `${move}. Otherwise take the guests out of HA for the upgrade; see tailmox help upgrade`,
    });
  }
  return new UserError("E_RISK", what, {
    likely: `the guests there keep running, but no configuration can change until ${node} is back`,
    fix: `${move}; or accept this risk: --accept-risk no-quorum`,
  });
}
