/** What the stories do on two default hosts. */

import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { hostExec } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { untilSaved } from "../scenarios/failovers.ts";
import { type DefaultHosts, HOSTS, type HostName } from "./default-hosts.ts";

/**
 * Functions for the scripts. `files ID SCRIPT` runs among a container's files, which on ZFS only the lab's kernel has.
 * `settle COMMAND` repeats a command that a sync may refuse for a moment.
 */
export const HELPERS = `volume() { sed -n "/^$2:/ { s/.* \\([^,]*\\).*/\\1/p; q }" /etc/pve/local/*/$1.conf; }
disk() { pvesm path $(volume $1 $2); }
root() { echo /proc/$(lxc-info -Hp $1)/root; }
inside() { lxc-attach $1 -- /bin/sh -c "PATH=/bin; $2"; }
files() {
  local volume=$(volume $1 rootfs)
  [[ $volume = local-zfs:* ]] || { inside $1 "cd /; $2"; return; }
  zfs mount rpool/data/\${volume#*:} 2>/dev/null || true
  zfs-exec sh -c "cd /rpool/data/\${volume#*:} && $2" && zpool sync
}
settle() { for _ in {1..30}; do "$@" && return; sleep 3; done; false; }
# Without lxc-monitord, pct may look for the container before it has started.
start() { pct start $1 || lxc-wait --name $1 --state RUNNING --timeout 30; }`;

export async function sh({ lab }: DefaultHosts, host: HostName, script: string): Promise<string> {
  const argv = ["bash", "-c", `set -eo pipefail; ${HELPERS}\n${script}`] as const;
  const { exitCode, stdout, stderr } = await hostExec(lab.plan, lab.host(host), argv, { timeoutMs: 900_000 });
  if (exitCode !== 0) throw new Error(`${host}# ${script}\n${stdout}${stderr}`);
  return stdout;
}

/** Like `sh`, and prints the script, its output and its duration. */
export async function show(hosts: DefaultHosts, host: HostName, script: string): Promise<string> {
  const since = performance.now();
  const text = await sh(hosts, host, `{ ${script}\n} 2>&1`);
  console.log(`${host}# ${script}\n${text}(${Math.round((performance.now() - since) / 1_000)} s)`);
  return text;
}

export function otherThan(host: HostName): HostName {
  return host === "first" ? "second" : "first";
}

export async function cutPower(hosts: DefaultHosts, host: HostName): Promise<void> {
  const { lab } = hosts;
  await sh(hosts, host, "sync");
  await crashHost(lab.plan, lab.host(host));
  await waitForVotes(lab.plan, [lab.host(otherThan(host))], {
    votes: host === "first" ? 1 : 2,
    quorate: host !== "first",
  });
}

/** Boots a host after a failover, and waits until its old disks have been saved. */
export async function bringBack({ lab }: DefaultHosts, host: HostName): Promise<void> {
  await bootHost(lab.plan, lab.host(host));
  await waitForVotes(lab.plan, HOSTS.map(lab.host), { quorate: true, votes: 3 });
  await untilSaved(lab, otherThan(host));
}
