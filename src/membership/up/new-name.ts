/** Decides whether this host gets another name before it becomes a node. src/membership/rename/ makes the change. */

import { readHosts } from "../../cluster/access/hosts-steps.ts";
import { resolveIn } from "../../cluster/hosts-file.ts";
import { type Called, findPeer } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import { linesOf, type StepCode } from "../../host/plan.ts";
import type { Plan } from "../../host/step.ts";
import { awaitPeers, visiblePeers } from "../../links/index.ts";
import { sameName } from "../../pve/types.ts";
import { readConnection } from "../../tailnet/cli/tailnet.ts";
import { renameObstacles } from "../rename/obstacles.ts";
import { asRenamed } from "../rename/preview.ts";
import { planRename } from "../rename/rename.ts";
import { followsHostname } from "../steps/rename-device.ts";
import { nameTaken } from "./refusal-messages.ts";
import type { Decision } from "./rules.ts";
import { isAttended, selfIn, type UpContext, type UpOptions } from "./types.ts";
import { stepsFor, type WebPlan } from "./web.ts";

/**
 * Returns the context of this host under the name of --rename, or under a free one if `decision` says that a node has
 * its own. What prevents that rename is added to `obstacles`.
 */
export async function underNewName(
  context: UpContext,
  obstacles: UserError[],
  decision?: Decision,
): Promise<UpContext> {
  const { host, own, options } = context;
  const from = own.node.name;
  let to = options.rename ?? from;
  const refusal = decision?.kind === "refused" ? decision.refusal : undefined;
  // An offline node of this name is usually this host before its reinstallation.
  if (refusal?.why === "name taken" && refusal.listed.online && options.rename === undefined) {
    if (own.membership.kind === "member") throw ownClusterError(from, refusal.cluster.name);
    to = await freeName(context, refusal.cluster.members);
    if (!isAttended(context)) obstacles.push(nameTaken(refusal.cluster, refusal.listed, to));
  }
  if (to === from) return context;
  const rename = { from, to };
  obstacles.push(...(await renameObstacles(host, rename)));
  if (own.membership.kind === "member") return context;
  return {
    ...context,
    host: asRenamed(host, rename),
    own: { ...own, node: { ...own.node, name: to } },
    rename,
  };
}

function ownClusterError(node: string, cluster: string): UserError {
  return new UserError("E_NAME_TAKEN", `"${cluster}" already has a node named ${node}`, {
    likely: "this host has created a cluster of its own, in which it cannot be renamed",
    fix: "run tailmox leave on this host, which keeps its guests, then run the same command again",
  });
}

/** Counts up from pve to pve2, until no node, device or line of /etc/hosts has the name. */
async function freeName({ host, own, tailnet }: UpContext, nodes: readonly { name: string }[]) {
  const hosts = await readHosts(host);
  const taken = [...nodes, ...tailnet.status.peers];
  for (let number = 2; ; number++) {
    const name = `${own.node.name.replace(/\d+$/, "").slice(0, 60)}${number}`;
    if (!taken.some((one) => sameName(one.name, name)) && resolveIn(hosts, name).length === 0) return name;
  }
}

/** A certificate publishes a name, so the plan has to show the one that the device is expected to get. */
export function webAfterRename(context: UpContext, plan: WebPlan): WebPlan {
  const { rename, tailnet, options } = context;
  const { name, hostName = "", dnsName } = tailnet.status.self;
  const { kind } = plan.web;
  if (!rename || kind === "none" || !sameName(hostName, rename.from) || !followsHostname(name, hostName))
    return plan;
  const page = { ...selfIn(context), dnsName: dnsName.replace(/^[^.]+/, rename.to.toLowerCase()) };
  return { ...plan, steps: stepsFor(kind, page, options) };
}

/** Puts the rename at the start of the plan that was made under the new name. */
export async function withRename(plan: Plan, { host, rename, options }: UpContext): Promise<Plan> {
  if (!rename) return plan;
  const why = `the cluster already has a node ${rename.from}; for another name, answer no and add --rename NAME`;
  return {
    ...plan,
    steps: [
      ...(await planRename(host, rename, options.rename === undefined ? why : undefined)),
      ...plan.steps,
    ],
    losses: [
      `Scripts, monitoring and API clients that name the node ${rename.from} must use ${rename.to} afterwards.`,
      ...plan.losses,
    ],
  };
}

/** Whether the plan after a rename has no consequence that the owner has not accepted before it. */
export function isCoveredBy(accepted: Plan | undefined, plan: Plan): boolean {
  const weighty: StepCode[] = ["renumber-guests", "join-cluster", "create-cluster"];
  const consequences = ({ steps, losses, risks = [] }: Plan) => [
    ...steps.filter(({ code }) => code && weighty.includes(code)).map(({ name }) => name),
    ...steps.filter(({ code }) => code === "certificate").map(({ title }) => title),
    ...linesOf(losses),
    ...risks.map(({ message }) => message),
  ];
  return accepted !== undefined && consequences(plan).every((one) => consequences(accepted).includes(one));
}

/**
 * Lets --join take the hostname of a device that has another tailnet name, such as pve-1. A device declares its hostname
 * itself, and gets the password. It must therefore have the tag, and no other may answer to that name.
 */
export async function resolveHostname({ host, tailnet, options, ui }: UpContext): Promise<UpOptions> {
  const { join, tag, passwords, peerWaitMs: waitMs } = options;
  if (join === undefined) return options;
  const first = visiblePeers(tailnet.status, tag);
  if (first.length === 0 && waitMs > 0) ui.progress.note(`Waiting up to ${waitMs / 1000} s to see ${join}.`);
  const peers = await awaitPeers(host, { tag, first, waitMs }, (all) => all.length > 0);
  if (peers.length === 0) return { ...options, peerWaitMs: 0 };
  const peer = peers.find(({ hostName = "" }) => sameName(hostName, join));
  if (!peer || findPeer(peers, join)) return options;
  const status = first.length > 0 ? tailnet.status : (await readConnection(host))?.status;
  if (!status) return options;
  // The host that is meant may merely lack the tag. A name such as pve-1 already ties a device to that hostname.
  const rivals = peer.name.startsWith(`${join.toLowerCase()}-`) ? peers : status.peers;
  const fitting = rivals.filter(
    ({ name, hostName = "" }) => sameName(name, join) || sameName(hostName, join),
  );
  if (fitting.some(({ address }) => address !== peer.address)) {
    const names = fitting.map(({ name }) => name).join(", ");
    ui.progress.note(`!! Several devices answer to ${join}: ${names}. Give --join the address of one.`);
    return options;
  }
  ui.progress.note(`The device ${peer.name} (${peer.address}) has ${tag} and reports the hostname ${join}.`);
  const called = (one: Called) => (one.address === peer.address ? { ...one, name: join } : one);
  return {
    ...options,
    join: peer.address,
    passwords: {
      ...passwords,
      of: (one) => passwords.of(one) ?? passwords.of(called(one)),
      unusedLines: (all) => passwords.unusedLines(all.map(called)),
    },
  };
}
