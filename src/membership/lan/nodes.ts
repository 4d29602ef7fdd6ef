import { isIP } from "node:net";
import { UserError } from "../../errors.ts";
import type { Gate, Host } from "../../host/host.ts";
import { applySteps, type Step } from "../../host/step.ts";
import type { Ui } from "../../host/ui.ts";
import { MASTER_CONF } from "../../links/tune/tune-guard.ts";
import { parseCorosyncConf, parseSections } from "../../pve/corosync/conf.ts";
import {
  FENCING_REASON,
  fencingDanger,
  HA_RESOURCES,
  hasHaResources,
  WITHOUT_HA,
} from "../../pve/ha/fencing.ts";
import { withHaDisarmed } from "../../pve/ha/ha.ts";
import { withClusterLock } from "../../pve/lock.ts";
import { noCluster, readMembership } from "../../pve/membership.ts";
import { allReached, reachHost } from "../../pve/ssh.ts";
import { addressOfLink, type LanRecord } from "../../pve/state/lan-move.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import type { Addresses } from "./link-edits.ts";
import { moveLinks } from "./links.ts";

export type LanUi = Ui & { readonly gate: Gate };

/** A member with root's shell over the LAN, which is there whatever becomes of corosync and the tailnet. */
export interface LanMember {
  readonly name: string;
  readonly host: Host;
  readonly lan: LanRecord["members"][string];
}

/** Throws unless all members are there, and corosync.conf is one whose links can be moved. Changes nothing. */
export async function readMovable(here: Host, isMoving: boolean): Promise<ClusterStatus> {
  const place = await readMembership(here);
  if (place.kind !== "member") throw noCluster(here.name);
  const { cluster } = place;
  const missing = cluster.members.filter(({ online }) => !online).map(({ name }) => name);
  if (missing.length > 0 || !cluster.quorate) {
    const who =
      missing.length > 0
        ? `${missing.join(", ")} ${missing.length === 1 ? "is" : "are"} offline`
        : "it has no quorum";
    throw new UserError("E_CLUSTER_NOT_WHOLE", `the links of "${cluster.name}" cannot be moved: ${who}`, {
      likely: "a node that misses the move could not reconnect to the others",
      fix: "bring all nodes online (tailmox doctor shows what is wrong), then run the same command again",
    });
  }
  const objection = objectionTo((await here.text(MASTER_CONF)) ?? "", isMoving);
  if (objection === undefined) return cluster;
  const [what, fix] = objection;
  const danger =
    cluster.qdevice && hasHaResources(await here.text(HA_RESOURCES)) && fencingDanger(cluster.members);
  if (danger) {
    throw new UserError("E_LAN_CLUSTER", `the links of "${cluster.name}" cannot be moved: ${what}`, {
      likely: `the QDevice must be removed for the move. But HA is in use, and without the QDevice ${danger}. ${FENCING_REASON}`,
      fix: `first ${WITHOUT_HA}, and wait 15 min for the watchdogs to stop. Then ${fix}. Finally, add the guests to HA again`,
    });
  }
  throw new UserError("E_LAN_CLUSTER", `the links of "${cluster.name}" cannot be moved: ${what}`, {
    likely: "tailmox only moves clusters with Proxmox's default setup: a single knet link and no QDevice",
    fix,
  });
}

export function objectionTo(
  text: string,
  isMoving: boolean,
): readonly [what: string, fix: string] | undefined {
  const conf = parseCorosyncConf(text);
  const totem = parseSections(text)?.sections.find(({ name }) => name === "totem")?.keys;
  const links = new Set(conf?.nodes.flatMap((node) => [...node.links.keys()]));
  if (conf?.qdevice) {
    return [
      "it has a QDevice",
      "run pvecm qdevice remove on this node, and after the move, tailmox qdevice add HOST",
    ];
  }
  if ([...links].some((link) => link > (isMoving ? 1 : 0))) {
    return [
      "it has a corosync link other than link 0",
      "remove the extra link first; see tailmox help recovery",
    ];
  }
  const [transport = "knet", version] = [totem?.get("transport"), totem?.get("ip_version")];
  if (transport === "knet" && version !== "ipv6") return undefined;
  const line = transport === "knet" ? "ip_version: ipv6" : `transport: ${transport}`;
  return [
    `corosync.conf contains "${line}"`,
    "delete that line, and restart corosync on all nodes at the same time",
  ];
}

/** Where a member of a cluster on a LAN is now. Throws E_LAN_CLUSTER. */
export async function lanAddressesOf(here: Host, member: ClusterNode): Promise<LanMember["lan"]> {
  // A name will mean the tailnet afterwards.
  const link0 = await addressOfLink(here, member.link0);
  if (isIP(link0) !== 0) return { link0, published: member.published ?? link0 };
  throw new UserError(
    "E_LAN_CLUSTER",
    `link 0 of ${member.name} is "${member.link0}", which does not resolve to an address`,
    {
      likely: "the name is missing from /etc/hosts and DNS",
      fix: `make the name resolve on this node, and check it with getent ahosts ${member.link0}`,
    },
  );
}

/** Throws E_MEMBER_UNREACHED. */
export async function reachOnLan(here: Host, known: LanRecord["members"]): Promise<LanMember[]> {
  const reached = await Promise.all(
    Object.entries(known).map(async ([name, { published }]) => {
      const member = { name, address: published, here: sameName(name, here.name) };
      return [name, await reachHost(here, member)] as const;
    }),
  );
  return [...allReached(new Map(reached))].flatMap(([name, host]) => {
    const lan = known[name];
    return lan ? [{ name, host, lan }] : [];
  });
}

export function recorded(members: readonly LanMember[]): LanRecord["members"] {
  return Object.fromEntries(members.map(({ name, lan }) => [name, lan]));
}

export function lanLinks(members: readonly LanMember[]): Addresses {
  return new Map(members.map(({ name, lan }) => [name, lan.link0]));
}

/** Under the lock of joins: two moves at once, or a join in the middle of one, would leave members without a link. */
export async function applyMove(
  here: Host,
  { members: [first] }: ClusterStatus,
  members: readonly LanMember[],
  steps: readonly Step[],
  { progress }: Ui,
): Promise<void> {
  const keeper = members.find(({ name }) => name === first?.name)?.host ?? here;
  const address = members.find(({ host }) => host === here)?.lan.published ?? "";
  const holder = { name: here.name, address, work: "is moving the cluster's links" };
  // As long as the lock of a run that died lasts.
  await withClusterLock(keeper, holder, { waitMs: 25_000, doing: () => undefined }, () =>
    applySteps(here, steps, progress),
  );
}

/**
 * Moves corosync to `wanted`. Where that fails it goes to `origin` again, if there is one and it can, and `atOrigin` is called then.
 * Throws what made it fail.
 */
export function moveOrReturn(
  here: Host,
  members: readonly LanMember[],
  way: {
    readonly wanted: Addresses;
    readonly origin: Addresses | undefined;
    readonly atOrigin: () => Promise<void>;
  },
  doing: (words: string) => void,
): Promise<void> {
  const ring = { here, all: members.map(({ host }) => host), doing, patienceMs: LINK_MS };
  return withHaDisarmed(here, doing, async () => {
    try {
      await moveLinks(ring, way.wanted);
    } catch (error) {
      const isWhole = await readMovable(here, true).then(Boolean, () => false);
      if (!isWhole || !way.origin || !(error instanceof UserError)) throw error;
      await moveLinks(ring, way.origin).catch(() => Promise.reject(error));
      await way.atOrigin();
      throw new UserError(error.code, error.message, {
        likely: `${error.likely}, and corosync is running as before`,
        fix: "fix the cause (tailmox tailnet policy check --remote tests the policy), then run the same command again",
      });
    }
  });
}

/** Packets of full size took up to 32 s (docs/facts/corosync.md#changing-links). */
const LINK_MS = 90_000;
