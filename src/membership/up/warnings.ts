import { isIPv4 } from "node:net";
import { readLoginProblems } from "../../cluster/access/root-login.ts";
import type { HostsEntry } from "../../cluster/hosts-file.ts";
import type { Peer } from "../../cluster/peers.ts";
import { fencingWarnings, votersWith } from "../../cluster/votes.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { readHostsManager } from "../../host/cloud-init.ts";
import type { Host, Reader } from "../../host/host.ts";
import { resolveName } from "../../host/network.ts";
import { detail, type Loss, type Note } from "../../host/plan.ts";
import { unix } from "../../host/unix-text.ts";
import { HA_RESOURCES, hasHaResources } from "../../pve/ha/resources.ts";
import { inStorages } from "../../pve/remote-servers.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import type { Merge } from "../import/merge.ts";
import { withoutPrimary } from "../qdevice/second-vote.ts";
import { missingKeys } from "../rollback/service.ts";
import type { Decision } from "./rules.ts";
import type { Risk } from "./types.ts";

/** Returns the consequences that are shown below the plan. `merge` and `guests` describe what a join imports. */
export async function consequencesOf(
  host: Host,
  self: HostsEntry,
  decision: Decision,
  merge: Merge | undefined,
  guests: string | undefined,
): Promise<Loss[]> {
  if (decision.kind !== "create" && decision.kind !== "join") return [];
  const login = await loginWarnings(host, self);
  if (decision.kind === "create") return [...decision.without.map(ignoredPeer), ...login, MEMBERSHIP];
  const ownKey = (await host.text("/root/.ssh/id_rsa.pub")) ?? "";
  const keys = missingKeys((await host.text("/root/.ssh/authorized_keys")) ?? "", ownKey).map(keyName);
  return [
    ...(merge ? formatMerge(merge, guests) : []),
    ...(keys.length > 0 ? [`These SSH keys will grant root access to every node: ${keys.join(", ")}`] : []),
    ...login,
    MEMBERSHIP,
  ];
}

/** A single node with HA is safe, because it always has quorum. A second node ends that. */
export async function joinFencingWarnings(
  member: Reader | undefined,
  cluster: ClusterStatus,
  joiner: string,
  hasQdevice = false,
): Promise<string[]> {
  const usesHa = hasHaResources(await member?.text(HA_RESOURCES));
  const others = withoutPrimary(cluster).filter(({ name }) => !sameName(name, joiner));
  return fencingWarnings(
    usesHa,
    votersWith([...others, { name: joiner, votes: 1, online: true }], hasQdevice),
  );
}

function formatMerge({ comes, renamed, holds, left, logins }: Merge, guests: string | undefined): string[] {
  const some = (before: string, items: readonly string[]) =>
    items.length === 0 ? [] : [`${before}: ${items.join("; ")}.`];
  return [
    ...some("Imported", [...(guests === undefined ? [] : [guests]), ...comes]),
    ...some("Renamed", renamed),
    // These are whole clauses, which often have a semicolon of their own.
    ...holds.map((clause) => `After the join, ${clause}.`),
    ...some("Not imported (kept in a backup, see tailmox help recovery)", left),
    ...logins.map((sentence) => `!! ${sentence}`),
  ];
}

/** A risk that the user has to accept with --accept-risk. */
export interface NamedRisk {
  readonly name: Risk;
  readonly error: UserError;
}

/** The risks of replacing this host's settings with the cluster's. */
export function mergeRisks(merge: Merge, cluster: string): NamedRisk[] {
  return [...firewallRisk(merge, cluster), ...loginRisk(merge, cluster)];
}

function loginRisk({ weakened }: Merge, cluster: string): NamedRisk[] {
  if (weakened.length === 0) return [];
  return [
    namedRisk("weaker-login", `the join weakens logins on this host: ${weakened.join("; ")}`, {
      likely: "all nodes share their users, realms and second factors",
      fix: `set up the same protection in "${cluster}" first, under Datacenter > Permissions`,
    }),
  ];
}

/**
 * The cluster's firewall setting will apply to this host too. If the two differ, its guests would either lose their
 * protection or be filtered by untested rules.
 */
function firewallRisk({ firewall }: Merge, cluster: string): NamedRisk[] {
  if (!firewall) return [];
  const { on, guests } = firewall;
  const ids = guests.length === 0 ? "" : ` (guests with rules: ${guests.join(", ")})`;
  const message = on
    ? `the firewall is disabled here but enabled in "${cluster}": the cluster's rules will apply to this host after the join${ids}`
    : `the firewall is enabled here but disabled in "${cluster}": after the join, this host and its guests will be unfiltered${ids}`;
  return [
    namedRisk("firewall-switch", message, {
      likely: "the firewall is enabled or disabled for the whole cluster (Datacenter > Firewall > Options)",
      fix: "set this option here as it is in the cluster, and check that everything still works",
    }),
  ];
}

export function namedRisk(
  name: Risk,
  message: string,
  { likely, fix }: Pick<UserError, "likely" | "fix">,
): NamedRisk {
  const more = `; or accept this risk: --accept-risk ${name}`;
  return { name, error: new UserError("E_RISK", message, { likely, fix: `${fix}${more}` }) };
}

/** If the tailnet policy hides the peers, this host looks exactly like the first one in its tailnet. */
export function aloneRisk(tag: string): UserError {
  return new UserError("E_CREATE_ALONE", `no other host with ${tag} is visible`, {
    likely: "this is the first host, or the tailnet policy hides the others; nothing was created",
    fix: `check tailscale status. If this is the first host, run: ${advised("up")} --create`,
  });
}

/** Anything worse than advice has already stopped the plan. */
async function loginWarnings(host: Host, { name, address }: HostsEntry): Promise<string[]> {
  const problems = await readLoginProblems(host, { name, address, sources: [], isJoining: true });
  return problems.flatMap(({ level, what, why, fix }) =>
    level === "advice" ? `!! ${what}. ${why} Fix: ${fix}` : [],
  );
}

const MEMBERSHIP = detail(
  "A node that cannot reach a majority of the cluster has no quorum: it cannot change /etc/pve, and " +
    "after a reboot it starts only the guests that the setting start-without-quorum covers.",
  "Without quorum, a node cannot change /etc/pve, and its guests may not start.",
);

function ignoredPeer({ name, address, verdict, obstacles }: Peer): Note {
  const seen = (verdict.kind === "unknown" ? verdict.tried : obstacles.map(({ what }) => what)).map(
    (message) =>
      // ssh ends its messages with a full stop.
      message.replace(/\.$/, ""),
  );
  const line =
    `Without ${name} (${address}), as requested: ${seen.join("; ")}. If that host is already in a cluster, ` +
    "you will have two separate clusters.";
  return { code: "ignored-peer", subjects: [address], lines: [line] };
}

/** Names a key by its comment, or else by its type and its last characters. */
function keyName(line: string): string {
  const [, type = "", key = "", comment = ""] =
    unix(/((?:ssh|ecdsa|sk)-\S+)\s+(\S+)\s*(.*)$/).exec(line) ?? [];
  return comment || `${type} ...${key.slice(-8)}`;
}

/** A storage whose server is a node's name will be reached through the tailnet once that name resolves there. */
export async function storageRisks(host: Host, entries: readonly HostsEntry[]): Promise<NamedRisk[]> {
  const moved = await movedStorages(host, entries);
  if (moved.length === 0) return [];
  return [
    namedRisk("storage-name", moved.join("; "), {
      likely:
        "/etc/pve/storage.cfg refers to the server by its node name, which will resolve to its tailnet address",
      fix: "replace the name in that file with an IP address or NODE.lan",
    }),
  ];
}

/** Describes the storages whose server has one of these names and currently resolves to a different address. */
async function movedStorages(host: Host, entries: readonly HostsEntry[]): Promise<string[]> {
  const storages = inStorages((await host.text("/etc/pve/storage.cfg")) ?? "");
  const found = await Promise.all(
    storages.map(async ({ what, server }) => {
      const entry = entries.find(({ name }) => isNameOf(server, name));
      if (!entry) return [];
      const now = (await resolveName(host, server)).find(isIPv4);
      if (now === undefined || now === entry.address) return [];
      return [
        `${what} on ${server} would be reached through the tailnet: ${entry.address} instead of ${now}`,
      ];
    }),
  );
  return found.flat();
}

/** Matches pve1 and pve1.example.lan, but not pve1.lan, which keeps the LAN address. */
function isNameOf(server: string, name: string): boolean {
  const [word, short] = [server.toLowerCase(), name.toLowerCase()];
  return word === short || (word.startsWith(`${short}.`) && word !== `${short}.lan`);
}

/**
 * Reports whether cloud-init regenerates /etc/hosts from a template at boot. Throws E_CLOUD_INIT if it does so without
 * a template, because the entries would then be lost at the next boot.
 */
export async function hasHostsTemplate(reader: Reader): Promise<boolean> {
  const manager = await readHostsManager(reader);
  if (manager.kind !== "cloud-init") return manager.kind === "template";
  throw new UserError(
    "E_CLOUD_INIT",
    `cloud-init writes this host's name into /etc/hosts: ${manager.message}`,
    {
      likely:
        "the host was installed from a cloud image; after the next boot, its name would resolve to the old address again",
      fix: `${manager.fix}; then run ${advised("up")} again`,
    },
  );
}
