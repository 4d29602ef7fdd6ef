/** What the owner of the guide's hosts had before tailmox, and must still have after a failback and its clean-up. */
import { expect } from "bun:test";
import { z } from "zod";
import type { Fixture } from "../scenarios/fixture.ts";
import { until } from "../scenarios/lan-site.ts";

/** It runs at home, although it does not have "Start at boot". */
export const STARTED_BY_HAND = 102;

const SNAPSHOT = "before-upgrade";

/** The snapshot is the only place that still has old.conf. The job keeps one archive of each guest. */
export const AT_HOME = `lxc-attach 100 -- /bin/sh -c 'echo version 1 >/srv/old.conf; /bin/sync'
pct snapshot 100 ${SNAPSHOT}
lxc-attach 100 -- /bin/rm /srv/old.conf
pvesh create /cluster/backup --id all-guests --all 1 --storage local --compress zstd --schedule 'sat 04:00' \\
  --prune-backups keep-last=1`;

/** Four archives of the second host's guest 100. Proxmox takes their age from their names. */
export const AT_PARENTS = `vzdump 100 --storage local --compress zstd
cd /var/lib/vz/dump; made=$(echo *.tar.zst)
for days in 7 14 21; do
  older=vzdump-lxc-100-$(date -d "$days days ago" +%Y_%m_%d-%H_%M_%S).tar.zst
  cp $made $older; touch -d "$days days ago" $older
done
sha256sum *.tar.zst | cut -d' ' -f1 >/root/archives`;

const jobsJson = z.array(z.object({ id: z.string(), schedule: z.string(), node: z.string().optional() }));

/** Has Proxmox's scheduler run every backup job now, on each of these hosts that the job applies to. */
export async function runBackupJobs(lab: Fixture, hosts: readonly [string, ...string[]]): Promise<void> {
  const [first] = hosts;
  const jobs = jobsJson.parse(
    JSON.parse(await lab.sh(first, "pvesh get /cluster/backup --output-format json")),
  );
  expect(jobs.map(({ id }) => id)).toContain("all-guests");
  for (const { id } of jobs) await lab.sh(first, `pvesh set /cluster/backup/${id} --schedule '*:*'`);
  for (const { id, schedule, node } of jobs) {
    for (const host of hosts) {
      if (node !== undefined && node !== (await lab.sh(host, "hostname")).trim()) continue;
      await until(lab, host, `jq -e '${HAS_RUN}' /var/lib/pve-manager/jobs/vzdump-${id}.json`);
    }
    await lab.sh(first, `pvesh set /cluster/backup/${id} --schedule '${schedule}'`);
  }
  for (const host of hosts) {
    await until(lab, host, "! pgrep -f '^task UPID.*:vzdump:'");
    console.log(await lab.sh(host, "pvenode task list --typefilter vzdump --noborder; pvesm list local"));
  }
}

/** A change of the schedule sets `updated`, and the next run removes it. */
const HAS_RUN = `.config.schedule == "*:*" and .updated == null and (.state == "started" or .state == "stopped")`;

export async function expectBelongings(lab: Fixture): Promise<void> {
  expect(await lab.sh("first", `pct status ${STARTED_BY_HAND}`)).toContain("running");
  expect(await lab.sh("first", `pct config ${STARTED_BY_HAND}`)).not.toContain("onboot: 1");

  expect(await lab.sh("first", "pct listsnapshot 100")).toContain(SNAPSHOT);
  console.log(await lab.sh("first", `tailmox restore 100 ${SNAPSHOT} --mount --yes`));
  expect(await lab.sh("first", "cat /mnt/tailmox/*/srv/old.conf")).toBe("version 1\n");
  await lab.sh("first", "tailmox restore 100 --unmount --yes");

  // The join may give the archives other names or another storage, so they are recognized by their content.
  const listed = await lab.sh("second", LISTED_ARCHIVES);
  console.log(listed);
  const before = (await lab.sh("second", "cat /root/archives")).trim().split("\n");
  expect(before).toHaveLength(4);
  expect(listed.split("\n").filter((line) => before.some((sum) => line.startsWith(sum)))).toHaveLength(4);
}

/** The digests of the archives that Proxmox offers for a restore on this node. */
const LISTED_ARCHIVES = `for storage in $(pvesm status --content backup | awk '$3 == "active" { print $1 }'); do
  for volume in $(pvesm list $storage --content backup | awk 'NR > 1 { print $1 }'); do sha256sum $(pvesm path $volume); done
done`;
