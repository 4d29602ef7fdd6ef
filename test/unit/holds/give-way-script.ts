/* Runs give-way.pl with the kernel's real leases. `zfs` and /proc are mocks. */

import { expect } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../lab/paths.ts";
import { poll, run } from "../../../src/host/run.ts";

export const DISK = "rpool/data/subvol-100-disk-0";
export const PIN = `${DISK}@tailmox-lost-5`;
export const KEPT = "rpool/data/kept-100-20270101-000000-subvol-100-disk-0";
export const LOCK = "var/lock/pve-manager/pve-storage-local-zfs";
export const JOURNAL = "var/lib/tailmox/give-way/100";
export const RELEASE = `release tailmox ${PIN}`;

/** Changes take a moment, so that a task that does not wait would overtake them. */
const ZFS = `#!/bin/sh
if [ -e failing ] && echo "$*" | grep -qf failing; then exit 1; fi
case "$*" in
  list*snapshot*) for one; do grep -F -- "$one@" snapshots; done; true ;;
  list*) while [ -e hanging ]; do sleep 0.1; done; cat datasets ;;
  holds*) for one; do grep -F -- "$one\t" holds; done; true ;;
  send*) printf 'full\\t${DISK}@one\\t9\\n' ;;
  *) sleep 0.2; echo "$*" >>log
     case $1 in release) : >holds ;; promote) sed -i 's/[^\t]*@.*/-/' datasets ;; esac ;;
esac
`;

export type Files = Readonly<Record<string, string>>;
export let root = "";
const processes: Bun.Subprocess[] = [];

export async function cleanUp(): Promise<void> {
  for (const one of processes.splice(0)) {
    one.kill();
    await one.exited;
  }
  rmSync(root, { recursive: true, force: true });
}

export function write(files: Files): void {
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text, { mode: 0o755 });
  }
}

export function spawn(...argv: string[]) {
  const env = { TAILMOX_ROOT: root, PATH: `${root}/bin:${process.env.PATH}` };
  const child = Bun.spawn(argv, { cwd: root, env, stdout: "ignore", stderr: "ignore" });
  processes.push(child);
  return child;
}

export const datasets = (...rows: string[]) =>
  ["rpool/data 1 -", ...rows, ""].join("\n").replaceAll(" ", "\t");
export const log = () => readFileSync(join(root, "log"), "utf8").split("\n").filter(Boolean);
export const until = async (isMet: () => boolean) =>
  expect(await poll(20_000, 20, async () => isMet() || undefined)).toBe(true);
export const untilPutBack = () => until(() => !existsSync(join(root, JOURNAL)));

export function task(type: string, guest = "100"): Files {
  const upid = `UPID:pve1:00000001:00000020:6B36EC8A:${type}:${guest}:root@pam:`;
  return {
    "proc/1/comm": "task UPID:pve1:\n",
    "proc/1/cmdline": `task ${upid}\0`,
    "proc/1/stat": `1 (task UPID:pve1:) S ${"0 ".repeat(18)}32 0\n`,
    [`var/log/pve/tasks/A/${upid}`]: "",
  };
}

/** Container 100 has a pin, and a hold of the owner's. */
export async function start(files: Files) {
  root = mkdtempSync(join(tmpdir(), "give-way-"));
  write({
    ...{ "bin/zfs": ZFS, "bin/sync": "#!/bin/sh\n", "bin/systemctl": '#!/bin/sh\necho "$*" >started\n' },
    ...{
      "var/lib/tailmox/replicated": "pool rpool/data\nstorage local-zfs\n",
      "var/lock/other": "",
      log: "",
      "bin/logger": '#!/bin/sh\necho "$*" >events\n',
    },
    datasets: datasets(`${DISK} 7 -`),
    snapshots: `${DISK}@one\n${DISK}@two\n${PIN}\n`,
    holds: `${DISK}@one\tbackup\ttoday\n${PIN}\ttailmox\ttoday\n`,
    ...files,
  });
  const { pid } = spawn("perl", join(projectDir, "src/holds/give-way.pl"));
  const leases = () =>
    readFileSync("/proc/locks", "utf8").match(new RegExp(`LEASE +ACTIVE +READ +${pid} `, "g")) ?? [];
  const untilLeased = (count = 1) => until(() => leases().length >= count);
  await untilLeased();
  return untilLeased;
}

/** Opens the storage's lock file as Proxmox does, and returns the changes that were complete by then. */
export async function lockStorage(path = LOCK): Promise<string[]> {
  const { stdout, exitCode } = await run(["sh", "-c", `exec cat log 9>>${path}`], {
    cwd: root,
    timeoutMs: 20_000,
  });
  expect(exitCode).toBe(0);
  return stdout.split("\n").filter(Boolean);
}
