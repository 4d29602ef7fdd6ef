import { writeHosts } from "../../cluster/access/hosts-steps.ts";
import { type Cluster, openCluster } from "../../cluster/cluster.ts";
import { disksOf } from "../../cluster/guests/left-out.ts";
import { readBlock } from "../../cluster/hosts-file.ts";
import { fencingWarnings } from "../../cluster/votes.ts";
import { formatGuests } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { readState, usableState } from "../../host/state-file.ts";
import type { Plan, Step } from "../../host/step.ts";
import { switchOff } from "../../monitor/index.ts";
import { makeBackups } from "../../pve/backups.ts";
import { listOf, parseSections, setting } from "../../pve/files/section-file.ts";
import { isShared } from "../../pve/guests/storage.ts";
import { armHaAgain, HA_NOTE, withHaDisarmed } from "../../pve/ha/disarm.ts";
import { HA_RESOURCES, hasHaResources } from "../../pve/ha/resources.ts";
import { guestOfJob } from "../../pve/replication/jobs.ts";
import { requestJobRemoval } from "../../pve/replication/replication.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import { writeState } from "../../state/records/access.ts";
import { ADJUSTMENTS_STATE } from "../../state/records/adjustments.ts";
import { LEAVE_STATE, type Leaving } from "../../state/records/leave.ts";
import { noteCluster } from "../../state/records/left-cluster.ts";
import { readMigrationRevert } from "../../state/registry/clean-up.ts";
import { planWatchRemoval } from "../../storage/thin/service/removal.ts";
import { planServiceRemoval, planTableRemoval } from "../guest-network.ts";
import { resetLastVote } from "../qdevice/second-vote.ts";
import { stopDevice } from "../qdevice/steps.ts";
import { removeStoppedNode } from "../qdevice/stopped-node.ts";
import { forgetHa } from "../remove/forget-ha.ts";
import {
  editEntries,
  forgetDirectory,
  forgetEntries,
  forgetKey,
  forgetName,
  isListed,
  namedEntries,
  type RemainingNode,
  syncNodes,
  whoKnows,
} from "../remove/forget-node.ts";
import { forgetRights } from "../remove/forget-rights.ts";
import { mirrorsLostWith } from "../remove/mirrors.ts";
import { BACKUP_AND_STORAGE_FILES, HA_FILES, JOB_FILES } from "../remove/references.ts";
import { rememberJobs, reviewProtection } from "../remove/remember-jobs.ts";
import { type Parting, planStartUnitRemoval } from "../shared-steps.ts";
import { readRootKey } from "../steps/authorize.ts";
import { planEndOfCopies } from "./backup-copies.ts";
import { type Contact, connectAll } from "./facts.ts";
import { planEndOfMirrors } from "./mirrors.ts";
import { planQdeviceOfLeave, type QdeviceOfLeave } from "./qdevice.ts";
import { savedDataWarnings } from "./saved-data.ts";
import { isStandalone, leaveHere, makeKeys } from "./standalone.ts";
import { planThinJobs } from "./thin-jobs.ts";

/** The steps are ordered so that leaving can be interrupted anywhere and run again. */
export async function planLeaving(
  cluster: Cluster,
  leaving: Leaving,
  status: ClusterStatus,
  contact: Contact | undefined,
): Promise<Plan> {
  const { here } = cluster;
  const { node, guests, heldBack = [] } = leaving;
  const staying = (contact?.status.members ?? []).filter(({ name }) => !sameName(name, node));
  const reached = connectAll(cluster, leaving.hostKeys, staying).filter((one) => one.node.online);
  const hasLeft = await isStandalone(here);
  const shared = await sharedStorages(here, node);
  const migration = await readMigrationRevert(here);
  const there = contact && (await planForgetting(cluster, contact, leaving, { staying, reached, hasLeft }));
  const network = await planServiceRemoval(here, node, hasLeft || contact === undefined);
  const thin = await planWatchRemoval(here, node);
  const backups = await planEndOfCopies(here, node);
  const monitor = switchOff({ forget: false, withUrls: true });
  const isForgotten = contact !== undefined || status.members.length === 1 || hasLeft;
  const qdevice = await planQdeviceOfLeave(cluster, leaving, contact, staying, reached);
  const usesHa = hasHaResources(await contact?.host.text(HA_RESOURCES), new Set(guests));
  const owned = guests.length === 0 ? "" : `; its ${formatGuests(guests)} will not be interrupted`;
  return {
    command: "leave",
    title: `Plan for ${node} to leave "${status.name}"`,
    steps: [
      recordAndBackUp(leaving),
      ...(there?.before ?? []),
      ...network.steps,
      standalone(leaving, contact, reached, owned, qdevice),
      ...network.reconnect,
      ...qdevice.steps,
      ...(contact ? resetLastVote(openCluster(contact.host), staying) : []),
      ...((status.qdevice || qdevice.mayRun) && !qdevice.takeOut ? [STOP_QDEVICE] : []),
      ownKeys(node),
      ...(there?.after ?? []),
      ...(await ownName(here, node, leaving.address)),
      ...thin.steps,
      ...backups.steps,
      ...(await planEndOfMirrors(here)),
      ...(await planStartUnitRemoval(here)),
      ...((await monitor.check?.(here)) ? [] : [monitor]),
    ],
    losses: [
      status.members.length === 1
        ? `${node} is the only node, so "${status.name}" will no longer exist.`
        : "The guests of the other nodes stay in the cluster, and their configuration is removed from this host.",
      ...(shared.length === 0
        ? []
        : [
            `Both this host and the cluster keep using the shared storage ${shared.join(", ")}. Two guests with the same VMID would use the same disks there.`,
          ]),
      ...(heldBack.length === 0
        ? []
        : [
            `!! The cluster has probably removed ${node}, and may run its guests. "Start at boot" is therefore turned off for ${formatGuests(heldBack)}. Shut down those that run twice.`,
          ]),
      ...(isForgotten || leaving.heldBack
        ? []
        : [
            `The other nodes will still list ${node}: run tailmox remove ${node} on one of them. Do not start the guests of ${node} there.`,
          ]),
      ...(migration.kind === "revert" ? [`On ${node} only, this will also ${migration.title}.`] : []),
      ...(migration.kind === "unknown" ? [migration.warning] : []),
      ...(await (contact ? leftDiskWarnings(contact.host, leaving) : savedDataWarnings(here, node))),
      ...network.warnings,
      ...(there?.warnings ?? []),
      ...thin.warnings,
      ...backups.warnings,
      ...(await mirrorsLostWith(here, node)),
      ...qdevice.notes,
      ...fencingWarnings(usesHa, qdevice.voters),
    ],
  };
}

/**
 * The steps on the contact. HA comes first, because it would recover the guests that go missing. The SSH key comes
 * last, because this host logs in with it.
 */
async function planForgetting(
  cluster: Cluster,
  contact: Contact,
  { node, guests, copies, rootKeys }: Leaving,
  { staying, reached, hasLeft }: { staying: ClusterNode[]; reached: RemainingNode[]; hasLeft: boolean },
): Promise<{ before: Step[]; after: Step[]; warnings: readonly string[] }> {
  const gone = new Set(guests);
  const remaining = staying.map(({ name }) => name);
  const parting: Parting = { node, gone, homes: new Map(), outOfHa: gone, remaining };
  const [ha, replicated, others, rights, haNote, knownBy, ownKey, network] = await Promise.all([
    namedEntries(contact.host, HA_FILES, parting),
    replicationJobs(contact.host, parting),
    namedEntries(contact.host, BACKUP_AND_STORAGE_FILES, parting),
    forgetRights(contact.host, parting),
    contact.host.text(HA_NOTE),
    whoKnows(node, reached),
    readRootKey(cluster.here),
    planTableRemoval(contact.host, parting),
  ]);
  const replicas = await rememberJobs(contact.host, parting);
  const on = (step: Step): Step => ({
    ...step,
    title: `on ${contact.host.name}: ${step.title}`,
    check: async () => (await step.check?.(contact.host)) ?? false,
    do: (_, onProgress) => step.do(contact.host, onProgress),
  });
  return {
    before: [
      ...(ha.length > 0 ? [on(forgetHa(parting, ha))] : []),
      ...replicas.map(on),
      ...(await planThinJobs(cluster, contact.host, parting)).map(on),
      ...(replicated.length > 0 ? [on(endReplication(replicated, parting, hasLeft ? 0 : 120_000))] : []),
    ],
    after: [
      ...rights.map(on),
      ...network.steps.map(on),
      ...(others.length > 0 ? [on(forgetEntries("jobs and storages", JOB_FILES, parting, others))] : []),
      on(forgetDirectory(node, copies)),
      ...(knownBy.length > 0 ? [on(forgetName(node, staying, knownBy))] : []),
      ...(haNote === undefined ? [] : [on(ARM_HA)]),
      ...(replicas.length > 0 ? [reviewProtection(reached)] : []),
      on(forgetKey({ node, key: ownKey, names: staying.map(({ name }) => name), keys: rootKeys })),
    ],
    warnings: network.warnings,
  };
}

/** This must precede revoking the key, after which this host could no longer do it. */
const ARM_HA: Step = {
  name: "arm HA",
  title: "re-arm HA, which an interrupted run left disarmed",
  usually: "usually 10 s",
  check: async (host) => (await host.text(HA_NOTE)) === undefined,
  do: async (host, onProgress) => {
    await armHaAgain(host, onProgress);
    return "armed";
  },
};

/** Without corosync, the service would fail at every boot. */
const STOP_QDEVICE: Step = {
  name: "QDevice service",
  title: "disable corosync-qdevice on this host",
  usually: "usually 1 s",
  do: (host) => stopDevice(host).then(() => "disabled"),
};

function recordAndBackUp(leaving: Leaving): Step {
  return {
    name: "backup",
    title: `back up /etc/pve and the corosync files to ${leaving.copies}`,
    usually: "usually 2 s",
    // An earlier run made the backup while this host was still an unchanged node.
    check: async () => leaving.saved.length > 0,
    do: async (host) => {
      const change = { what: `back up /etc/pve to ${leaving.copies}`, undo: `rm -r ${leaving.copies}` };
      await host.change(change, async (writer) => {
        await noteCluster(writer, leaving.node);
        await writeState(writer, LEAVE_STATE, { ...leaving, ...(await makeBackups(writer, leaving.copies)) });
      });
      return "saved";
    },
  };
}

function standalone(
  leaving: Leaving,
  contact: Contact | undefined,
  reached: readonly RemainingNode[],
  owned: string,
  qdevice: QdeviceOfLeave,
): Step {
  const { node, address } = leaving;
  return {
    name: "leave",
    title: `${qdevice.takeOut ? `${qdevice.takeOut.title}, and ` : ""}make ${node} standalone${owned}`,
    ...(qdevice.takeOut && { why: qdevice.takeOut.why }),
    usually: "usually 10-20 s, or 1 min with HA",
    check: async (host) => (await isStandalone(host)) && !(contact && (await isListed(contact.host, node))),
    do: async (host, onProgress) => {
      const leave = async () => {
        const recorded = (await readState(host, LEAVE_STATE)) ?? leaving;
        if (!(await isStandalone(host))) await leaveHere(host, recorded, onProgress);
        if (!contact) return;
        onProgress(`pvecm delnode on ${contact.host.name}`);
        await removeStoppedNode(contact.host, { name: node, address }, onProgress);
        await syncNodes(reached);
      };
      const work = () => qdevice.during?.(onProgress, leave) ?? leave();
      const staysDisarmed = qdevice.steps.length > 0;
      await (contact ? withHaDisarmed(contact.host, onProgress, work, { staysDisarmed }) : leave());
      return "standalone";
    },
  };
}

async function replicationJobs(reader: Reader, { node, gone }: Parting): Promise<string[]> {
  const jobs = parseSections((await reader.text("/etc/pve/replication.cfg")) ?? "");
  const ending = jobs.filter((job) => setting(job, "target") === node || gone.has(guestOfJob(job.id)));
  return ending.map(({ id }) => id);
}

const REPLICATION = JOB_FILES.filter(({ path }) => path.endsWith("/replication.cfg"));

/**
 * While both sides are still nodes, Proxmox deletes the replicas, which would otherwise remain as orphaned disks.
 * `waitMs` is how long it gets for that.
 */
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
    do: async (host, onProgress) => {
      const change = {
        what: `remove the replication jobs ${ids.join(", ")}`,
        undo: "pvesr create-local-job",
      };
      return host.change(change, async (writer) => {
        await requestJobRemoval(writer, ids);
        onProgress("waiting for Proxmox to delete the replicas");
        if (await waitFor(waitMs, 2_000, () => areGone(writer))) return "removed";
        await editEntries(writer, REPLICATION, parting);
        return { warning: "removed, but replicas may remain (check with pvesm list STORAGE)" };
      });
    },
  };
}

function ownKeys(node: string): Step {
  return {
    name: "keys",
    title: "create new keys and certificates, because the cluster still has the old ones",
    usually: "usually 5 s",
    do: async (host) => {
      await makeKeys(host, node);
      return "created";
    },
  };
}

/** Returns a step only if tailmox has written other nodes into /etc/hosts. */
async function ownName(here: Reader, node: string, address: string): Promise<Step[]> {
  const block = readBlock((await here.text("/etc/hosts")) ?? "") ?? [];
  const own = block.find(({ name }) => sameName(name, node)) ?? { name: node, address, dnsName: "" };
  if (block.length < 2) return [];
  return [
    {
      name: "hosts file",
      title: "remove the other nodes from /etc/hosts",
      usually: "usually under 1 s",
      do: async (host) => {
        await writeHosts(host, (await host.text("/etc/hosts")) ?? "", [own]);
        return "updated";
      },
    },
  ];
}

/** The storages that both this host and the cluster will keep writing to. */
async function sharedStorages(here: Reader, node: string): Promise<string[]> {
  const text = (await here.text("/etc/pve/storage.cfg")) ?? "";
  return parseSections(text).flatMap((storage) => {
    const nodes = listOf(setting(storage, "nodes"));
    const isOfBoth = nodes.length === 0 || (nodes.includes(node) && nodes.length > 1);
    return isShared(storage) && isOfBoth ? [storage.id] : [];
  });
}

/** Names the disks that a failover has left on the leaving node, because no failback can attach them afterwards. */
async function leftDiskWarnings(contact: Reader, { node }: Leaving): Promise<string[]> {
  // A damaged file must not keep a node in the cluster. `doctor` reports it.
  const { records = [] } = usableState(ADJUSTMENTS_STATE, await contact.text(ADJUSTMENTS_STATE.path)) ?? {};
  return records
    .filter((one) => one.node === node)
    .flatMap((one) =>
      disksOf([one]).map(
        (volid) =>
          `!! ${volid} stays on this host, attached to no guest: guest ${one.guest} was failed over without it. ` +
          `If the guest needs that disk, first run: tailmox failback ${node} ${one.guest}`,
      ),
    );
}
