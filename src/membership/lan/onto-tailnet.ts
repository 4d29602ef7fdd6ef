import { UserError } from "../../errors.ts";
import { type Host, PROGRAM, TRY_PORTS } from "../../host/host.ts";
import { copyProgram, hasProgram, newerThere, programFor } from "../../host/program.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { agreed, type Progress } from "../../host/ui.ts";
import { inTailnetRange } from "../../ip.ts";
import { boundNetworks } from "../../links/bandwidth/migration.ts";
import { namesOfAll } from "../../pve/hosts-file.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { readLanRecord, writeLanRecord } from "../../pve/state/lan-move.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { PUBLISHES_HOSTNAME } from "../../pve/web-interface.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { upThere } from "../remote/remote-up.ts";
import { corosyncOrder } from "../steps/corosync-order.ts";
import { planLanFallbacks } from "../steps/lan-fallback.ts";
import { distributeNames } from "../steps/names-everywhere.ts";
import { assertNotLockedOut } from "../up/access.ts";
import type { LocalFacts, UpOptions } from "../up/context.ts";
import { localRisks, readLocalHost } from "../up/host.ts";
import { up } from "../up/up.ts";
import { hasHostsTemplate, storageRisks } from "../up/warnings.ts";
import {
  applyMove,
  type LanMember,
  type LanUi,
  lanAddressesOf,
  lanLinks,
  moveOrReturn,
  reachOnLan,
  readMovable,
  recorded,
} from "./nodes.ts";

interface MoveOptions extends UpOptions {
  /** For `tailmox up` on the other members. */
  readonly flags: readonly string[];
}

type Mover = LanMember & { readonly own: LocalFacts };

/**
 * Moves the cluster of this host from its LAN onto the tailnet, with all members, while it runs. Run again, on any
 * member, it goes on where it stopped. Gives what this host is, and whether it was done: not in a dry run.
 */
export async function moveOntoTailnet(
  here: Host,
  options: MoveOptions,
  ui: LanUi,
): Promise<{ readonly own: LocalFacts; readonly isDone: boolean }> {
  const { progress } = ui;
  const own = await readLocalHost(here, progress);
  const phase = progress.phase("Cluster", "checking all nodes");
  const record = await readLanRecord(here);
  const isMoving = Boolean(record?.moving);
  const cluster = await readMovable(here, isMoving);
  const addresses = await Promise.all(
    cluster.members.map(async (member) => {
      const noted = isMoving ? record?.members[member.name] : undefined;
      return [member.name, noted ?? (await lanAddressesOf(here, member))] as const;
    }),
  );
  const known = Object.fromEntries(addresses);
  const members = await Promise.all(
    (await reachOnLan(here, known)).map(async (member): Promise<Mover> => {
      const { host } = member;
      return { ...member, own: host === here ? own : await readLocalHost(host, within(progress, still)) };
    }),
  );
  const where = members.map(({ name, lan }) => `${name} (${lan.link0})`).join(", ");
  phase.absent(isMoving ? `an earlier move was interrupted: ${where}` : `on a LAN: ${where}`);

  const inTailnet = await Promise.all(members.map(({ host }) => tailnetAddress(host)));
  const isStaged = isMoving && !inTailnet.includes(undefined);
  await assertWaysIn(members, inTailnet);
  const steps = [
    ...(isStaged
      ? []
      : [...(await copyTailmox(here, members, options)), logInAll(here, members, options, ui)]),
    tryPaths(members),
    prepareBoot(members),
    linksToTailnet(members),
    namesToTailnet(members),
  ];
  const plan = {
    title: `Plan: move "${cluster.name}" onto the tailnet`,
    steps,
    losses: await lossesOf(here, cluster),
    // They were agreed to when it began.
    risks: isMoving ? [] : await risksOf(members, options),
  };
  if (!(await agreed(plan, options, ui))) return { own, isDone: false };
  await applyMove(here, cluster, members, steps, ui);
  return { own, isDone: true };
}

async function lossesOf(here: Host, { name }: ClusterStatus): Promise<string[]> {
  const networks = boundNetworks((await here.text("/etc/pve/datacenter.cfg")) ?? "");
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

async function risksOf(members: readonly Mover[], { acceptRisks }: UpOptions): Promise<UserError[]> {
  const names = members.map(({ name }) => ({ name, address: "its tailnet address", dnsName: "" }));
  const found = await Promise.all(
    members.map(async ({ name, host, own }, index) => {
      // Throws where cloud-init would take the names away again.
      await hasHostsTemplate(host);
      return [...localRisks(own.facts, name), ...(index === 0 ? await storageRisks(host, names) : [])];
    }),
  );
  return found.flat().flatMap(({ name, error }) => (acceptRisks.includes(name) ? [] : [error]));
}

/** Throws E_FIREWALL_LOCKOUT. What the members need of each other can be judged once all are in the tailnet. */
async function assertWaysIn(members: readonly Mover[], addresses: readonly (string | undefined)[]) {
  const all = members.flatMap(({ name }, index) => {
    const address = addresses[index];
    return address === undefined ? [] : [{ name, address }];
  });
  await Promise.all(
    members.map(({ name, host, own }) => {
      const peers = all.length === members.length ? all.filter((peer) => peer.name !== name) : [];
      return assertNotLockedOut(host, host, { node: name, resolvesTo: own.facts.resolvesTo }, peers, name);
    }),
  );
}

/** A newer one stays. */
async function copyTailmox(here: Host, members: readonly Mover[], { version }: UpOptions): Promise<Step[]> {
  const found = await Promise.all(
    members.map(async ({ host }) => {
      if (host === here) return [];
      const program = await programFor(host);
      const isThere = (await hasProgram(host, program)) || (await newerThere(host, version)) !== undefined;
      return isThere ? [] : [{ host, program }];
    }),
  );
  const lacking = found.flat();
  if (lacking.length === 0) return [];
  const step: Step = {
    name: "tailmox",
    title: `copy tailmox ${version} to ${PROGRAM} on ${lacking.map(({ host }) => host.name).join(", ")}`,
    usually: "usually 5-20 s",
    check: async () => false,
    do: async () => {
      await allEnded(lacking.map(({ host, program }) => copyProgram(host, program, version)));
      return "copied";
    },
  };
  return [step];
}

export function logInAll(here: Host, members: readonly Mover[], options: MoveOptions, ui: LanUi): Step {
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
    check: async () => false,
    do: async (_, doing) => {
      const logIn = async ({ name, host }: Mover) => {
        const there = (words: string) => doing(`${name}: ${words}`);
        const visit: Progress["visit"] = (words, url) => progress.visit(`${name}: ${words}`, url);
        const shown = { ...ui, progress: { ...within(progress, there), visit } };
        const flags = [...options.flags, "--staging"];
        const timeoutMs = options.loginTimeoutMs + 300_000;
        try {
          if (host === here) await up(host, { ...options, staging: true, yes: true }, shown);
          else await upThere(host, { flags, authKey: options.authKey, timeoutMs, doing: there, visit });
        } catch (error) {
          throw error instanceof UserError
            ? new UserError(error.code, `${name}: ${error.message}`, error)
            : error;
        }
      };
      await allEnded(members.map(logIn));
      return (await inTheTailnet(members)).map(({ name, address }) => `${name} ${address}`).join(", ");
    },
  };
}

/** corosync's own ports are tried by its new link, while the old one carries on. */
function tryPaths(members: readonly Mover[]): Step {
  return {
    name: "connectivity",
    title: "check that all nodes reach each other's SSH and web interface over the tailnet",
    usually: "usually 5 s",
    check: async () => false,
    do: async () => {
      const all = await inTheTailnet(members);
      const pairs = all.flatMap((from) => all.filter((to) => to !== from).map((to) => ({ from, to })));
      let closed: string[] = [];
      // A host learns of another some seconds after that one has logged in.
      await poll(30_000, 1_000, async () => {
        const found = pairs.map(async ({ from, to }) => {
          const { stdout } = await from.host.run([...TRY_PORTS, "5", to.address, ...PORTS], {
            timeoutMs: 20_000,
          });
          const missing = PORTS.filter((port) => !stdout.split("\n").includes(`${port} open`));
          return missing.map((port) => `${from.name} cannot reach TCP ${port} on ${to.name} (${to.address})`);
        });
        closed = (await Promise.all(found)).flat();
        return closed.length === 0 || undefined;
      });
      if (closed.length > 0) {
        throw new UserError("E_PEER_UNREACHABLE", closed.slice(0, 3).join("; "), {
          likely: "the tailnet policy or a firewall blocks the port; the cluster is still running on its LAN",
          fix: "on this node, find the cause with tailmox tailnet policy check --remote, then run the same command again",
        });
      }
      await assertWaysIn(
        members,
        all.map(({ address }) => address),
      );
      return "all ports are open";
    },
  };
}

const PORTS = ["22", "8006"];

/** Before the links: the power may fail right after them. */
function prepareBoot(members: readonly Mover[]): Step {
  return {
    name: "boot",
    title: "on each node: start corosync after Tailscale, and fall back to the LAN while the tailnet is down",
    usually: "usually 3 s",
    check: async () => false,
    do: async (here, doing) => {
      const all = await inTheTailnet(members);
      await allEnded(all.map(({ host }) => doMissing(corosyncOrder(), host, doing)));
      const houses = await planLanFallbacks(all.map((member) => ({ ...member, shell: member.host })));
      await houses?.do(here, doing);
      return "prepared";
    },
  };
}

function linksToTailnet(members: readonly Mover[]): Step {
  return {
    name: "links",
    title: "move corosync to the tailnet addresses, in four edits of corosync.conf",
    why: "corosync is not restarted; an edit that fails on any node is rolled back",
    usually: "usually 20-60 s",
    check: async () => false,
    do: async (here, doing) => {
      const wanted = new Map((await inTheTailnet(members)).map(({ name, address }) => [name, address]));
      const before = await readLanRecord(here);
      await writeLanRecord(here, { moving: "tailnet", members: recorded(members) });
      // After an earlier run some names may mean the tailnet already.
      const origin = before?.moving ? undefined : lanLinks(members);
      const atOrigin = () => writeLanRecord(here, undefined);
      await moveOrReturn(here, members, { wanted, origin, atOrigin }, doing);
      return "link 0 uses the tailnet";
    },
  };
}

function namesToTailnet(members: readonly Mover[]): Step {
  return {
    name: "hosts file",
    title:
      "on one node at a time: put the tailnet addresses in /etc/hosts, restart pve-cluster and renew the certificate",
    why: "so that nodes at other sites can reach it; its LAN address stays available as NAME.lan",
    usually: "usually 15 s per node",
    check: async () => false,
    do: async (here, doing) => {
      const all = await inTheTailnet(members);
      const listed = all.map(({ name, address }) => ({ name, link0: address }));
      for (const { name, address, dnsName, host } of all) {
        await distributeNames(host, () => namesOfAll({ name, address, dnsName }, listed));
        const step = publishAddress({ node: name, address, renewCertificate: true });
        await doMissing(step, host, (words) => doing(`${name}: ${words}`));
      }
      await writeLanRecord(here, { moving: null, members: recorded(members) });
      return "all nodes publish their tailnet address";
    },
  };
}

async function doMissing(step: Step, host: Host, doing: (words: string) => void): Promise<void> {
  if (!(await step.check(host))) await step.do(host, doing);
}

async function tailnetAddress(host: Host): Promise<string | undefined> {
  return (await readSelf(host))?.address;
}

async function readSelf(host: Host) {
  const facts = await readTailnet(host);
  return facts.kind === "answers" && facts.status.state === "Running" ? facts.status.self : undefined;
}

/** Throws E_TAILSCALE_DOWN. */
function inTheTailnet(members: readonly Mover[]) {
  return Promise.all(
    members.map(async (member) => {
      const { address, dnsName = "" } = (await readSelf(member.host)) ?? {};
      if (address !== undefined) return { ...member, address, dnsName };
      throw new UserError("E_TAILSCALE_DOWN", `${member.name} has no tailnet address`, {
        likely: "Tailscale was stopped on that node, or has no internet connection",
        fix: `on ${member.name}, check tailscale status, then run the same command again`,
      });
    }),
  );
}

/** Throws the first failure, but only once nothing goes on any more. */
async function allEnded(works: readonly Promise<unknown>[]): Promise<void> {
  const failed = (await Promise.allSettled(works)).find((one) => one.status === "rejected");
  if (failed) throw failed.reason;
}

const still = () => undefined;

/** A command within one line of another: of its own report only what goes on now is shown. */
function within(progress: Progress, doing: (words: string) => void): Progress {
  const line = { update: doing, ok: still, absent: still, warn: still, pause: still };
  return { ...progress, phase: () => line, step: () => line, plan: still, note: still };
}
