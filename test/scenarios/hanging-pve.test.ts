import { afterAll, beforeAll, expect, test } from "bun:test";
import { hostExec } from "../../lab/machines/exec.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { waitFor } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { expectRepaired, untilFindings } from "./findings.ts";
import { type Fixture, startFixture } from "./fixture.ts";

describeLab("while /etc/pve hangs on pve2", () => {
  let fixture: Fixture;
  let login = "";

  beforeAll(async () => {
    const host = { release: "pve9", tailscale: true } as const;
    fixture = await startFixture("hanging-pve", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { ...host, name: "pve1", site: "a" },
        { ...host, name: "pve2", site: "b" },
      ],
    });
    for (const name of ["pve1", "pve2"]) expect((await fixture.up(name)).exitCode).toBe(0);
    for (const name of ["pve1", "pve2"])
      expect((await fixture.tailmox(name, "monitor", "on", "--yes")).exitCode).toBe(0);
    login = `ssh -o PubkeyAuthentication=no root@${(await fixture.sh("pve2", "tailscale ip -4")).trim()}`;
    const askpass =
      "#!/bin/sh\ncase $1 in *assword*) sed -n s/^pve2=//p /root/passwords ;; *) echo yes ;; esac\n";
    await writeHostFile(fixture.plan, fixture.host("pve1"), "/root/askpass", askpass, 0o700);
    // This shell is already in /etc/pve when it begins to hang. bash itself would hang if it had to search PATH.
    await fixture.sh(
      "pve2",
      `mkfifo /root/go /root/inside; cd /etc/pve
      (read < /root/go; /usr/bin/tailmox replicate > /root/inside 2>&1) >/dev/null 2>&1 </dev/null &`,
    );
    // Whoever waits behind the directory locks of these processes cannot be killed.
    await fixture.sh(
      "pve2",
      `cd /etc/pve/priv; ls . ../nodes/pve2; kill -STOP $(cat /run/pve-cluster.pid)
      for path in ../a b ../nodes/pve2/c; do setsid mkdir $path & done >/dev/null 2>&1 </dev/null`,
    );
  });
  afterAll(async () => {
    await fixture.holds("pve2", "kill -CONT $(cat /run/pve-cluster.pid)");
    await fixture.close();
  });

  test("status names the node and the fault, on that node and on the other", async () => {
    const [other, own] = await Promise.all([
      shell("pve1", "tailmox status"),
      shell("pve2", "tailmox status"),
    ]);
    expect(own.text).toContain("!! /etc/pve hangs on pve2. Fix: on pve2: tailmox doctor --fix");
    expect(other.text).toContain("!! /etc/pve probably hangs on pve2");
    expect(other.stdout).toContain(login);
  });

  test("doctor --fix on the other node fails, because it can repair nothing", async () => {
    const { exitCode, text } = await shell("pve1", "tailmox doctor --fix --yes --wait 16s");
    expect(text).toContain("/etc/pve probably hangs on pve2");
    expect(exitCode).toBe(1);
  });

  test("commands end with their error, in a pipe, over SSH, in /etc/pve and after Ctrl-C", async () => {
    const ended = await Promise.all([
      shell("pve2", "tailmox replicate 2>&1 | cat"),
      shell("pve2", "tailmox leave --dry-run --json | cat"),
      shell("pve1", withPassword("tailmox failover")),
      shell("pve2", "echo > /root/go; cat /root/inside"),
    ]);
    for (const { text, timedOut } of ended)
      expect({ text, timedOut }).toEqual({ text: expect.stringContaining("E_PVE_DOWN"), timedOut: false });
    for (const command of ["replicate", "leave --dry-run", "status --watch"]) {
      const { exitCode } = await shell("pve2", `timeout -s INT 4 tailmox ${command} 2>&1 | cat`);
      expect(exitCode).toBe(124);
    }
    expect(await fixture.holds("pve2", "pgrep -f '^tailmox [a-z]'")).toBe(false);
  });

  test("repeated checks do not pile up processes", async () => {
    const count = async () =>
      Number(await fixture.sh("pve2", "ps -C perl,grep -o stat= | grep -c ^D || true"));
    await shell("pve2", "tailmox doctor");
    const before = await count();
    await shell("pve2", "for run in 1 2 3; do tailmox status; done");
    // The monitor's reader may be in the middle of a round.
    expect(await waitFor(30_000, 1_000, async () => (await count()) <= before + 20)).toBe(true);
    console.log(`blocked processes: ${before}, then ${await count()}`);
  });

  test("the monitor on the other node names it", async () => {
    const named = () =>
      fixture.holds("pve1", "curl -s -m 5 http://$(tailscale ip -4):8016/api/view | grep -q 'hangs on pve2'");
    expect(await waitFor(240_000, 3_000, named)).toBe(true);
    await shell("pve1", "tailmox monitor");
  });

  test("the advice repairs it", async () => {
    const { text } = await shell("pve1", withPassword("tailmox doctor --fix --yes --wait 16s"), 180_000);
    expect(text).toContain("/etc/pve responds on pve2");
    expect(await untilFindings(fixture, "pve1", ({ length }) => length === 0)).toEqual([]);
    await expectRepaired(fixture, "pve1");
    expect(await fixture.holds("pve2", "ps -C perl,grep -o stat= | grep -q ^D")).toBe(false);
  });

  function withPassword(command: string): string {
    return `SSH_ASKPASS=/root/askpass SSH_ASKPASS_REQUIRE=force ${login} ${command}`;
  }

  async function shell(host: string, script: string, timeoutMs = 90_000) {
    const argv = ["bash", "-o", "pipefail", "-c", script] as const;
    const result = await hostExec(fixture.plan, fixture.host(host), argv, { timeoutMs });
    const output = result.stdout + result.stderr;
    console.log(
      `${host}# ${script}\n${output}(exit ${result.exitCode}, ${Math.round(result.durationMs)} ms)`,
    );
    return { ...result, text: output.replace(/\s+/g, " ") };
  }
});
