/** Leads to backups for the guests that cannot be replicated. tailmox never changes backup jobs, so the owner does that. */

import { formatGuests, wrap } from "../format.ts";
import { quote } from "../host/ssh.ts";
import { type ClusterFacts, readClusterFacts } from "../model/guests/cluster-facts.ts";
import { planProtection, stepOf } from "../model/protection-plan/plan.ts";
import type { ProtectionPlan } from "../model/protection-plan/types.ts";
import { AUTO_REPLICATE } from "../model/settings/keys.ts";
import { backingOf, isAtSiteOf } from "../model/storages/locate.ts";
import { holdsBackups } from "../pve/guests/backups.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isAvailableOn } from "../pve/guests/storage.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import type { Facts, Protected, Stage } from "./stage.ts";

export const backupsStage: Stage = {
  id: "backups",
  title: "Protection by backups",
  async inspect(facts) {
    const needingBackup = await withoutReplica(facts);
    if (needingBackup.length === 0) {
      const isPartial = (await facts.guests()).some(
        ({ protection }) => protection.replica?.step === "partial-replica",
      );
      const rest = isPartial ? ", but back up what the replicas leave out" : "";
      return { state: "not needed", detail: `no guest depends on one for a failover${rest}` };
    }
    const lacking = needingBackup.filter(isUnprotected);
    return lacking.length === 0
      ? { state: "done", detail: `a failover restores ${formatGuests(idsOf(needingBackup))}` }
      : {
          state: "missing",
          detail: `${formatGuests(idsOf(lacking))} would be lost with ${homesOf(lacking)}`,
        };
  },
  async run(setup, facts) {
    const config = await setup.cluster.config();
    // A dry run has just shown the plan that gives these guests a replica.
    const getsReplica = (guest: Protected) =>
      setup.options.dryRun &&
      facts.settings.get(AUTO_REPLICATE) === undefined &&
      plansOf(config, guest.setup).some((plan) => stepOf(plan) !== "none" && !plan.mayHang);
    const lacking = (await withoutReplica(facts)).filter((one) => isUnprotected(one) && !getsReplica(one));
    setup.say("A guest without a replica needs a backup at another site for a failover.");
    if (lacking.length === 0) return;
    const cluster = await readClusterFacts(setup.cluster.here);
    for (const [node, own] of Map.groupBy(lacking, ({ node }) => node))
      setup.say("", ...adviceFor(cluster, node, idsOf(own)));
    for (const [way, own] of Map.groupBy(lacking, wayToReplica))
      if (way) setup.say("", ...wrap(`To replicate ${formatGuests(idsOf(own))} instead: ${way}`, "", ""));
    setup.say("", "Afterwards, run tailmox setup again. It then tests the failover.");
  },
};

/** A guest is among them until its replication has begun, because that may be declined or refused. */
async function withoutReplica(facts: Facts): Promise<Protected[]> {
  return (await facts.guests()).filter(
    ({ setup, protection, firstCopies }) =>
      setup.disks.some(({ isShared }) => !isShared) &&
      firstCopies.length === 0 &&
      protection.source !== "replica",
  );
}

function plansOf(config: ClusterConfig, guest: GuestSetup): ProtectionPlan[] {
  return [...config.members.keys()].flatMap((node) =>
    node === guest.home ? [] : planProtection(guest, config, node),
  );
}

/** The list of replicas has measured the room, so its fix is used. */
function wayToReplica({ protection: { replica, obstacles } }: Protected): string | undefined {
  const remedies = replica?.disks.flatMap(({ fate, remedy }) => (fate === "blocks" ? remedy : [])) ?? [];
  return remedies.length > 0 && !remedies.includes("back-up") ? obstacles[0]?.fix : undefined;
}

function isUnprotected({ protection }: Protected): boolean {
  return protection.source === "none";
}

function idsOf(guests: readonly Protected[]): string[] {
  return guests.map(({ guest }) => guest);
}

function homesOf(guests: readonly Protected[]): string {
  return [...new Set(guests.map(({ node }) => node))].join(", ");
}

function adviceFor(cluster: ClusterFacts, node: string, ids: readonly string[]): string[] {
  const usable = cluster.storages.filter((one) => holdsBackups(one) && isAvailableOn(one, node));
  const places = usable.map((storage) => ({
    id: storage.id,
    atSite: backingOf(cluster, storage, node).machines.map((one) => isAtSiteOf(cluster, one, node)),
  }));
  const remote = places.filter(({ atSite }) => atSite.length > 0 && !atSite.includes(true));
  const offsite = remote.find(({ atSite }) => !atSite.includes(undefined));
  const paragraph = (text: string) => wrap(text, "", "");
  if (offsite) {
    const storage = quote(offsite.id);
    return [
      ...paragraph(
        `The storage ${offsite.id} is at another site than ${node}. On ${node}, make the first backup now, and add a nightly job unless there is one:`,
      ),
      `  vzdump ${ids.join(" ")} --storage ${storage}`,
      `  pvesh create /cluster/backup --vmid ${ids.join(",")} --storage ${storage} --schedule 02:00`,
    ];
  }
  const [unplaced] = remote;
  return paragraph(
    unplaced
      ? `It is not known where the server of the storage ${unplaced.id} is. Enter its site: tailmox config set served-by.${unplaced.id} SITE`
      : `${node} has no backup storage at another site. Add a Proxmox Backup Server, or an NFS or SMB share. For the steps: tailmox help backups`,
  );
}
