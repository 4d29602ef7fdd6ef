import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { readAddresses, readLans } from "../../host/network.ts";
import type { Step } from "../../host/step.ts";
import { agreed } from "../../host/ui.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { reachHost } from "../../pve/ssh.ts";
import { type LanRecord, readLanRecord, readLanState, writeLanRecord } from "../../pve/state/lan-move.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { hasDropIn, removeDropIn } from "../steps/corosync-order.ts";
import { cleanTemplate, planRestoredHosts, restoreHostsFile } from "../steps/hosts-file.ts";
import { hasLanFallback, removeLanFallback } from "../steps/lan-fallback.ts";
import {
  applyMove,
  type LanMember,
  type LanUi,
  lanLinks,
  moveOrReturn,
  reachOnLan,
  readMovable,
  recorded,
} from "./nodes.ts";

/** The `result` of `tailmox up --to-lan --json`. */
export interface ToLanResult {
  readonly node: string;
  readonly outcome: "changed" | "nothing to do" | "dry run";
  /** It has changed something; in a dry run: it would. */
  readonly changed: boolean;
}

/** Takes a cluster that tailmox has moved onto the tailnet back to its LAN, also from the middle of that move. */
export async function moveBackToLan(
  here: Host,
  options: { readonly yes: boolean; readonly dryRun: boolean },
  ui: LanUi,
): Promise<ToLanResult> {
  const node = here.name;
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const record = await readLanRecord(here);
  if (!record && (await readLanState(here, node)) === "on lan") {
    phase.ok("already on its LAN");
    return { node, outcome: "nothing to do", changed: false };
  }
  const cluster = await readMovable(here, Boolean(record?.moving));
  if (!record) throw neverOnLan(cluster);
  const known = await withLaterMembers(here, cluster, record);
  const members = await reachOnLan(here, known);
  await Promise.all(members.map(assertStillThere));
  phase.ok(members.map(({ name, lan }) => `${name} (${lan.link0})`).join(", "));
  const steps = [linksToLan(cluster, members, record), namesToLan(members)];
  const plan = {
    command: "up --to-lan",
    title: `Plan: move "${cluster.name}" back to its LAN`,
    steps,
    losses: [
      "Guests keep running. Tailscale and the web interface on the tailnet stay until you run tailmox undo on each node.",
    ],
  };
  if (!(await agreed(plan, options, ui))) return { node, outcome: "dry run", changed: true };
  await applyMove(here, cluster, members, steps, ui);
  return { node, outcome: "changed", changed: true };
}

/** A host that has joined since needs addresses in the networks that this one has its own in. Throws E_LAN_CLUSTER. */
async function withLaterMembers(
  here: Host,
  cluster: ClusterStatus,
  { members }: LanRecord,
): Promise<LanRecord["members"]> {
  const lans = await readLans(here);
  const own = members[here.name];
  const all = cluster.members.map(async ({ name, link0: address }) => {
    const noted = members[name];
    if (noted) return [name, noted] as const;
    const reached = await reachHost(here, { name, address, here: name === here.name });
    const theirs = reached.kind === "host" ? await readLans(reached.host) : [];
    const [link0, published] = [own?.link0, own?.published].map((mine) => {
      const network = lans.find((lan) => lan.address === mine)?.network;
      return theirs.find((lan) => lan.network === network)?.address;
    });
    if (link0 !== undefined && published !== undefined) return [name, { link0, published }] as const;
    throw new UserError("E_LAN_CLUSTER", `${name} has no known address on the LAN of "${cluster.name}"`, {
      likely: "it joined from another site after the cluster was moved to the tailnet",
      fix: `run tailmox leave on ${name}, then run the same command again on one of the original nodes`,
    });
  });
  return Object.fromEntries(await Promise.all(all));
}

async function assertStillThere({ name, host, lan }: LanMember): Promise<void> {
  if ((await readAddresses(host)).some(({ address }) => address === lan.link0)) return;
  throw new UserError("E_LAN_CLUSTER", `${name} no longer has its address ${lan.link0}`, {
    likely: "its network configuration has changed since the cluster was moved to the tailnet",
    fix: "enter its current address in /etc/pve/tailmox-lan.json, then run the same command again",
  });
}

function linksToLan(cluster: ClusterStatus, members: readonly LanMember[], record: LanRecord): Step {
  return {
    name: "links",
    title: "move corosync to the LAN addresses, in four edits of corosync.conf",
    why: "corosync is not restarted; an edit that fails on any node is rolled back",
    usually: "usually 20-60 s",
    check: async () => false,
    do: async (here, doing) => {
      const wanted = lanLinks(members);
      await writeLanRecord(here, { moving: "lan", members: recorded(members) });
      // From the middle of a move there is no place to return to.
      const origin = record.moving
        ? undefined
        : new Map(cluster.members.map(({ name, link0 }) => [name, link0]));
      await moveOrReturn(
        here,
        members,
        { wanted, origin, atOrigin: () => writeLanRecord(here, record) },
        doing,
      );
      return "link 0 uses the LAN";
    },
  };
}

function namesToLan(members: readonly LanMember[]): Step {
  return {
    name: "hosts file",
    title: "on one node at a time: restore /etc/hosts, restart pve-cluster and renew the certificate",
    usually: "usually 15 s per node",
    check: async () => false,
    do: async (here, doing) => {
      for (const { name, host, lan } of members) {
        const there = (words: string) => doing(`${name}: ${words}`);
        const hosts = await planRestoredHosts(host, name);
        if (hosts) await restoreHostsFile(name, hosts).do(host, there);
        await cleanTemplate(host);
        const address = hosts?.address ?? lan.published;
        const publish = publishAddress({ node: name, address, renewCertificate: true });
        if (!(await publish.check(host))) await publish.do(host, there);
        if (await hasLanFallback(host)) await removeLanFallback(host);
        if (await hasDropIn(host)) await removeDropIn(host);
      }
      await writeLanRecord(here, undefined);
      return "all nodes publish their LAN address";
    },
  };
}

function neverOnLan({ name }: ClusterStatus): UserError {
  return new UserError("E_LAN_CLUSTER", `"${name}" has no LAN to go back to`, {
    likely: "the cluster was created on the tailnet",
    fix: "to take a node out of the cluster, run tailmox leave on that node",
  });
}
