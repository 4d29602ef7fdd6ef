import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import { run } from "../../../../src/host/run.ts";

/** Lists the file "snapshots", and logs every other command. `sleep` runs the next line of the file "rounds". */
const PROGRAMS = {
  zfs: `case $1 in
    list) [ ! -e unimported ] || { echo 'dataset does not exist' >&2; exit 1; }; cat snapshots ;;
    holds) cat holds ;;
    *) echo "zfs $*" | sed 's/lost-[0-9]\\{13\\}/lost-NOW/g' >>log
       [ ! -e full ] || case "$*" in snapshot*"$(cat full)"*) echo 'out of space' >&2; exit 1 ;; esac ;;
  esac`,
  systemctl: 'echo "systemctl $*" >>log',
  sync: "",
  "corosync-quorumtool": "cat votes",
  sleep:
    '[ -s rounds ] || exit 1; next=$(head -n 1 rounds); sed -i 1d rounds; echo "-- $next" >>log; eval "$next"',
};

/** With this module, each round of await-change.pl runs the mock of `sleep` too. */
const ROUNDS_MODULE = '*CORE::GLOBAL::sleep = sub { system("sleep") == 0 or exit 1 }; 1';
const source = (path: string) => readFileSync(join(projectDir, "src/holds", path), "utf8");

export const SYNCED = "rpool/data/vm-100-disk-0@__replicate_100-0_1000__\t0\n";
export const HOLD = "zfs hold tailmox rpool/data/vm-100-disk-0@tailmox-lost-NOW";
export const RECORDED = join(projectDir, "test/recordings/pve9/three-members/files/etc/pve");

export let root = "";
export const removeRoot = () => rmSync(root, { recursive: true, force: true });

/** Runs the script on pve1 of three nodes, with the .members and .vmlist of the real pmxcfs: pve3 has VM 100. */
export async function protect(verb: string, files: Readonly<Record<string, string | undefined>> = {}) {
  root = mkdtempSync(join(tmpdir(), "protect-"));
  const all: Record<string, string | undefined> = {
    "etc/corosync/corosync.conf": "",
    "etc/pve/.members": readFileSync(join(RECORDED, ".members"), "utf8"),
    "etc/pve/.vmlist": readFileSync(join(RECORDED, ".vmlist"), "utf8"),
    "etc/pve/storage.cfg": "rbd: ceph\n\tpool rbd\n\nzfspool: local-zfs\n\tpool rpool/data\n",
    "var/lib/tailmox/replicated": "pool rpool/data\n",
    "var/lib/tailmox/await-change.pl": source("await-change.pl"),
    "bin/Rounds.pm": ROUNDS_MODULE,
    ...(verb === "watch" && { "run/tailmox/held-pools": "rpool/data\n" }),
    ...Object.fromEntries(
      Object.entries(PROGRAMS).map(([name, text]) => [`bin/${name}`, `#!/bin/sh\n${text}\n`]),
    ),
    ...{ snapshots: SYNCED, log: "", ...files },
  };
  for (const [path, text] of Object.entries(all)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    if (text !== undefined) writeFileSync(join(root, path), text, { mode: 0o755 });
  }
  const env = {
    TAILMOX_ROOT: root,
    PATH: `${root}/bin:${process.env.PATH}`,
    PERL5OPT: `-I${root}/bin -MRounds`,
  };
  const result = await run(["sh", join(projectDir, "src/holds/protect.sh"), verb], {
    cwd: root,
    env,
  });
  return { ...result, log: read("log").split("\n").filter(Boolean) };
}

export const read = (path: string) => readFileSync(join(root, path), "utf8");
