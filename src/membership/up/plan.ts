import { type HostsFileSpec, hostsFile, hostsTemplate } from "../../cluster/access/hosts-steps.ts";
import { planLanFallbacks } from "../../cluster/access/lan-fallback.ts";
import { planLanName } from "../../cluster/access/lan-name.ts";
import { planLanRule } from "../../cluster/access/lan-rule.ts";
import { editHosts, type HostsEntry, namesOfAll, readBlock, resolveIn } from "../../cluster/hosts-file.ts";
import type { Peer, RingPosition } from "../../cluster/peers.ts";
import { awayIn, formatAway } from "../../cluster/planned-absence.ts";
import { siteOf } from "../../cluster/sites/sites.ts";
import { readHostsManager } from "../../host/cloud-init.ts";
import type { Host } from "../../host/host.ts";
import { ownProgram } from "../../host/run.ts";
import type { Plan, Step } from "../../host/step.ts";
import { holdServicePart } from "../../parts/holds.ts";
import { partSteps } from "../../parts/steps.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import type { Restart } from "../../state/records/before-join.ts";
import { formatOwed, readRecords } from "../../state/records/imports.ts";
import type { StartMode } from "../../state/settings/keys.ts";
import { formerDevices, pruneCommand, type TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import type { ArchiveSurvey } from "../import/archives.ts";
import { guestList, type Merge } from "../import/merge.ts";
import type { Renumbering } from "../import/renumber.ts";
import { renumberWithRestart } from "../import/restart.ts";
import { removeStoppedNode } from "../qdevice/stopped-node.ts";
import { corosyncOrder } from "../steps/corosync-drop-in.ts";
import { createCluster, repairCorosyncKey, setInitialTimeouts } from "../steps/create-cluster.ts";
import { dissolveCluster } from "../steps/dissolve-cluster.ts";
import { armGuardStep, JOIN_UNIT, joinCluster } from "../steps/join-cluster.ts";
import { planSmallMessages } from "../steps/message-size.ts";
import { findNodesLackingNames, updateNodeNames } from "../steps/node-names.ts";
import { offerService } from "../steps/offer-service.ts";
import { assertNoOtherCluster } from "./create-or-join.ts";
import { planExtraLinks } from "./extra-links.ts";
import { planTailnetRules } from "./firewall.ts";
import { formatForecast, type JoinPreview } from "./forecast.ts";
import { planGuests } from "./guests.ts";
import { disarmingHa, joinLockOn } from "./join-lock.ts";
import { contactOf, joinShell, otherShells, shellOn } from "./peers.ts";
import { planQdeviceOfUp } from "./qdevice.ts";
import { noShell } from "./refusal-messages.ts";
import type { Decision } from "./rules.ts";
import { planOwnSite } from "./site.ts";
import { chooseStartMode, readPublicSettings } from "./start-offer.ts";
import { planStart, startScope } from "./start-plan.ts";
import { type KnownPeer, selfIn, type UpContext, type UpOptions } from "./types.ts";
import {
  aloneRisk,
  consequencesOf,
  hasHostsTemplate,
  joinFencingWarnings,
  mergeRisks,
  storageRisks,
} from "./warnings.ts";
import type { WebPlan } from "./web.ts";

interface Findings {
  readonly known: readonly KnownPeer[];
  /** Set if this host joins. */
  readonly join?: JoinPreview | undefined;
  /** Set if this node's address has changed. */
  readonly addressChange?: Step | undefined;
  readonly settings: readonly Step[];
  readonly web: WebPlan;
  /** The answer to the offer of start-without-quorum is kept here for the next round. */
  readonly choice: { startMode?: StartMode | undefined };
}

/** The `first` steps run before the cluster is verified, and the `last` ones after it. `steps` lists both. */
interface UpPlan extends Plan {
  readonly first: readonly Step[];
  readonly last: readonly Step[];
  /** False if the plan only concerns the web interface, Tailscale's settings and the like. */
  readonly changesMembership: boolean;
  /** The part of `losses` that also matters if there are no steps, and therefore no plan is shown. */
  readonly notes: readonly string[];
}

/** Phase 7: combines all remaining work into one plan. It changes nothing. */
export async function planAll(
  context: UpContext,
  decision: PlannedDecision,
  found: Findings,
): Promise<UpPlan> {
  const { host, ui } = context;
  const { known, join, settings, web } = found;
  const member = joinShell(decision, known);
  const qdevice = await planQdeviceOfUp(context, decision, known);
  const membership = await planMembership(context, decision, found, qdevice.isIn);
  const rules = await planFirewall(context, decision, member);
  const notes = [...qdevice.notes, ...rules.warnings];
  const scope = startScope(context, decision, known);
  // The question comes after everything that could refuse the run, and only if the answer can be stored.
  if (decision.kind === "create" || decision.cluster.quorate)
    found.choice.startMode ??= await chooseStartMode(...scope, context.options, ui);
  const start = await planStart(...scope, found.choice.startMode, context.options);
  // An existing node may get its quorum only from the first steps, and a No must not hold up a join.
  const canWait = decision.kind === "already member" || found.choice.startMode === "off";
  const first = [
    ...settings,
    ...rules.steps,
    ...(canWait ? [] : start.steps),
    ...qdevice.first,
    ...membership.steps,
  ];
  const last = await pendingSteps(host, [
    ...qdevice.last,
    ...(canWait ? start.steps : []),
    await planOwnSite(context, decision.kind === "create" ? [] : decision.cluster.members, member),
    // An existing node gets the rule once it is known to have quorum.
    ...(decision.kind === "already member" ? await planLanRule(host, context.own.node.name) : []),
    ...(decision.kind === "already member" ? await planLanName(host, context.own.node.name) : []),
    ...web.steps,
    web.service && offerService(web.service),
    decision.kind === "create" ? undefined : await planSiteFallback(context, decision.cluster, known),
    ...(await partSteps(holdServicePart, [host])),
    join?.mesh && member && (await ui.fitTimers?.(member, join.mesh)),
  ]);
  return {
    ...membership,
    losses: [...notes, ...membership.losses, ...start.losses],
    risks: [...(membership.risks ?? []), ...start.risks],
    notes,
    steps: [...first, ...last],
    first,
    last,
    changesMembership: membership.steps.length > 0,
  };
}

/** An existing node opens the firewalls of all nodes, because a new host has to reach each of them. */
function planFirewall(
  { host, own, tailnet, options }: UpContext,
  decision: PlannedDecision,
  member: Host | undefined,
) {
  const cluster = decision.kind === "already member" ? decision.cluster : undefined;
  const nodes = cluster?.quorate === false ? [] : (cluster?.members ?? [own.node]);
  return planTailnetRules(host, { ...tailnet, kind: "answers" }, nodes, options.tag, member);
}

/** Returns the steps that are not done yet. */
async function pendingSteps(host: Host, steps: readonly (Step | undefined)[]): Promise<Step[]> {
  const all = steps.flatMap((step) => step ?? []);
  const isDone = await Promise.all(all.map((step) => step.check?.(host)));
  return all.filter((_, index) => !isDone[index]);
}

/** Plans the steps that make this host a node or complete its setup, with their consequences and risks. */
async function planMembership(
  context: UpContext,
  decision: PlannedDecision,
  { known, join, addressChange }: Findings,
  hasQdevice: boolean,
): Promise<Plan> {
  const { host, own, options } = context;
  const self = selfIn(context);
  const joins = decision.kind === "join" ? decision : undefined;
  const imports = joins && (await planGuests(context, joins, known));
  const assertStillFirst = () => assertNoOtherCluster(context, known);
  const input = { host, self, known, options, ringPosition: join?.ringPosition, ...imports, addressChange };
  const steps = await planSteps(decision, { ...input, assertStillFirst });
  const title = `Plan for ${own.node.name}${decision.kind === "create" ? ` (creates the cluster: ${decision.why})` : ""}`;
  if (steps.length === 0) return { title, steps, losses: [] };
  // An existing node has the cluster's storages, which were checked when the cluster was formed.
  const isRenamed = decision.kind !== "already member" && steps.some(({ code }) => code === "hosts-file");
  const members = joins?.cluster.members ?? [];
  const member = joinShell(decision, known);
  const named = [
    ...(isRenamed ? await storageRisks(host, namesOfAll(self, members)) : []),
    ...(joins && imports ? mergeRisks(imports.merge, joins.cluster.name) : []),
  ];
  const isAccepted = ({ name }: (typeof named)[number]) => options.acceptRisks.includes(name);
  const isMeant = decision.kind !== "create" || !decision.alone || options.create;
  const owed = imports?.owed ?? (decision.kind === "create" ? (await readRecords(host)).map(formatOwed) : []);
  const consequences = await consequencesOf(
    host,
    self,
    decision,
    imports?.merge,
    formatImportedGuests(input),
  );
  const planned = joins && member && { host, member, node: self.name, cluster: joins.cluster };
  const callersLines =
    planned && (await context.ui.beforeJoin?.({ ...planned, renumberings: imports?.renumberings ?? [] }));
  return {
    title,
    steps,
    forecast: join && formatForecast(join, hasQdevice),
    losses: [
      ...(joins && !joins.confirmed ? [unconfirmedWarning(joins.through)] : []),
      ...consequences,
      ...formatAway(awayIn({ members })),
      ...owed,
      ...(imports?.warnings ?? []),
      ...(callersLines ?? []),
      ...(joins ? await joinFencingWarnings(member, joins.cluster, self.name, hasQdevice) : []),
      ...named.filter(isAccepted).map(({ error }) => `!! ${error.message}.`),
      ...(addressChange ? oldDeviceWarning(context.tailnet.status) : []),
    ],
    risks: [
      ...named.filter((risk) => !isAccepted(risk)).map(({ error }) => error),
      ...(isMeant ? [] : [aloneRisk(options.tag)]),
    ],
  };
}

/** Plans the LAN fallback for all nodes that share a LAN, even if this host is not one of them. */
async function planSiteFallback(
  context: UpContext,
  { members }: ClusterStatus,
  known: readonly KnownPeer[],
): Promise<Step | undefined> {
  const { host } = context;
  const self = selfIn(context);
  const others = members
    .filter(({ name }) => !sameName(name, self.name))
    .map(async (member) => {
      const shell = member.online ? await shellOn(host, known)(member) : undefined;
      return {
        name: member.name,
        address: member.link0,
        shell: typeof shell === "string" ? undefined : shell,
      };
    });
  const all = [{ ...self, shell: host }, ...(await Promise.all(others))];
  const reader = all.find(({ name, shell }) => shell && members.some((one) => one.name === name))?.shell;
  const settings = await readPublicSettings(reader);
  return planLanFallbacks(all.map((node) => ({ ...node, site: siteOf(settings, node.name) })));
}

/** A host that logs in again gets a different tailnet name as long as its old device exists. */
function oldDeviceWarning(status: TailnetStatus): string[] {
  return formerDevices(status, status.self).map(
    (old) =>
      `!! This node is named ${status.self.name} in the tailnet, because its old device ${old.name} still exists. ` +
      `Fix, after this run: ${pruneCommand(old)}`,
  );
}

function unconfirmedWarning({ name, address, hostKey = "" }: Peer): string {
  return (
    `No other node confirms that ${name} (${address}) is in this cluster. Check its SSH host key: ${hostKey} ` +
    `(to compare, run on ${name}: ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub)`
  );
}

type PlannedDecision = Extract<Decision, { kind: "create" | "join" | "already member" }>;

interface PlanInput {
  readonly host: Host;
  /** This host's name and address, as the other nodes will know them. */
  readonly self: HostsEntry;
  readonly known: readonly KnownPeer[];
  readonly options: Pick<UpOptions, "clusterName" | "waitMs" | "joinTimeoutMs">;
  /** The position of a joining host in the ring. */
  readonly ringPosition?: RingPosition | undefined;
  /** What a join imports, and the guests that are renumbered before it. */
  readonly merge?: Merge | undefined;
  readonly archives?: ArchiveSurvey | undefined;
  readonly renumberings?: readonly Renumbering[] | undefined;
  readonly restarts?: readonly Restart[] | undefined;
  /** Set if this node's address has changed. */
  readonly addressChange?: Step | undefined;
  /** Throws E_CLUSTER_CHANGED if another host has created a cluster in the meantime. */
  readonly assertStillFirst: () => Promise<void>;
}

/** Returns the steps for a decision that are not done yet, in order. */
export async function planSteps(decision: PlannedDecision, input: PlanInput): Promise<Step[]> {
  return pendingSteps(input.host, await allSteps(decision, input));
}

async function allSteps(decision: PlannedDecision, input: PlanInput): Promise<Step[]> {
  const { host, self, known, options } = input;
  const { name: node, address } = self;
  const reach = shellOn(host, known);
  if (decision.kind === "already member") {
    const { cluster } = decision;
    const lackedBy = await findNodesLackingNames(node, cluster.members, reach);
    const published = cluster.members.find(({ name }) => sameName(name, node))?.published;
    return [
      corosyncOrder(),
      ...(input.addressChange ? [input.addressChange] : []),
      repairCorosyncKey(cluster),
      setInitialTimeouts({ ...self, cluster, waitMs: options.waitMs }),
      // A node has nothing to gain from a refusal because of cloud-init, which doctor reports.
      ...((await readHostsManager(host)).kind === "template"
        ? await hostsSteps(host, self, cluster.members)
        : [hostsFile(await hostsSpec(host, self, cluster.members))]),
      // In a cluster that was created manually, a node often advertises its LAN address.
      ...(published === undefined || published === address
        ? []
        : [publishAddress({ node, address, renewCertificate: true })]),
      updateNodeNames({ ...self, node, lackedBy, reach }),
    ];
  }
  if (decision.kind === "create") {
    const { clusterName } = options;
    return [
      corosyncOrder(),
      ...(await planLanRule(host, node)),
      ...(await hostsSteps(host, self, [])),
      publishAddress({ node, address, renewCertificate: true }),
      createCluster({ node, address, clusterName, assertStillFirst: input.assertStillFirst }),
    ];
  }
  const { cluster, through, leaves } = decision;
  const { shell, hostKey, ask } = contactOf(through, known).contact;
  if (!shell || !hostKey) throw noShell(through);
  const contacts = known.map(({ peer, contact }) => ({ name: peer.name, address: peer.address, ...contact }));
  const plainLock = joinLockOn(self, cluster, contacts, options);
  const lock = cluster.qdevice ? disarmingHa(plainLock, shell) : plainLock;
  const { joinTimeoutMs } = options;
  return [
    corosyncOrder(),
    ...(leaves ? [dissolveCluster({ node, address, cluster: leaves, waitMs: options.waitMs })] : []),
    // The join imports the rule with the host's other settings.
    ...(await planLanRule(host, node, shell)),
    ...(await hostsSteps(host, self, cluster.members)),
    ...(input.renumberings?.length
      ? [renumberWithRestart(node, input.renumberings, input.restarts ?? [])]
      : []),
    // The join creates a new certificate anyway (docs/dev/facts/proxmox.md#name-and-address).
    publishAddress({ node, address, renewCertificate: false }),
    ...(await planExtraLinks(cluster, shell, reach, plainLock)),
    ...(await planSmallMessages(cluster, shell, reach, async (work, onProgress) => {
      await plainLock.take(onProgress);
      await work().finally(plainLock.release);
    })),
    armGuardStep(
      { node, cluster: cluster.name, unit: JOIN_UNIT, joinTimeoutMs, program: ownProgram() },
      lock,
    ),
    joinCluster({
      ...{ cluster, through, node, address, hostKey, lock },
      ...(input.ringPosition && { ringPosition: input.ringPosition }),
      importedGuests: formatImportedGuests(input),
      archives: input.archives,
      member: shell,
      others: otherShells(shell, known),
      readCluster: ask,
      removeFromCluster: () => removeStoppedNode(shell, self),
      timeoutMs: joinTimeoutMs,
    }),
    updateNodeNames({ ...self, node, reach, lock }),
  ];
}

/** Lists the imported guests by the VMIDs that they will have. */
function formatImportedGuests({
  merge,
  renumberings = [],
}: Pick<PlanInput, "merge" | "renumberings">): string | undefined {
  const numberOf = (id: string) => renumberings.find(({ from }) => `${from}` === id)?.to ?? id;
  return guestList((merge?.guests ?? []).map(({ id }) => `${numberOf(id)}`));
}

/** Returns the steps that add all node names to /etc/hosts and to cloud-init's template. */
async function hostsSteps(host: Host, self: HostsEntry, members: readonly ClusterNode[]): Promise<Step[]> {
  const spec = await hostsSpec(host, self, members);
  if (!(await hasHostsTemplate(host))) return [hostsFile(spec)];
  const entries = readBlock(editHosts(spec.text, spec.entries)) ?? spec.entries;
  return [hostsFile(spec), hostsTemplate({ entries })];
}

async function hostsSpec(
  host: Host,
  self: HostsEntry,
  members: readonly ClusterNode[],
): Promise<HostsFileSpec & { readonly text: string }> {
  const text = (await host.text("/etc/hosts")) ?? "";
  const { name: node, address } = self;
  return { text, node, address, before: resolveIn(text, node)[0], entries: namesOfAll(self, members) };
}
