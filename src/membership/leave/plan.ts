import { formatGuests } from "../../format.ts";
import { isInstalled, switchOff } from "../../health/monitor/install.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Plan, Step } from "../../host/step.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { listOf, parseSections, setting } from "../../pve/files/section-file.ts";
import { fencingWarnings, HA_RESOURCES, hasHaResources } from "../../pve/ha/fencing.ts";
import { armHaAgain, HA_NOTE, withHaDisarmed } from "../../pve/ha/ha.ts";
import { readBlock } from "../../pve/hosts-file.ts";
import { removeNode } from "../../pve/pvecm.ts";
import { type Leaving, noteLeaving, readLeaving } from "../../pve/state/leave.ts";
import { noteCluster } from "../../pve/state/left-cluster.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import { forgetHa } from "../remove/forget-ha.ts";
import {
  editEntries,
  forgetEntries,
  forgetFolder,
  forgetKey,
  forgetName,
  isListed,
  namedEntries,
  syncNodes,
  whoKnows,
} from "../remove/forget-node.ts";
import { forgetRights } from "../remove/forget-rights.ts";
import { HA_FILES, JOB_FILES, type Parting } from "../remove/references.ts";
import { isShared } from "../remove/stranded-guests.ts";
import { makeBackups } from "../rollback/backups.ts";
import { readRootKey } from "../steps/authorize.ts";
import { writeHosts } from "../steps/hosts-file.ts";
import type { ReachNode } from "../steps/names-everywhere.ts";
import { type Keeper, reachNoted } from "./facts.ts";
import { isStandalone, leaveHere, makeKeys } from "./standalone.ts";

interface LeaveFacts {
  readonly leaving: Leaving;
  readonly cluster: ClusterStatus;
  readonly keeper: Keeper | undefined;
  /** Storages that this host and the members will both write to. */
  readonly shared: readonly string[];
}

/** What leaving does, in an order that can be cut off anywhere and begun again. */
export async function planLeaving(
  here: Host,
  { leaving, cluster, keeper, shared }: LeaveFacts,
): Promise<Plan> {
  const { node, guests } = leaving;
  const gone = new Set(guests);
  const parting: Parting = { node, gone, homes: new Map(), outOfHa: gone };
  const staying = (keeper?.cluster.members ?? []).filter(({ name }) => !sameName(name, node));
  const reach: ReachNode = async (member) => reachNoted(here, leaving.hostKeys, member);
  const isLeft = await isStandalone(here);
  const there = keeper
    ? await planForgetting(keeper, {
        ownKey: await readRootKey(here),
        leaving,
        parting,
        staying,
        reach,
        copiesMs: isLeft ? 0 : 120_000,
      })
    : { before: [], after: [] };
  const isForgotten = keeper !== undefined || cluster.members.length === 1 || isLeft;
  const usesHa = hasHaResources(await keeper?.host.text(HA_RESOURCES), gone);
  const owned = guests.length === 0 ? "" : `; its ${formatGuests(guests)} will not be interrupted`;
  return {
    command: "leave",
    title: `Plan for ${node} to leave "${cluster.name}"`,
    steps: [
      copyState(leaving),
      ...there.before,
      standalone(leaving, keeper && { ...keeper, sync: () => syncNodes(staying, reach) }, owned),
      ownKeys(node),
      ...there.after,
      ...(await ownName(here, node, leaving.address)),
      ...((await isInstalled(here)) ? [switchOff({ forget: false })] : []),
    ],
    losses: [
      cluster.members.length === 1
        ? `${node} is the only node, so "${cluster.name}" will no longer exist.`
        : "The guests of the other nodes stay in the cluster, and their configuration is removed from this host.",
      ...(shared.length === 0
        ? []
        : [
            `Both this host and the cluster keep using the shared storage ${shared.join(", ")}. Two guests with the same VMID would use the same disks there.`,
          ]),
      ...(isForgotten
        ? []
        : [
            `The other nodes will still list ${node}: run tailmox remove ${node} on one of them. Do not start the guests of ${node} there.`,
          ]),
      ...fencingWarnings(usesHa, staying),
    ],
  };
}

/** What the members do: HA first, which would take over what is missing; the key last, by which this host gets in. */
async function planForgetting(
  keeper: Keeper,
  {
    ownKey,
    leaving: { node, copies, rootKeys },
    parting,
    staying,
    reach,
    copiesMs,
  }: {
    ownKey: string | undefined;
    leaving: Leaving;
    parting: Parting;
    staying: readonly ClusterNode[];
    reach: ReachNode;
    /** How long Proxmox has for the copies that replication made: none where this host is gone already. */
    copiesMs: number;
  },
): Promise<{ before: Step[]; after: Step[] }> {
  const [ha, replicated, jobs, rights, haNote, knownBy] = await Promise.all([
    namedEntries(keeper.host, HA_FILES, parting),
    replicationJobs(keeper.host, parting),
    namedEntries(keeper.host, JOB_FILES, parting),
    forgetRights(keeper.host, parting),
    keeper.host.text(HA_NOTE),
    whoKnows(
      node,
      staying.filter(({ online }) => online),
      reach,
    ),
  ]);
  // Replication has a step of its own.
  const others = jobs.filter((entry) => !entry.startsWith("replication"));
  const on = (step: Step): Step => ({
    ...step,
    title: `on ${keeper.host.name}: ${step.title}`,
    check: () => step.check(keeper.host),
    do: (_, doing) => step.do(keeper.host, doing),
  });
  return {
    before: [
      ...(ha.length > 0 ? [on(forgetHa(parting, ha))] : []),
      ...(replicated.length > 0 ? [on(endReplication(replicated, parting, copiesMs))] : []),
    ],
    after: [
      ...rights.map(on),
      ...(others.length > 0 ? [on(forgetEntries("jobs and storages", JOB_FILES, parting, others))] : []),
      on(forgetFolder(node, copies)),
      ...(knownBy.length > 0 ? [on(forgetName(node, staying, knownBy, reach))] : []),
      ...(haNote === undefined ? [] : [on(ARM_HA)]),
      on(forgetKey({ node, key: ownKey, names: staying.map(({ name }) => name), keys: rootKeys })),
    ],
  };
}

/** Before the key goes: after that nobody could do it from here. */
const ARM_HA: Step = {
  name: "arm HA",
  title: "re-arm HA, which an interrupted run left disarmed",
  usually: "usually 10 s",
  check: async (host) => (await host.text(HA_NOTE)) === undefined,
  do: async (host, doing) => {
    await armHaAgain(host, doing);
    return "armed";
  },
};

function copyState(leaving: Leaving): Step {
  return {
    name: "backup",
    title: `back up /etc/pve and the corosync files to ${leaving.copies}`,
    usually: "usually 2 s",
    // An earlier run has made it, when this host still was a member as before.
    check: async () => leaving.saved.length > 0,
    do: async (host) => {
      const change = { what: `back up /etc/pve to ${leaving.copies}`, undo: `rm -r ${leaving.copies}` };
      await host.change(change, async (writer) => {
        await noteCluster(writer, leaving.node);
        await noteLeaving(writer, { ...leaving, ...(await makeBackups(writer, leaving.copies)) });
      });
      return "saved";
    },
  };
}

function standalone(
  leaving: Leaving,
  keeper: (Keeper & { readonly sync: () => Promise<void> }) | undefined,
  owned: string,
): Step {
  const { node, address } = leaving;
  return {
    name: "leave",
    title: `make ${node} standalone${owned}`,
    usually: "usually 10-20 s, or 1 min with HA",
    check: async (host) => (await isStandalone(host)) && !(keeper && (await isListed(keeper.host, node))),
    do: async (host, doing) => {
      const leave = async () => {
        const noted = (await readLeaving(host)) ?? leaving;
        if (!(await isStandalone(host))) await leaveHere(host, noted, doing);
        if (!keeper) return;
        doing(`pvecm delnode on ${keeper.host.name}`);
        await removeNode(keeper.host, { name: node, address });
        await keeper.sync();
      };
      await (keeper ? withHaDisarmed(keeper.host, doing, leave) : leave());
      return "standalone";
    },
  };
}

async function replicationJobs(reader: Reader, { node, gone }: Parting): Promise<string[]> {
  const jobs = parseSections((await reader.text("/etc/pve/replication.cfg")) ?? "");
  const ending = jobs.filter(
    (job) => setting(job, "target") === node || gone.has(job.id.replace(/-\d+$/, "")),
  );
  return ending.map(({ id }) => id);
}

const REPLICATION = JOB_FILES.filter(({ path }) => path.endsWith("/replication.cfg"));

/** In good order, while both sides are there: Proxmox deletes the copies, which would be left as disks of nobody. */
function endReplication(ids: readonly string[], parting: Parting, waitMs: number): Step {
  const areGone = async (reader: Reader) => {
    const text = (await reader.text("/etc/pve/replication.cfg")) ?? "";
    return !parseSections(text).some(({ id }) => ids.includes(id));
  };
  return {
    name: "replication",
    title: `remove the replication jobs ${ids.join(", ")} and delete their replicas`,
    usually: "usually 1 min",
    check: areGone,
    do: async (host, doing) => {
      const change = {
        what: `remove the replication jobs ${ids.join(", ")}`,
        undo: "pvesr create-local-job",
      };
      return host.change(change, async (writer) => {
        for (const id of ids) await writer.run(["pvesr", "delete", id], { timeoutMs: PROXMOX_MS });
        doing("waiting for Proxmox to delete the replicas");
        const gone = await poll(waitMs, 2_000, async () => ((await areGone(writer)) ? true : undefined));
        if (gone) return "removed";
        await editEntries(writer, REPLICATION, parting);
        return "removed, but replicas may remain (check with pvesm list STORAGE)";
      });
    },
  };
}

function ownKeys(node: string): Step {
  return {
    name: "keys",
    title: "create new keys and certificates, because the cluster still has the old ones",
    usually: "usually 5 s",
    check: async () => false,
    do: async (host) => {
      await makeKeys(host, node);
      return "created";
    },
  };
}

/** Only where tailmox wrote the names of the members. */
async function ownName(here: Reader, node: string, address: string): Promise<Step[]> {
  const block = readBlock((await here.text("/etc/hosts")) ?? "") ?? [];
  const own = block.find(({ name }) => sameName(name, node)) ?? { name: node, address, dnsName: "" };
  if (block.length < 2) return [];
  return [
    {
      name: "hosts file",
      title: "remove the other nodes from /etc/hosts",
      usually: "usually under 1 s",
      check: async () => false,
      do: async (host) => {
        await writeHosts(host, (await host.text("/etc/hosts")) ?? "", [own]);
        return "updated";
      },
    },
  ];
}

/** Storages that both sides will write to. */
export async function sharedStorages(here: Reader, node: string): Promise<string[]> {
  const text = (await here.text("/etc/pve/storage.cfg")) ?? "";
  return parseSections(text).flatMap((storage) => {
    const nodes = listOf(setting(storage, "nodes"));
    const isOfBoth = nodes.length === 0 || (nodes.includes(node) && nodes.length > 1);
    return isShared(storage) && isOfBoth ? [storage.id] : [];
  });
}
