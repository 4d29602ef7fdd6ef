import { isIPv4 } from "node:net";
import type { Cluster } from "../../cluster/cluster.ts";
import { assertSameNodes } from "../../cluster/membership.ts";
import { withShownLock } from "../../cluster/shown-lock.ts";
import {
  fencingWarnings,
  formatMayFail,
  formatVoters,
  formatVotes,
  spareOf,
  type Votes,
  votesNow,
  votesOfVoters,
} from "../../cluster/votes.ts";
import { combined, obstacleOf, UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import { backupPath, type Host } from "../../host/host.ts";
import { packageSteps } from "../../host/packages.ts";
import { RECEIVE_STREAM } from "../../host/programs.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { isThere } from "../../pve/backups.ts";
import { qdeviceAddress, withQdevice, withVotes } from "../../pve/corosync/conf.ts";
import { QDEVICE_DIR, QNETD_PORT } from "../../pve/corosync/qdevice.ts";
import { networkCardsOf, parseGuestConfig } from "../../pve/guests/config.ts";
import { readConfigFiles } from "../../pve/guests/guest.ts";
import { HA_RESOURCES, hasHaResources } from "../../pve/ha/resources.ts";
import { noCluster } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { primaryOf } from "../../pve/quorum.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import { QDEVICE_RECORD } from "../../state/records/qdevice.ts";
import { DEFAULT_TAG, readTailnet } from "../../tailnet/cli/tailnet.ts";
import { backupStep } from "../shared-steps.ts";
import { setVotes, withoutPrimary } from "./second-vote.ts";
import { planQdeviceSite } from "./site.ts";
import {
  assertPortOpen,
  CONNECT_S,
  enableQdevice,
  makeCertificates,
  type QdeviceHost,
  readWholeCluster,
  removeQdevice,
  untilVoting,
} from "./steps.ts";
import { expiryWarnings } from "./tailscale.ts";

interface AddOptions extends Consent {
  /** The address at which the nodes reach the QDevice host. The default is its tailnet address. */
  readonly address: string | undefined;
  readonly acceptRisks: readonly "guest"[];
}

/** The `result` of `tailmox qdevice add --json` and `tailmox qdevice remove --json`. */
export interface QdeviceResult {
  readonly outcome: "added" | "removed" | "nothing to do" | "dry run";
  readonly cluster: string;
  /** The address of the QDevice host, or null if there is none. */
  readonly address: string | null;
  readonly votes: { readonly before: Votes; readonly after: Votes };
  /** Which side keeps quorum in a network partition. */
  readonly sides: readonly string[];
  /** What the plan of `qdevice add` says about the host's site and key. */
  readonly warnings?: readonly string[];
  /** The directory of the configuration backup, or null if nothing was changed. */
  readonly copies: string | null;
}

/**
 * Gives an even number of nodes one more vote, from a host outside the cluster. A second run starts from the
 * beginning, unless every node already gets the vote (docs/dev/facts/proxmox.md#third-vote).
 */
export async function addQdevice(
  cluster: Cluster,
  there: Host,
  options: AddOptions,
  ui: Ui,
): Promise<QdeviceResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const { status, conf } = await readCluster(cluster);
  if (status.members.length % 2 === 1) throw isOdd(status);
  phase.ok(`"${status.name}", ${formatVotes(votesNow(status))}`);
  const checking = ui.progress.phase("QDevice", `checking ${there.name}`);
  const { address, guest } = await assertFit(cluster.here, there, status, options);
  const qdevice = { host: there, address };
  const present = qdeviceAddress(conf);
  if (present !== undefined && present !== qdevice.address) throw hasAnother(present);
  // This throws if the file cannot be edited.
  withQdevice(conf, qdevice.address);
  const nodes = await reachAll(cluster, status);
  const primary = primaryOf(status.members, status.qdevice)?.name;
  const voters = [...withoutPrimary(status), { name: there.name, votes: 1, online: true }];
  const result = {
    cluster: status.name,
    address: qdevice.address,
    votes: { before: votesNow(status), after: votesOfVoters(voters) },
    sides: sidesOf(status, there.name),
    copies: null,
  };
  if (present !== undefined && (await untilVoting(nodes, 0)).length === 0) {
    checking.ok(`${there.name} is already the QDevice, and its vote reaches every node`);
    return { outcome: "nothing to do", ...result };
  }
  checking.update(`testing TCP ${QNETD_PORT} from each node (usually 8 s)`);
  const packages = await planPackages(qdevice, nodes);
  await assertReachable(qdevice, nodes);
  const equalConf = primary === undefined ? conf : withVotes(conf, primary, 1);
  const site = await planQdeviceSite(cluster, equalConf, qdevice, guest);
  const warnings = [...site.warnings, ...(await expiryWarnings(there, address))];
  checking.ok(`${there.name}, ${qdevice.address}; every node can reach TCP ${QNETD_PORT}`);
  const copies = backupPath("vote-add");
  const plan = {
    command: `qdevice add ${there.name}`,
    title: `Plan to add a QDevice to "${status.name}"`,
    steps: [
      backupStep(copies, "/etc/pve and /etc/corosync"),
      ...packages,
      makeCertificates(qdevice, nodes, status.name),
      ...replacingPrimary(cluster, primary, nodes, enableQdevice(cluster, qdevice, nodes)),
      ...site.steps,
    ],
    forecast: `Votes afterwards: ${formatVoters(voters)}.`,
    losses: [...result.sides, ...warnings],
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result, warnings };
  await applyLocked(cluster, status, nodes, plan.steps, ui);
  const silent = await untilVoting(nodes, 10_000);
  if (silent.length === 0) return { outcome: "added", ...result, warnings, copies };
  throw new UserError("E_VERIFY_FAILED", `the vote of ${there.name} no longer reaches ${silent.join(", ")}`, {
    likely: `${there.name} or its internet connection has just gone down`,
    fix: "on this node, run tailmox doctor, or remove the QDevice again with tailmox qdevice remove",
  });
}

/** The second vote goes as late as possible, and comes back if the QDevice was rolled back. */
function replacingPrimary(
  cluster: Cluster,
  primary: string | undefined,
  nodes: readonly Host[],
  enable: Step,
): Step[] {
  if (primary === undefined) return [enable];
  const votes = (count: 1 | 2) => setVotes(cluster, primary, count, async () => nodes);
  const enableOrRestore: Step["do"] = (host, onProgress) =>
    enable.do(host, onProgress).catch(async (error: unknown) => {
      if (!(error instanceof UserError) || (await cluster.status()).qdevice) throw error;
      const cause = await obstacleOf(() => votes(2).do(host, onProgress));
      if (!cause) throw error;
      const fix = `once both nodes are online: tailmox config set primary-site ${primary}`;
      throw combined(
        error,
        new UserError("E_VOTE", `${primary} has lost its second vote`, { likely: cause.message, fix }),
      );
    });
  return [
    { ...votes(1), why: "the QDevice replaces the primary site" },
    { ...enable, do: enableOrRestore },
  ];
}

/** Removes the QDevice, whoever set it up, and whatever a failed attempt has left. */
export async function removeQdeviceHere(cluster: Cluster, options: Consent, ui: Ui): Promise<QdeviceResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const { status, conf } = await readCluster(cluster);
  const address = qdeviceAddress(conf);
  withQdevice(conf, undefined);
  const nodes = await reachAll(cluster, status);
  const before = votesNow(status);
  const voters = status.members;
  const after = votesOfVoters(voters);
  const result = { cluster: status.name, address: address ?? null, votes: { before, after }, copies: null };
  const isClean = address === undefined && !(await hasLeftovers(cluster, nodes));
  phase.ok(`"${status.name}", ${formatVotes(before)}; ${address ? `QDevice at ${address}` : "no QDevice"}`);
  if (isClean) return { outcome: "nothing to do", ...result, sides: [] };
  const copies = backupPath("vote-remove");
  const plan = {
    command: "qdevice remove",
    title: `Plan to remove the QDevice from "${status.name}"`,
    steps: [backupStep(copies, "/etc/pve and /etc/corosync"), removeQdevice(cluster, nodes)],
    forecast: `Votes afterwards: ${formatVoters(voters)}.`,
    losses: fencingWarnings(
      address !== undefined && hasHaResources(await cluster.here.text(HA_RESOURCES)),
      voters,
    ),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result, sides: [] };
  await applyLocked(cluster, status, nodes, plan.steps, ui);
  const isRemoved = qdeviceAddress((await cluster.corosync.read()) ?? "") === undefined;
  if (isRemoved) return { outcome: "removed", ...result, sides: [], copies };
  throw new UserError("E_VERIFY_FAILED", "corosync.conf still lists a QDevice", {
    likely: "another program changed it at the same time",
    fix: "run tailmox qdevice remove on this node again",
  });
}

async function readCluster(cluster: Cluster): Promise<{ status: ClusterStatus; conf: string }> {
  const local = await readLocalNode(cluster.here);
  const status = await readWholeCluster(cluster);
  if (!status.members.some(({ name }) => sameName(name, local.name))) throw noCluster(local.name);
  return { status, conf: (await cluster.corosync.read()) ?? "" };
}

/** Connects to all nodes, including this one. Throws E_MEMBER_UNREACHED. */
async function reachAll(cluster: Cluster, status: ClusterStatus): Promise<readonly Host[]> {
  const nodes = await cluster.nodes(status.members.map(({ name, link0 }) => ({ name, address: link0 })));
  return [...nodes.values()];
}

/** Checks the QDevice host, and returns its address and, if it is a guest, its VMID. Throws E_VOTE_HOST or E_RISK. */
async function assertFit(
  here: Host,
  there: Host,
  status: ClusterStatus,
  { address, acceptRisks }: AddOptions,
): Promise<{ readonly address: string; readonly guest: string | undefined }> {
  const [links, tailnet, own, apt, nested] = await Promise.all([
    there.run(["ip", "-json", "address", "show"], { timeoutMs: 10_000 }),
    readTailnet(there),
    readTailnet(here),
    there.run(["dpkg-query", "-W", "apt"], { timeoutMs: 10_000 }),
    guestsWithMac(here),
  ]);
  const unfit = (what: string, why: { likely: string; fix: string }) =>
    new UserError("E_VOTE_HOST", `${there.name} ${what}`, why);
  const node = status.members.find(({ link0 }) => links.stdout.includes(`"${link0}"`));
  if (node) {
    throw unfit(`is a node of "${status.name}"`, {
      likely: "a node already has a vote; the QDevice must run on a host outside the cluster",
      fix: "use a host at another site, such as a VPS or a Raspberry Pi",
    });
  }
  if (apt.exitCode !== 0) {
    throw unfit("does not have apt", {
      likely:
        "it does not run Debian, Ubuntu or Raspberry Pi OS, and tailmox installs corosync-qnetd with apt",
      fix: `use another host, or a Debian container on ${there.name}`,
    });
  }
  const self = tailnet.kind === "answers" ? tailnet.status.self : undefined;
  // Of a node with several tags, it is unknown which one was given with --tag.
  const [onlyTag, ...otherTags] = own.kind === "answers" ? own.status.self.tags : [];
  const tag = onlyTag !== undefined && otherTags.length === 0 ? onlyTag : DEFAULT_TAG;
  if (self?.tags.includes(tag)) {
    throw unfit(`has the tag ${tag}`, {
      likely: "the nodes would treat it as an unreachable Proxmox host, and refuse new nodes",
      fix: "replace that tag by another, such as tag:qdevice: in the admin console (Machines > Edit ACL tags), or on the Headscale server with headscale nodes tag",
    });
  }
  const guest = [...nested].find(([mac]) => links.stdout.toLowerCase().includes(`"${mac}"`))?.[1];
  if (guest !== undefined && !acceptRisks.includes("guest")) {
    throw new UserError("E_RISK", `${there.name} is guest ${guest} of this cluster`, {
      likely: "it goes down together with its node, so two votes are lost at once",
      fix: "use a host outside the cluster. To use this guest anyway, add --accept-risk guest",
    });
  }
  const found = address ?? self?.address;
  if (found !== undefined && isIPv4(found)) return { address: found, guest };
  throw unfit("has no tailnet address", {
    likely: "Tailscale is not running on it, or is not logged in",
    fix:
      `on ${there.name}, run tailscale up --advertise-tags=tag:qdevice (for Headscale, add --login-server URL), ` +
      "or give the address at which the nodes can reach it with --address ADDRESS",
  });
}

/** The VMID for each MAC address of the cluster's guests. The addresses are in lower case. */
async function guestsWithMac(here: Host): Promise<Map<string, string>> {
  const names = await here.list("/etc/pve/nodes");
  const files = (await Promise.all(names.map((node) => readConfigFiles(here, node)))).flat();
  return new Map(
    files.flatMap(({ id, text }) => {
      const config = parseGuestConfig(text);
      const cards = [config.settings, ...config.sections.values()].flatMap((settings) =>
        networkCardsOf({ settings }),
      );
      return cards.flatMap(({ mac }) => (mac === undefined ? [] : [[mac, id] as const]));
    }),
  );
}

function planPackages({ host }: QdeviceHost, nodes: readonly Host[]): Promise<Step[]> {
  const ofNodes = nodes.map((node) => [node, ["corosync-qdevice"]] as const);
  return packageSteps(new Map<Host, readonly string[]>([[host, ["corosync-qnetd"]], ...ofNodes]), "E_VOTE");
}

/** corosync-qnetd may not be installed yet, so a temporary listener accepts the test connections. */
async function assertReachable(qdevice: QdeviceHost, nodes: readonly Host[]): Promise<void> {
  // It expects a sender that does not exist, so it closes every connection at once.
  const listener = [...RECEIVE_STREAM, "0.0.0.0", `${QNETD_PORT}`, "0.0.0.0", `${CONNECT_S + 1}`] as const;
  const listening = qdevice.host.run(listener, { timeoutMs: 20_000 });
  await assertPortOpen(qdevice, nodes).finally(() => listening);
}

function applyLocked(
  cluster: Cluster,
  status: ClusterStatus,
  reached: readonly Host[],
  steps: readonly Step[],
  { progress }: Ui,
): Promise<void> {
  const blocked = `joins to "${status.name}"`;
  const lock = { purpose: "is changing the QDevice", blocked, nodes: status.members, reached };
  return withShownLock(cluster, progress, lock, async () => {
    await assertSameNodes(cluster.here, status.members);
    await readWholeCluster(cluster);
    await applySteps(cluster.here, steps, progress);
    // A run that was killed may have left HA disarmed.
    await cluster.ha.armAgain(() => undefined);
  });
}

/** A failed attempt leaves certificates, and a QDevice that is set aside also has a record. */
async function hasLeftovers({ here }: Cluster, nodes: readonly Host[]): Promise<boolean> {
  if ((await here.text(QDEVICE_RECORD)) !== undefined) return true;
  return (await Promise.all(nodes.map((node) => isThere(node, QDEVICE_DIR)))).includes(true);
}

/** Describes which side keeps quorum in a network partition (measured: docs/dev/facts/proxmox.md#third-vote). */
function sidesOf({ members }: ClusterStatus, qdevice: string): string[] {
  const [first, second] = members;
  const isPair = members.length === 2;
  const [one, other] = isPair
    ? [first?.name, second?.name]
    : [`the half with ${first?.name}`, "the other half"];
  return [
    `If the ${isPair ? "nodes" : "two halves"} lose contact and both reach ${qdevice}, ${one} keeps quorum, and ${other} is read-only until they reconnect.`,
    `If only one side reaches ${qdevice}, that side keeps quorum. Writes to /etc/pve then pause once, until corosync has detected the failure.`,
  ];
}

function isOdd({ name, members }: ClusterStatus): UserError {
  const { length } = members;
  const why = length === 1 ? "a single node always has quorum" : formatMayFail(spareOf(members));
  return new UserError(
    "E_VOTE_ODD",
    `"${name}" has ${counted(length, "node")} and does not need a QDevice: ${why}`,
    {
      likely:
        "a QDevice only helps an even number of nodes; with an odd number it is just one more thing that can fail",
      fix: "no action is needed; tailmox help qdevice explains when a QDevice is worthwhile",
    },
  );
}

function hasAnother(address: string): UserError {
  return new UserError("E_VOTE_THERE", `the cluster already has a QDevice, at ${address}`, {
    likely: "corosync supports only one QDevice",
    fix: "to replace it, run tailmox qdevice remove on this node, then run the same command again",
  });
}
