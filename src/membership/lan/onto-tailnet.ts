import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { copyProgram, hasProgram, newerThere, programFor } from "../../host/program.ts";
import { PROGRAM, TRY_PORTS } from "../../host/programs.ts";
import { concurrently, pollUntil } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { ensureStep } from "../../host/step.ts";
import { agreed, type Progress } from "../../host/ui.ts";
import { inTailnetRange } from "../../ip.ts";
import { openCluster } from "../../pve/cluster.ts";
import { boundNetworks, DATACENTER_CFG } from "../../pve/datacenter.ts";
import { namesOfAll } from "../../pve/hosts-file.ts";
import { distributeNames } from "../../pve/hosts-steps.ts";
import { planLanRules } from "../../pve/lan-rule.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { readLanRecord, writeLanRecord } from "../../pve/state/lan-move.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { PUBLISHES_HOSTNAME } from "../../pve/web-interface.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { upThere } from "../remote/remote-up.ts";
import { corosyncOrder } from "../steps/corosync-drop-in.ts";
import { planLanFallbacks } from "../steps/lan-fallback.ts";
import { localRisks, readLocalHost } from "../up/check-host.ts";
import { assertNotLockedOut } from "../up/lockout.ts";
import type { LocalFacts, UpOptions } from "../up/types.ts";
import { up } from "../up/up.ts";
import { hasHostsTemplate, storageRisks } from "../up/warnings.ts";
import {
  applyMove,
  type LanNode,
  type LanUi,
  lanAddressesOf,
  lanLinks,
  moveLinksStep,
  reachOnLan,
  readMovable,
  recorded,
} from "./nodes.ts";

interface MoveOptions extends UpOptions {
  /** The flags for `tailmox up` on the other nodes. */
  readonly flags: readonly string[];
}

type MovingNode = LanNode & { readonly own: LocalFacts };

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
  const phase = progress.phase("Cluster", "checking all nodes");
  const record = await readLanRecord(here);
  const isMoving = Boolean(record?.moving);
  const status = await readMovable(cluster, isMoving);
  const known = await concurrently(status.members, async (node) => {
    const noted = isMoving ? record?.members[node.name] : undefined;
    return [node.name, noted ?? (await lanAddressesOf(here, node))] as const;
  });
  const nodes = await concurrently(await reachOnLan(cluster, Object.fromEntries(known)), async (node) => ({
    ...node,
    own: node.host === here ? own : await readLocalHost(node.host, within(progress, ignore)),
  }));
  const where = nodes.map(({ name, lan }) => `${name} (${lan.link0})`).join(", ");
  phase.absent(isMoving ? `an earlier move was interrupted: ${where}` : `on a LAN: ${where}`);

  const inTailnet = await readTailnetNodes(nodes);
  const isStaged = isMoving && inTailnet.length === nodes.length;
  await assertAccess(nodes, inTailnet);
  const wanted = async () => new Map((await inTheTailnet(nodes)).map(({ name, address }) => [name, address]));
  const steps = [
    ...(isStaged ? [] : [...(await copyTailmox(here, nodes, options)), logInAll(here, nodes, options, ui)]),
    tryPaths(nodes),
    prepareBoot(nodes),
    ...(await planLanRules(nodes)),
    moveLinksStep(cluster, nodes, { to: "tailnet", origin: lanLinks(nodes), wanted }),
    namesToTailnet(nodes),
  ];
  const plan = {
    title: `Plan: move "${status.name}" onto the tailnet`,
    steps,
    losses: await lossesOf(here, status),
    // The risks were accepted when the move began.
    risks: isMoving ? [] : await risksOf(nodes, options),
  };
  if (!(await agreed(plan, options, ui))) return { own, isDone: false };
  await applyMove(cluster, status, nodes, steps, ui);
  return { own, isDone: true };
}

async function lossesOf(here: Host, { name }: ClusterStatus): Promise<string[]> {
  const networks = boundNetworks((await here.text(DATACENTER_CFG)) ?? "");
  return [
    `Guests keep running, and "${name}" keeps its quorum. Tailscale traffic between these nodes still uses the LAN.`,
    "Afterwards the cluster depends on Tailscale: after a boot without internet access, guests start one or two minutes later.",
    ...networks
      .filter((network) => !inTailnetRange(network.split("/")[0] ?? ""))
      .map(
        (network) =>
          `!! The migration network stays set to ${network}. Remove that setting (Datacenter, Options) before you migrate a guest to another site.`,
      ),
    "To undo the move: tailmox up --to-lan",
  ];
}

async function risksOf(nodes: readonly MovingNode[], { acceptRisks }: UpOptions): Promise<UserError[]> {
  const names = nodes.map(({ name }) => ({ name, address: "its tailnet address", dnsName: "" }));
  const found = await Promise.all(
    nodes.map(async ({ name, host, own }, index) => {
      // This throws if cloud-init would remove the names again.
      await hasHostsTemplate(host);
      return [...localRisks(own.facts, name), ...(index === 0 ? await storageRisks(host, names) : [])];
    }),
  );
  return found.flat().flatMap(({ name, error }) => (acceptRisks.includes(name) ? [] : [error]));
}

/** Throws E_FIREWALL_LOCKOUT. The access between the nodes can be checked only once all of them are in the tailnet. */
async function assertAccess(nodes: readonly MovingNode[], all: readonly { name: string; address: string }[]) {
  await concurrently(nodes, ({ name, host, own }) => {
    // The move and its way back reach the nodes over the LAN.
    const onLan = nodes.map((node) => ({ name: node.name, address: node.lan.published }));
    const peers = [...onLan, ...(all.length === nodes.length ? all : [])].filter(
      (peer) => peer.name !== name,
    );
    return assertNotLockedOut(host, host, { node: name, resolvesTo: own.facts.resolvesTo }, peers, name);
  });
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
    title: `on each node: install Tailscale if it is missing, log in with ${options.tag}, and serve the web interface on the tailnet`,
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
        try {
          if (host === here) await up(host, { ...options, staging: true, yes: true }, shown);
          else await upThere(host, { flags, authKey: options.authKey, timeoutMs, onProgress: there, visit });
        } catch (error) {
          throw error instanceof UserError
            ? new UserError(error.code, `${name}: ${error.message}`, error)
            : error;
        }
      };
      await concurrently(nodes, logIn);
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
      await assertAccess(nodes, all);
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
    do: async (here, onProgress) => {
      const all = await inTheTailnet(nodes);
      const listed = all.map(({ name, address }) => ({ name, link0: address }));
      for (const { name, address, dnsName, host } of all) {
        await distributeNames(host, () => namesOfAll({ name, address, dnsName }, listed));
        const step = publishAddress({ node: name, address, renewCertificate: true });
        await ensureStep(step, host, (message) => onProgress(`${name}: ${message}`));
      }
      await writeLanRecord(here, { moving: null, members: recorded(nodes) });
      return "all nodes publish their tailnet address";
    },
  };
}

/** Returns the nodes that are in the tailnet, with their addresses there. */
async function readTailnetNodes(nodes: readonly MovingNode[]) {
  const found = nodes.map(async (node) => {
    const facts = await readTailnet(node.host);
    if (facts.kind !== "answers" || facts.status.state !== "Running") return [];
    const { address, dnsName } = facts.status.self;
    return address === undefined ? [] : [{ ...node, address, dnsName }];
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

const ignore = () => undefined;

/** Shows a nested command within one line of this one. Only its current activity is passed on. */
function within(progress: Progress, onProgress: (message: string) => void): Progress {
  const line = { update: onProgress, ok: ignore, absent: ignore, warn: ignore, pause: ignore };
  return { ...progress, phase: () => line, step: () => line, plan: ignore, note: ignore };
}
