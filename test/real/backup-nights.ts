/** What the stories about nightly backups do on two default hosts. */

import { expect } from "bun:test";
import { ATTEMPTS_STATE } from "../../src/state/records/attempts.ts";
import { COPIES_STORAGE, COPIES_UNIT } from "../../src/state/records/backup-copies.ts";
import type { DefaultHosts, HostName } from "./default-hosts.ts";
import { sh, show } from "./on-default-hosts.ts";

/**
 * Proxmox's scheduler runs the jobs, whose time is changed as in the web interface. The other node needs one round of its
 * scheduler to notice that. Returns the logs.
 */
export function runJobs(hosts: DefaultHosts, host: HostName, ...jobs: string[]): Promise<string> {
  return show(
    hosts,
    host,
    `ended() { grep -h ':vzdump:' /var/log/pve/tasks/index || true; }
    before=$(ended | wc -l)
    for job in ${jobs.join(" ")}; do pvesh set /cluster/backup/$job --schedule $(date -d '2 minutes' +%H:%M); done
    until [ $(ended | wc -l) -ge $((before + ${jobs.length})) ]; do sleep 2; done
    for task in $(ended | tail -n ${jobs.length} | cut -d ' ' -f 1); do cat /var/log/pve/tasks/*/$task; done`,
  );
}

/** The timer's run, without the pause since its last start of the copies. */
export const START_COPIES = `rm -f ${ATTEMPTS_STATE.path}; systemctl start tailmox-config.service`;

export function runCopies(hosts: DefaultHosts, host: HostName): Promise<string> {
  return show(
    hosts,
    host,
    `since=$(date +%s); ${START_COPIES}; while systemctl -q is-active ${COPIES_UNIT}; do sleep 1; done
    journalctl -o cat -u ${COPIES_UNIT} --since @$since`,
  );
}

export async function listed(
  hosts: DefaultHosts,
  host: HostName,
  storage = COPIES_STORAGE,
): Promise<string[]> {
  return (await sh(hosts, host, `pvesm list ${storage}`)).match(/vzdump-\S+/g) ?? [];
}

/** The VMIDs with an archive, of which each may have several. */
export async function guestsListedOn(hosts: DefaultHosts, host: HostName): Promise<number[]> {
  return [...new Set((await listed(hosts, host)).map((name) => Number(name.split("-")[2])))].sort();
}

export async function expectNoTransit(hosts: DefaultHosts): Promise<void> {
  expect(await sh(hosts, "first", "cat /etc/pve/storage.cfg")).not.toContain("transit");
}
