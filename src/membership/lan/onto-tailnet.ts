import { distributeNames } from "../../cluster/access/hosts-steps.ts";
import { planLanFallbacks } from "../../cluster/access/lan-fallback.ts";
import { planLanRules } from "../../cluster/access/lan-rule.ts";
import { PUBLISHES_HOSTNAME } from "../../cluster/access/web-interface.ts";
import { type Cluster, openCluster } from "../../cluster/cluster.ts";
import { namesOfAll } from "../../cluster/hosts-file.ts";
import { obstacleOf, throwAll, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { copyProgram, hasProgram, newerThere, programFor } from "../../host/program.ts";
import { PROGRAM, TRY_PORTS } from "../../host/programs.ts";
import { concurrently, pollUntil } from "../../host/run.ts";
import { ensureStep, type Step } from "../../host/step.ts";
import { agreed, type Progress } from "../../host/ui.ts";
import { inTailnetRange } from "../../ip.ts";
import { holdServicePart } from "../../parts/holds.ts";
import { partSteps } from "../../parts/steps.ts";
import { boundNetworks, DATACENTER_CFG } from "../../pve/datacenter.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { readLanRecord, writeLanRecord } from "../../state/records/lan-move.ts";
import { readConnection, readTailnet } from "../../tailnet/cli/tailnet.ts";
import { upThere } from "../remote/remote-up.ts";
import { corosyncOrder } from "../steps/corosync-drop-in.ts";
import { linkEdits, linksIn } from "../steps/link-edits.ts";
import { readLocalHost } from "../up/check-host.ts";
import { planTailnetRules } from "../up/firewall.ts";
import { chooseStartMode } from "../up/start-offer.ts";
import { planStart } from "../up/start-plan.ts";
import type { LocalFacts, UpOptions } from "../up/types.ts";
import { up } from "../up/up.ts";
import {
  applyMove,
  type LanLayout,
  type LanUi,
  type MoveOptions,
  type MovingNode,
  moveLinksStep,
  reachOnLan,
  readLanLayout,
  within,
} from "./nodes.ts";
import { clusterObstacles, linkObstacle, lockouts, nodeObstacles, onNode, risksOf } from "./obstacles.ts";
import { describeTimeouts, replacedTimeouts } from "./timeouts.ts";
import { planVotes } from "./votes.ts";
import { webOnAll } from "./web.ts";

/**
 * Moves this node's running cluster from its LAN onto the tailnet. A second run, on any node, continues an interrupted
 * one; see nodes.ts for the states. It returns the facts about this host, and `isDone`, which is false for a dry run.
 */
export async function moveOntoTailnet(
  host: Host,
  options: MoveOptions,
  ui: LanUi,
): Promise<{ readonly own: LocalFacts; readonly isDone: boolean }> {
  const cluster = openCluster(host);
  const { here } = cluster;
  const { progress } = ui;
  const own = await readLocalHost(here, progress);
  const {
    status,
    conf,
    layout: onLan,
    nodes,
    inTailnet,
    isStaged,
    hosts,
    risks,
  } = await inspect(cluster, own, options, progress);
  const tailnetLink = (all: readonly { name: string; address: string }[]) => [
    { number: 0, addresses: new Map(all.map(({ name, address }) => [name, address])) },
  ];
  const wanted = async () => tailnetLink(await inTheTailnet(nodes));
  const foreseen = tailnetLink([...nodes.map(({ name }) => ({ name, address: "unknown" })), ...inTailnet]);
  const edits = linkEdits(conf, foreseen);
  const timeouts = onLan.timeouts ?? replacedTimeouts(edits.at(-1)?.text ?? conf);
  const layout = { ...onLan, ...(timeouts && { timeouts }) };
  const votes = await planVotes(cluster, conf, nodes);
  const rules = await concurrently(nodes, async ({ name, host }) =>
    planTailnetRules(host, await readTailnet(host), [{ name }], options.tag),
  );
  const start = await planStart(hosts, here, await chooseStartMode(hosts, here, options, ui), options);
  const steps = [
    ...(isStaged ? [] : [...(await copyTailmox(here, nodes, options)), logInAll(here, nodes, options, ui)]),
    ...rules.flatMap(({ steps }) => steps),
    tryPaths(nodes),
    prepareBoot(nodes),
    ...start.steps,
    ...(await planLanRules(nodes)),
    moveLinksStep(cluster, nodes, { to: "tailnet", layout, wanted, edits: edits.length }, ui),
    namesToTailnet(nodes),
    ...votes.steps,
    ...(await partSteps(
      holdServicePart,
      nodes.map(({ host }) => host),
    )),
    ...webOnAll(nodes, options, ui),
    finish(layout),
  ];
  const losses = [
    ...rules.flatMap(({ warnings }) => warnings),
    ...start.losses,
    ...(await lossesOf(here, status, layout, votes.losses)),
  ];
  const plan = {
    title: `Plan: move "${status.name}" onto the tailnet`,
    steps,
    losses,
    risks: [...risks, ...start.risks],
  };
  if (!(await agreed(plan, options, ui))) return { own, isDone: false };
  await applyMove(cluster, status, nodes, steps, ui);
  return { own, isDone: true };
}

/** Inspects the cluster and every node that can be reached, and throws all obstacles in one report. It only reads. */
async function inspect(cluster: Cluster, own: LocalFacts, options: UpOptions, progress: Progress) {
  const { here } = cluster;
  const phase = progress.phase("Cluster", "checking all nodes");
  const [record, status, conf = ""] = await Promise.all([
    readLanRecord(here),
    cluster.status(),
    cluster.corosync.read(),
  ]);
  const isMoving = Boolean(record?.moving);
  const obstacles = [...(await clusterObstacles(status, conf))];
  const isEditable = !obstacles.some((error) => error?.code === "E_COROSYNC_CONF");
  const now = await readLanLayout(here, status, isEditable && !isMoving ? linksIn(conf) : []);
  const layout: LanLayout =
    record && isMoving ? { ...record, members: { ...now.layout.members, ...record.members } } : now.layout;
  const reached = await reachOnLan(cluster, status, layout.members);
  obstacles.push(...(isMoving ? [] : now.obstacles), reached.obstacle);
  const facts = new Map<string, LocalFacts>();
  const unfit = await concurrently(reached.nodes, async ({ name, host }) => {
    const read = async () =>
      facts.set(name, host === here ? own : await readLocalHost(host, within(progress)));
    return onNode(name, await obstacleOf(read));
  });
  const nodes = reached.nodes.flatMap((node): MovingNode[] => {
    const found = facts.get(node.name);
    return found ? [{ ...node, own: found }] : [];
  });
  const where = Object.entries(layout.members)
    .map(([name, { link0 }]) => `${name} (${link0})`)
    .join(", ");
  const inTailnet = await readTailnetNodes(nodes);
  const isStaged = isMoving && inTailnet.length === nodes.length;
  // An offline node explains the links that are down. A move that resumes waits for its links itself.
  const hasAllLinks = !isMoving && status.members.every(({ online }) => online);
  const [onNodes, link, risks] = await Promise.all([
    nodeObstacles(cluster, nodes, inTailnet, options, isStaged),
    hasAllLinks ? linkObstacle(status, conf, nodes) : undefined,
    // The risks were accepted when the move began.
    isMoving ? [] : risksOf(cluster, status, nodes, options),
  ]);
  phase.absent(isMoving ? `an earlier move was interrupted: ${where}` : `on a LAN: ${where}`);
  obstacles.push(...unfit.flat(), link, ...onNodes);
  const hosts = nodes.map(({ name, host }) => ({ name, host, isNew: !isMoving }));
  // Risks alone are left to the plan, where the user can accept them.
  if (obstacles.some(Boolean)) {
    const start = await planStart(hosts, here, options.startWithoutQuorum, options);
    throwAll([...obstacles, ...risks, ...start.risks]);
  }
  return { status, conf, layout, nodes, inTailnet, isStaged, hosts, risks };
}

async function lossesOf(
  here: Host,
  { name }: ClusterStatus,
  { links = [], timeouts }: LanLayout,
  votes: readonly string[],
): Promise<string[]> {
  const networks = boundNetworks((await here.text(DATACENTER_CFG)) ?? "");
  const fewerLinks =
    `!! corosync has ${links.length} links, and afterwards only one, over the tailnet. Hosts at other sites cannot use a LAN link, ` +
    "and a link that only some nodes share can block the whole cluster. The way back restores the links.";
  return [
    `Guests keep running, and "${name}" keeps its quorum. Tailscale traffic between these nodes still uses the LAN.`,
    ...votes,
    "Afterwards the cluster depends on Tailscale: after a boot without internet access, guests start one or two minutes later.",
    ...(timeouts ? [describeTimeouts("tailnet")] : []),
    ...(links.length > 1 ? [fewerLinks] : []),
    ...networks
      .filter((network) => !inTailnetRange(network.split("/")[0] ?? ""))
      .map(
        (network) =>
          `!! The migration network stays set to ${network}. Remove that setting (Datacenter, Options) before you migrate a guest to another site.`,
      ),
    "To undo the move: tailmox up --to-lan",
  ];
}

/** Returns the step that copies this binary to the nodes that have neither it nor a newer one. */
async function copyTailmox(
  here: Host,
  nodes: readonly MovingNode[],
  { version }: UpOptions,
): Promise<Step[]> {
  const found = await concurrently(nodes, async ({ host }) => {
    if (host === here) return [];
    const program = await programFor(host);
    const isThere = (await hasProgram(host, program)) || (await newerThere(host, version)) !== undefined;
    return isThere ? [] : [{ host, program }];
  });
  const lacking = found.flat();
  if (lacking.length === 0) return [];
  const step: Step = {
    name: "tailmox",
    title: `copy tailmox ${version} to ${PROGRAM} on ${lacking.map(({ host }) => host.name).join(", ")}`,
    usually: "usually 5-20 s",
    do: async () => {
      await concurrently(lacking, ({ host, program }) => copyProgram(host, program, version));
      return "copied";
    },
  };
  return [step];
}

export function logInAll(here: Host, nodes: readonly MovingNode[], options: MoveOptions, ui: LanUi): Step {
  const { progress } = ui;
  return {
    name: "Tailscale",
    title: `on each node: install Tailscale if it is missing, and log in with ${options.tag}`,
    // The nodes show no plans of their own, so this is the only warning about the certificate.
    why: [
      "like tailmox up --staging, this also turns off Tailscale settings that would disrupt a cluster",
      ...(options.web === "none"
        ? []
        : [
            `If the tailnet has HTTPS certificates, each node fetches one (--web none prevents that); ${PUBLISHES_HOSTNAME}`,
          ]),
    ].join(". "),
    usually: "usually 10-60 s",
    do: async (_, onProgress) => {
      const logIn = async ({ name, host }: MovingNode) => {
        const there = (message: string) => onProgress(`${name}: ${message}`);
        const visit: Progress["visit"] = (message, url) => progress.visit(`${name}: ${message}`, url);
        const shown = { ...ui, progress: { ...within(progress, there), visit } };
        const flags = [...options.flags, "--staging"];
        const timeoutMs = options.loginTimeoutMs + 300_000;
        const error = await obstacleOf(() =>
          host === here
            ? up(host, { ...options, staging: true, yes: true }, shown)
            : upThere(host, { flags, authKey: options.authKey, timeoutMs, onProgress: there, visit }),
        );
        return onNode(name, error);
      };
      throwAll((await concurrently(nodes, logIn)).flat());
      return (await inTheTailnet(nodes)).map(({ name, address }) => `${name} ${address}`).join(", ");
    },
  };
}

/** corosync's ports are not tested here. The new link tests them while the old one still carries the traffic. */
function tryPaths(nodes: readonly MovingNode[]): Step {
  return {
    name: "connectivity",
    title: "check that all nodes reach each other's SSH and web interface over the tailnet",
    usually: "usually 5 s",
    do: async () => {
      const all = await inTheTailnet(nodes);
      const pairs = all.flatMap((from) => all.filter((to) => to !== from).map((to) => ({ from, to })));
      const tryPair = async ({ from, to }: (typeof pairs)[number]) => {
        const { stdout } = await from.host.run([...TRY_PORTS, "5", to.address, ...PORTS], {
          timeoutMs: 20_000,
        });
        const missing = PORTS.filter((port) => !stdout.split("\n").includes(`${port} open`));
        return missing.map((port) => `${from.name} cannot reach TCP ${port} on ${to.name} (${to.address})`);
      };
      const tryAll = async () => (await Promise.all(pairs.map(tryPair))).flat();
      // A node learns of another a few seconds after that one has logged in.
      const closed = await pollUntil(30_000, 1_000, tryAll, ({ length }) => length === 0);
      if (closed.length > 0) {
        throw new UserError("E_PEER_UNREACHABLE", closed.slice(0, 3).join("; "), {
          likely: "the tailnet policy or a firewall blocks the port; the cluster is still running on its LAN",
          fix: "on this node, find the cause with tailmox tailnet policy check --remote, then run the same command again",
        });
      }
      throwAll(await lockouts(nodes, all));
      return "all ports are open";
    },
  };
}

const PORTS = ["22", "8006"];

/** This step comes before the links, because the power may fail right after they have moved. */
function prepareBoot(nodes: readonly MovingNode[]): Step {
  return {
    name: "boot",
    title: "on each node: start corosync after Tailscale, and fall back to the LAN while the tailnet is down",
    usually: "usually 3 s",
    do: async (here, onProgress) => {
      const all = await inTheTailnet(nodes);
      await concurrently(all, ({ host }) => ensureStep(corosyncOrder(), host, onProgress));
      const fallbacks = await planLanFallbacks(all.map((node) => ({ ...node, shell: node.host })));
      await fallbacks?.do(here, onProgress);
      return "prepared";
    },
  };
}

function namesToTailnet(nodes: readonly MovingNode[]): Step {
  return {
    name: "hosts file",
    title:
      "on one node at a time: put the tailnet addresses in /etc/hosts, restart pve-cluster and renew the certificate",
    why: "so that nodes at other sites can reach it; its LAN address stays available as NAME.lan",
    usually: "usually 15 s per node",
    do: async (_, onProgress) => {
      const all = await inTheTailnet(nodes);
      const listed = all.map(({ name, address }) => ({ name, link0: address }));
      for (const { name, address, dnsName, host } of all) {
        await distributeNames(host, () => namesOfAll({ name, address, dnsName }, listed));
        const step = publishAddress({ node: name, address, renewCertificate: true });
        await ensureStep(step, host, (message) => onProgress(`${name}: ${message}`));
      }
      return "all nodes publish their tailnet address";
    },
  };
}

/** Until this step has run, `tailmox up` on any node resumes the move. */
function finish(layout: LanLayout): Step {
  return {
    name: "finish",
    title: "record that the move is complete, so that hosts can join",
    usually: "usually 1 s",
    do: async (here) => {
      await writeLanRecord(here, { ...layout, moving: null });
      return "recorded";
    },
  };
}

/** Returns the nodes that are in the tailnet, with their addresses there. */
async function readTailnetNodes(nodes: readonly MovingNode[]) {
  const found = nodes.map(async (node) => {
    const tailnet = await readConnection(node.host);
    return tailnet ? [{ ...node, address: tailnet.address, dnsName: tailnet.status.self.dnsName }] : [];
  });
  return (await Promise.all(found)).flat();
}

/** Throws E_TAILSCALE_DOWN unless all nodes are in the tailnet. */
async function inTheTailnet(nodes: readonly MovingNode[]) {
  const found = await readTailnetNodes(nodes);
  const missing = nodes.find(({ name }) => !found.some((node) => node.name === name));
  if (!missing) return found;
  throw new UserError("E_TAILSCALE_DOWN", `${missing.name} has no tailnet address`, {
    likely: "Tailscale was stopped on that node, or has no internet connection",
    fix: `on ${missing.name}, check tailscale status, then run the same command again`,
  });
}
