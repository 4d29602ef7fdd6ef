import { beforeAll, expect, test } from "bun:test";
import { ensureExecutable } from "../../scripts/build.ts";
import { run } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";

/** Everything happens in namespaces of its own, with a private /etc and /run and without a network. */
const PREPARE = `set -e
mount -t tmpfs run /run; mkdir /run/upper /run/work
mount -t overlay etc -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mkdir -p /etc/pve /etc/corosync; ln -s /etc/pve/priv/key /run/link
printf 'nodelist {\\n node {\\n name: %s\\n nodeid: 1\\n ring0_addr: 127.0.0.1\\n }\\n}\\ntotem {\\n cluster_name: test\\n config_version: 1\\n}\\n' "$(hostname -s)" > /etc/corosync/corosync.conf
exec perl "$@"`;

/** A pmxcfs that is stopped with SIGSTOP does not show this, because a request that it has not read can be cancelled. */
describeLab("while /etc/pve holds its requests, so that no signal ends them", () => {
  let tailmox = "";
  beforeAll(async () => {
    tailmox = await ensureExecutable();
  }, 300_000);

  /** Runs a script in which $T is tailmox. The script is ended after a minute. */
  async function whileHanging(script: string): Promise<string> {
    const shell = ["timeout", "60", "bash", "-o", "pipefail", "-c", `cd /etc/pve; : > /run/hang; ${script}`];
    const inside = ["sh", "-c", PREPARE, "test", `${import.meta.dir}/hanging-mount.pl`, ...shell];
    const { stdout, stderr } = await run(["unshare", "-mnpf", "--mount-proc", ...inside], {
      env: { T: tailmox },
      timeoutMs: 90_000,
    });
    return stdout + stderr;
  }

  test.concurrent.each([
    ["in a pipe", "cd /; $T replicate 2>&1 | cat", /E_PVE_DOWN.*\nexit 4\n$/],
    ["when it was started in /etc/pve", "$T replicate", /^exit 4\n.*E_PVE_DOWN/s],
    ["after Ctrl-C", "cd /; timeout --preserve-status -s INT 5 $T replicate | cat", /exit 130\n/],
    [
      "after Ctrl-C if it is one that makes changes",
      "cd /; timeout --preserve-status -s INT 5 $T away pve2 --dry-run | cat",
      /exit 3\n/,
    ],
    [
      "with a file behind a link",
      "cd /; $T forecast --matrix /run/link 2>&1 | cat",
      /within 10\s+s.*exit 2\n$/s,
    ],
  ])(
    "a command ends %s",
    async (_, command, expected) => {
      expect(await whileHanging(`${command}; echo "exit $?"`)).toMatch(expected);
    },
    120_000,
  );

  test.concurrent("repeated commands leave no further blocked processes", async () => {
    const round = "{ $T replicate & $T status; wait; } 2>&1 | cat; echo blocked $(ps -eo stat= | grep -c ^D)";
    const output = await whileHanging(`cd /; ${round}; ${round}`);
    const [first, second] = [...output.matchAll(/^blocked (\d+)$/gm)].map(([, count]) => Number(count));
    expect(output.match(/!! \/etc\/pve hangs on/g)).toHaveLength(2);
    expect(first).toBeGreaterThan(0);
    expect(second).toBe(first);
  }, 120_000);
});
