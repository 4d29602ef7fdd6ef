/**
 * Chooses, moves and removes the primary site of two nodes without a QDevice. Its node has a second vote, and so has
 * quorum alone. The votes in corosync.conf are the only record of the choice.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { withShownLock } from "../cluster/shown-lock.ts";
import { type Sites, siteWith } from "../cluster/sites/sites.ts";
import { fencingWarnings, formatVoters } from "../cluster/votes.ts";
import { UserError } from "../errors.ts";
import { counted } from "../format.ts";
import { advised } from "../host/advised.ts";
import type { Host } from "../host/host.ts";
import { backupPath } from "../host/host.ts";
import { detail } from "../host/plan.ts";
import { newerThere } from "../host/program.ts";
import { applySteps, type Plan, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { holdServicePart } from "../parts/holds.ts";
import { partSteps } from "../parts/steps.ts";
import { parseCorosyncConf, parseSections, sectionAt, withVotes } from "../pve/corosync/conf.ts";
import { HA_RESOURCES, hasHaResources } from "../pve/ha/resources.ts";
import { primaryOf, withSecondVote } from "../pve/quorum.ts";
import { sameName } from "../pve/types.ts";
import { describeInternetWait } from "../quorum/no-quorum/internet-wait.ts";
import { WAIT_TAG } from "../state/records/no-quorum.ts";
import { QDEVICE_STATE } from "../state/records/qdevice.ts";
import { readSettings } from "../state/settings/settings.ts";
import { VERSION } from "../version.ts";
import { setVotes } from "./qdevice/second-vote.ts";
import { readWholeCluster } from "./qdevice/steps.ts";
import { backupStep } from "./shared-steps.ts";
import { corosyncOrder, hasCurrentDropIn } from "./steps/corosync-drop-in.ts";

type PrimarySite =
  /** `site` is the name of the node if it has no site of its own. */
  | { readonly kind: "chosen"; readonly node: string; readonly site: string }
  | { readonly kind: "possible" }
  | { readonly kind: "impossible"; readonly why: string };

/** It only reads files. */
export async function readPrimarySite(cluster: Cluster): Promise<PrimarySite> {
  const [conf = "", sites] = await Promise.all([cluster.corosync.read(), cluster.sites()]);
  const why = whyImpossible(conf);
  if (why !== undefined) return { kind: "impossible", why };
  const node = primaryOf(parseCorosyncConf(conf)?.nodes ?? [])?.name;
  if (node === undefined) return { kind: "possible" };
  const site = siteWith(sites, node);
  return { kind: "chosen", node, site: site?.nodes.length === 1 ? site.name : node };
}

function whyImpossible(conf: string): string | undefined {
  const { nodes = [], qdevice = false } = parseCorosyncConf(conf) ?? {};
  if (nodes.length !== 2) return `the cluster has ${counted(nodes.length, "node")}`;
  if (qdevice) return "the cluster has a QDevice";
  const keys = [...(sectionAt(parseSections(conf), "quorum")?.keys ?? [])];
  const option = keys.find(([key, value]) => key !== "provider" && value !== "0");
  if (option) return `its corosync.conf sets ${option[0]}`;
  const isUsual = primaryOf(nodes) !== undefined || nodes.every(({ votes }) => votes === 1);
  return isUsual ? undefined : "the votes in its corosync.conf were set by hand";
}

/**
 * `wanted` is a site or a node, or undefined for no primary site. Returns undefined if there is nothing to do. Throws
 * E_USAGE, E_CLUSTER_NOT_WHOLE, E_MEMBER_UNREACHED or E_COROSYNC_CONF.
 */
async function planPrimarySite(cluster: Cluster, wanted: string | undefined): Promise<Plan | undefined> {
  const conf = (await cluster.corosync.read()) ?? "";
  const why = wanted === undefined ? undefined : whyImpossible(conf);
  if (why !== undefined) {
    throw new UserError("E_USAGE", `a primary site is not possible, because ${why}`, {
      likely: "a primary site is for two nodes that have no other way to break a tie",
      fix: "to compare the layouts, run: tailmox help sites",
    });
  }
  const to = wanted === undefined ? undefined : nodeOf(await cluster.sites(), wanted);
  const from = withSecondVote(parseCorosyncConf(conf)?.nodes ?? [])?.name;
  if (from === to) return undefined;
  // This throws if the file cannot be edited.
  withVotes(conf, to ?? from ?? "", 1);
  const { members } = await readWholeCluster(cluster);
  const qdevice = to === undefined ? undefined : await cluster.state(QDEVICE_STATE).read();
  // `up` puts such a QDevice back whatever the votes are.
  if (qdevice?.nodes === members.length) {
    throw new UserError("E_USAGE", `the QDevice at ${qdevice.address} is only set aside`, {
      likely: "a cluster has either a QDevice or a primary site",
      fix: `put it back with ${advised("up")}. Or run tailmox qdevice remove, and then the same command again`,
    });
  }
  const hosts = await cluster.nodes(members.map(({ name, link0 }) => ({ name, address: link0 })));
  const reach = async () => [...hosts.values()];
  const steps: Step[] = [backupStep(backupPath("primary-site"), "/etc/pve and /etc/corosync")];
  if (to !== undefined) steps.push(...(await guardSteps(await reach(), await cluster.node(to))));
  if (from !== undefined) steps.push(setVotes(cluster, from, 1, reach));
  if (to !== undefined) steps.push(setVotes(cluster, to, 2, reach));
  const voters = members.map((node) => ({ ...node, votes: node.name === to ? 2 : 1 }));
  const other = members.find(({ name }) => name !== to)?.name;
  const price = detail(
    `${to} keeps working while ${other} is off or unreachable. While ${to} is away, ${other} is read-only: Proxmox ` +
      `starts and changes no guest there, and HA cannot take over from ${to}. tailmox failover still can.`,
    `While ${to} is away, ${other} is read-only, and HA cannot take over.`,
  );
  const secondStart =
    `!! If ${to} boots after a failover and cannot reach ${other}, its guests run at both sites until those meet. ` +
    `To fail over a guest with shared storage or the tag ${WAIT_TAG}, someone has to unplug ${to}.`;
  return {
    command: `config set primary-site ${wanted ?? "none"}`,
    title: to === undefined ? "Plan to remove the primary site" : `Plan to make ${wanted} the primary site`,
    steps,
    losses: [
      detail(`Votes afterwards: ${formatVoters(voters)}.`),
      ...(to === undefined
        ? []
        : [price, describeInternetWait(await readSettings(cluster.here), to), secondStart]),
      ...fencingWarnings(hasHaResources(await cluster.here.text(HA_RESOURCES)), voters),
    ],
  };
}

/** Shows the plan of `planPrimarySite`, and applies it. A second run finishes an interrupted one. */
export async function setPrimarySite(
  cluster: Cluster,
  wanted: string | undefined,
  consent: Consent,
  ui: Ui,
): Promise<"nothing to do" | "dry run" | "changed"> {
  const conf = (await cluster.corosync.read()) ?? "";
  const plan = await planPrimarySite(cluster, wanted);
  if (!plan) return "nothing to do";
  if (!(await agreed(plan, consent, ui))) return "dry run";
  await withShownLock(cluster, ui.progress, { purpose: "is changing the primary site" }, async () => {
    await cluster.corosync.assertUnchanged(conf);
    await applySteps(cluster.here, plan.steps, ui.progress);
  });
  return "changed";
}

/** A failover stands only if both nodes keep their copies of /etc/pve, and the primary waits for the other at boot. */
async function guardSteps(hosts: readonly Host[], primary: Host): Promise<Step[]> {
  const steps = await partSteps(holdServicePart, hosts, hosts);
  if ((await hasCurrentDropIn(primary)) || (await newerThere(primary, VERSION))) return steps;
  const dropIn: Step = {
    name: "corosync drop-in",
    isSupporting: true,
    title: `let ${primary.name} wait briefly for the other node at boot, before it starts guests`,
    usually: "usually 1 s",
    do: (_, onProgress) => corosyncOrder().do(primary, onProgress),
  };
  return [...steps, dropIn];
}

function nodeOf({ all, votes }: Sites, wanted: string): string {
  const names = [...votes.keys()];
  const site = all.find(({ name }) => sameName(name, wanted));
  const node = names.find((name) => sameName(name, wanted)) ?? (site?.nodes.length === 1 && site.nodes[0]);
  if (node) return node;
  throw new UserError("E_USAGE", "invalid value for primary-site", {
    likely: site ? `both nodes are at the site ${site.name}` : "there is no site or node with that name",
    fix: `give one of: ${[...new Set([...all.flatMap(({ name, nodes }) => (nodes.length === 1 ? name : [])), ...names]), "none"].join(", ")}`,
  });
}
