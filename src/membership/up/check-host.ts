import { neededAmong } from "../../cluster/guests/boot-needs.ts";
import { readNeeds } from "../../cluster/guests/read-needs.ts";
import { readMembership } from "../../cluster/membership.ts";
import { guestsOnTheWay, inProvidersNat } from "../../cluster/underlay.ts";
import { obstacleOf, throwAll, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { clockAdvice, readClockSync } from "../../host/clock-skew.ts";
import { readFreeBytes } from "../../host/free-space.ts";
import type { Host, Reader } from "../../host/host.ts";
import { pingedNeighbours, readNetwork, resolveName } from "../../host/network.ts";
import type { Progress } from "../../host/ui.ts";
import { formatGuestCount } from "../../links/index.ts";
import { readGuestNumbers } from "../../pve/files/pve-files.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { readGuestMacs } from "../../pve/guests/vms.ts";
import { readLeftovers, readLocalNode } from "../../pve/node.ts";
import { gaveUp, readGivenUp } from "../../pve/pmxcfs.ts";
import { type Membership, sameName } from "../../pve/types.ts";
import { START_WITHOUT_QUORUM } from "../../state/settings/keys.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { isFirewallOn } from "../import/firewall-settings.ts";
import { planHalfRename, planInterruptedRename } from "../rename/unfinished.ts";
import { checkEarlierJoin, finishInterruptedRun } from "./resume.ts";
import { routerDanger } from "./start-plan.ts";
import type { HostFacts, LocalFacts, UpOptions, UpUi } from "./types.ts";
import { hasHostsTemplate, type NamedRisk, namedRisk } from "./warnings.ts";

export interface CheckedHost {
  readonly own: LocalFacts;
  readonly hasFinishedEarlier: boolean;
  /** A dry run has shown the plan that finishes a rename. */
  readonly isHalfRenamed?: boolean;
  /** What prevents this host from being clustered. The caller throws these together with what it finds later. */
  readonly obstacles: readonly UserError[];
}

/** Phase 1: finishes an interrupted run, and inspects this host. */
export async function checkHost(host: Host, options: UpOptions, ui: UpUi): Promise<CheckedHost> {
  await checkEarlierJoin(host, options, ui.progress);
  const hasFinishedEarlier = await finishInterruptedRun(host, options, ui);
  const { own, problems } = await inspectHost(host, ui.progress);
  ui.journal.write({ event: "host", ...own.facts });
  if (options.dryRun && ((await planInterruptedRename(host)) ?? (await planHalfRename(host, options))))
    return { own, hasFinishedEarlier, isHalfRenamed: true, obstacles: [] };
  if (own.membership.kind === "member") throwAll(problems);
  const isClustering = own.membership.kind === "standalone" && !options.staging;
  const obstacles = [
    ...problems,
    await obstacleOf(() => assertLocalRisks(own, options, ui.progress)),
    isClustering ? await obstacleOf(() => hasHostsTemplate(host)) : undefined,
  ];
  return { own, hasFinishedEarlier, obstacles: obstacles.filter((one) => one !== undefined) };
}

/** Inspects this host, and throws if it cannot be part of a cluster. It changes nothing. */
export async function readLocalHost(host: Host, progress: Progress): Promise<LocalFacts> {
  const { own, problems } = await inspectHost(host, progress);
  throwAll(problems);
  return own;
}

async function inspectHost(
  host: Host,
  progress: Progress,
): Promise<{ own: LocalFacts; problems: UserError[] }> {
  const phase = progress.phase("Host", "checking this host");
  const node = await readLocalNode(host);
  const membership = await readMembership(host);
  const members = membership.kind === "member" ? membership.cluster.members : [];
  const [{ guests, needs, settings }, facts, leftovers, hasGivenUp] = await Promise.all([
    readNeeds(host, node.name),
    readHostFacts(host, node.name, membership),
    membership.kind === "member" ? [] : readLeftovers(host, node.name),
    readGivenUp(host, members.find(({ name }) => sameName(name, node.name))?.id),
  ]);
  const problems = [
    leftovers.length > 0 ? await leftoversError(host, leftovers) : undefined,
    membership.kind === "standalone" ? lackOfSpace(facts.freeBytes) : undefined,
    hasGivenUp ? gaveUp("E_PVE_DOWN", node.name) : undefined,
  ].filter((one) => one !== undefined);
  const summary =
    membership.kind === "member"
      ? `in "${membership.cluster.name}"`
      : `${formatGuestCount(membership.guests)}, not in a cluster`;
  phase[problems.length > 0 ? "warn" : "ok"](`${node.name}, Proxmox VE ${node.pve.version}, ${summary}`);
  if (facts.clock === "not synchronised") progress.note(`${CLOCK_DRIFTS} Fix: ${await clockAdvice(host)}`);
  const needed = neededAmong(
    guests.filter(({ home }) => home === node.name),
    needs,
    settings,
  );
  return {
    own: { node, membership, facts, needed, startMode: settings.peek(START_WITHOUT_QUORUM) },
    problems,
  };
}

const CLOCK_DRIFTS = "!! This host's clock is not synchronized. If it drifts, logins and certificates fail.";

/**
 * A join stores two copies of /etc/pve of up to 128 MiB each (docs/dev/facts/proxmox.md#cluster-file-system), and
 * Tailscale's package needs space too.
 */
const LEAST_FREE_BYTES = 300e6;

function lackOfSpace(freeBytes: number | undefined): UserError | undefined {
  if (freeBytes === undefined || freeBytes >= LEAST_FREE_BYTES) return undefined;
  return new UserError("E_DISK_FULL", `only ${Math.floor(freeBytes / 1e6)} MB are free in /var/lib`, {
    likely: "packages, logs or backups have filled the disk; tailmox needs up to 300 MB to back up /etc/pve",
    fix: `free some space (du -xh --max-depth=2 /var | sort -h | tail), then run ${advised("up")} again`,
  });
}

async function leftoversError(host: Reader, leftovers: readonly string[]): Promise<UserError> {
  const homes = leftovers.some((path) => path.startsWith("/etc/pve/")) ? await readGuestNumbers(host) : [];
  const ids = [...homes].flatMap(([id, node]) => (leftovers.includes(`/etc/pve/nodes/${node}`) ? id : []));
  return new UserError(
    "E_ONCE_CLUSTERED",
    `this host still has files from an earlier cluster: ${leftovers.join(", ")}`,
    {
      likely: "a join failed, or the host was removed from its cluster without being cleaned up",
      fix:
        ids.length > 0
          ? `keep these directories, which have the configuration of ${formatGuests(ids)}; tailmox help recovery says where to move it`
          : "if this host will never return to that cluster, delete the files as described in tailmox help recovery",
    },
  );
}

type Options = Pick<UpOptions, "acceptRisks" | "staging" | "dryRun" | "startWithoutQuorum">;

/**
 * Throws E_RISK if this host's network makes clustering dangerous and the risk was not accepted. It only warns in a dry
 * run, and on a host that is already in a cluster.
 */
export function assertLocalRisks(own: LocalFacts, options: Options, progress: Progress): void {
  if (!options.dryRun) throwAll(openLocalRisks(own, options));
  for (const { seen, likely } of risksOfRun(own, options)) progress.note(`!! ${seen}: ${likely}.`);
  // A dry run may end before the plan that judges a router.
  const [need] = options.dryRun && own.membership.kind === "standalone" ? (own.needed ?? []) : [];
  if (need && options.startWithoutQuorum === undefined)
    progress.note(`This host needs the setting start-without-quorum, because ${need.reason}.`);
}

/** The risks of this host's network that the user would have to accept. */
export function openLocalRisks(own: LocalFacts, options: Options): UserError[] {
  if (own.membership.kind === "member") return [];
  const open = risksOfRun(own, options).filter(({ name }) => !options.acceptRisks.includes(name));
  return open.map((risk) => namedRisk(risk.name, risk.seen, risk).error);
}

/** A standalone host does not know its cluster's setting yet, so the plan judges a router that the setting could cover. */
function risksOfRun(own: LocalFacts, { staging, startWithoutQuorum }: Options) {
  const mode = startWithoutQuorum ?? (own.membership.kind === "member" ? own.startMode : "all");
  const router = staging ? undefined : routerDanger(own.needed ?? [], mode);
  return [...natRisks(own.facts), ...(router ? [router] : [])];
}

/** Returns the risks of the addresses of another node, as errors that name it. */
export function localRisks(facts: HostFacts, node: string): NamedRisk[] {
  return natRisks(facts).map((risk) => namedRisk(risk.name, `${node}: ${risk.seen}`, risk));
}

function natRisks({ providersNat }: HostFacts) {
  return providersNat.length > 0 ? [{ ...CGNAT, seen: providersNat.join("; ") }] : [];
}

/** Source: docs/dev/facts/tailscale.md#packet-filter. */
const CGNAT = {
  name: "cgnat",
  likely: "tailscaled's firewall drops packets from 100.64.0.0/10 that do not arrive through the tunnel",
  fix:
    'give tag:tailmox the node attribute "disable-linux-cgnat-drop-rule" in the tailnet policy (Tailscale 1.98 or ' +
    "later), or move this network to another address range",
} as const;

async function readHostFacts(reader: Reader, node: string, membership: Membership): Promise<HostFacts> {
  const pve = async (path: string) => (await reader.text(`/etc/pve/${path}`)) ?? "";
  const [resolvesTo, storages, resources, ceph, firewall, clock, freeBytes, network, macs, tailnet] =
    await Promise.all([
      resolveName(reader, node),
      pve("storage.cfg"),
      pve("ha/resources.cfg"),
      reader.text("/etc/pve/ceph.conf"),
      pve("firewall/cluster.fw"),
      readClockSync(reader),
      readFreeBytes(reader, "/var/lib"),
      readNetwork(reader),
      readGuestMacs(reader, node),
      ownTailnet(reader),
    ]);
  const neighbours = macs.size === 0 ? network.neighbours : await pingedNeighbours(reader, network);
  return {
    resolvesTo: resolvesTo.filter((address) => !address.startsWith("127.") && address !== "::1"),
    guests: membership.kind === "standalone" ? membership.guests : undefined,
    storages: names(storages),
    haResources: names(resources),
    qdevice: membership.kind === "member" && membership.cluster.qdevice,
    ceph: ceph !== undefined,
    firewall: isFirewallOn(firewall),
    clock,
    freeBytes,
    providersNat: tailnet.filters ? inProvidersNat({ ...network, ownTailnet: tailnet.addresses }) : [],
    routerGuests: guestsOnTheWay(network, neighbours, macs),
  };
}

/** Lists the sections of a configuration file, such as `"nas" (nfs)`. */
function names(sections: string): string[] {
  return parseSections(sections).map(({ type, id }) => `"${id}" (${type})`);
}

/** Returns this host's tailnet addresses, and whether tailscaled filters packets. A new installation will. */
async function ownTailnet(reader: Reader): Promise<{ addresses: readonly string[]; filters: boolean }> {
  const facts = await readTailnet(reader).catch(() => undefined);
  if (facts?.kind !== "answers") return { addresses: [], filters: true };
  const { self, capabilities } = facts.status;
  const exempt = "disable-linux-cgnat-drop-rule" in capabilities;
  return {
    addresses: self.address === undefined ? [] : [self.address],
    filters: facts.prefs.filtersPackets && !exempt,
  };
}
