/** The last lines of `tailmox setup`: what to type in an outage, and whether the owner can log in to type it. */

import { readLoginProblems } from "../cluster/access/root-login.ts";
import { readFirewall } from "../cluster/access/tailnet-rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { alignColumns, counted, listed, wrapMarked } from "../format.ts";
import { type OutagePlan, outageCommands } from "../health/index.ts";
import { lockedOut } from "../pve/firewall.ts";
import { readOutagePlans } from "../status/index.ts";
import { readTailnet, type TailnetNode } from "../tailnet/cli/tailnet.ts";
import { admittedOnTcp } from "../tailnet/policy/on-nodes.ts";

/** It reports a problem instead of throwing it, because the setup itself is over. */
export async function outageNotes(cluster: Cluster): Promise<string[]> {
  let plans: readonly OutagePlan[] = [];
  await obstacleOf(async () => {
    plans = await readOutagePlans(cluster);
  });
  if (plans.length === 0) return ["In an outage, tailmox status tells you what to do."];
  const nodes = new Map(plans.map(({ on }) => [on.node, on]));
  const access = await Promise.all([...nodes.values()].map((on) => accessNotes(cluster, on)));
  return [
    "",
    "Keep these lines where you can read them in an outage.",
    ...plans.flatMap(planLines),
    ...[...new Set(access.flat())].flatMap((line) => wrapMarked(line)),
  ];
}

function planLines(plan: OutagePlan): string[] {
  const { login, status, failover, failback } = outageCommands(plan);
  const rows = alignColumns([
    [login, `# log in to ${plan.on.node}`],
    [status, "# see what is down"],
    [failover, "# start its guests"],
    [failback, "# when it is back"],
  ]);
  return [`If ${plan.title} fails:`, ...rows.map((row) => `  ${row}`)];
}

async function accessNotes(cluster: Cluster, on: OutagePlan["on"]): Promise<string[]> {
  let notes: string[] = [];
  const error = await obstacleOf(async () => {
    notes = await checkAccess(cluster, on);
  });
  return error ? [unknown(on.node, reasonOf(error))] : notes;
}

/** A node knows the rules for packets to itself, so this judges the policy that is in force, whoever wrote it. */
async function checkAccess(cluster: Cluster, { node, address }: OutagePlan["on"]): Promise<string[]> {
  const reader = await cluster.node(node);
  const tailnet = await readTailnet(reader);
  if (tailnet.kind !== "answers") return [unknown(node, "its Tailscale does not answer")];
  const { self, peers } = tailnet.status;
  const rule = `let your device reach ${self.tags[0] ?? address} on TCP 22 in the tailnet policy (tailmox help tailnet)`;
  // A device with a tag belongs to no person.
  const devices = peers.filter(({ tags }) => tags.length === 0);
  if (devices.length === 0)
    return [
      "!! No laptop or phone can reach the nodes through the tailnet, so ssh will not work in an outage.",
      `Fix: install Tailscale on yours. If it has that already, ${rule}.`,
    ];
  const admitted = await admittedOnTcp({ name: node, address, reader }, addressesOf(devices), 22);
  if (!admitted) return [unknown(node, "its packet filter could not be read")];
  const allowed = devices.filter((one) => admitted.includes(one.address ?? ""));
  if (allowed.length === 0)
    return [`!! The tailnet policy blocks ssh to ${node} from ${some(devices)}.`, `Fix: ${rule}.`];

  const sample = allowed.slice(0, MOST_NAMED);
  const sources = addressesOf(sample);
  const [firewall, problems] = await Promise.all([
    readFirewall(cluster.here, node, tailnet.prefs.filtersPackets),
    readLoginProblems(reader, { name: node, address, sources }),
  ]);
  const dropped = lockedOut(
    firewall,
    sources.map((from) => ({ who: from, from })),
  ).map(({ from }) => from);
  if (dropped.length > 0)
    return [
      `!! The Proxmox firewall of ${node} may drop ssh from ${some(sample.filter((one) => dropped.includes(one.address ?? "")))}.`,
      `Fix: add ${listed(dropped)} to its IP set "management".`,
    ];
  const refusal = problems.find(({ id }) => id === "sshd-config");
  if (refusal) return [`!! sshd on ${node} may refuse root from ${some(sample)}.`, `Fix: ${refusal.fix}`];
  return [`The tailnet policy allows ssh from ${some(allowed)}. Try it once, to check your password or key.`];
}

function unknown(node: string, why: string): string {
  return `!! It is not known whether you can log in to ${node}, so try that now: ${why}.`;
}

function addressesOf(devices: readonly TailnetNode[]): string[] {
  return devices.flatMap(({ address }) => address ?? []);
}

const MOST_NAMED = 3;

function some(devices: readonly TailnetNode[]): string {
  const names = devices.slice(0, MOST_NAMED).map(({ name }) => name);
  const more = devices.length - names.length;
  return listed(more > 0 ? [...names, counted(more, "more device")] : names);
}
