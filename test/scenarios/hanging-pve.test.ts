import { afterAll, beforeAll, expect, test } from "bun:test";
import { hostExec } from "../../lab/machines/exec.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { waitFor } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { expectRepaired, untilFindings } from "./findings.ts";
import { type Fixture, startFixture } from "./fixture.ts";

/** test/cluster/hanging-mount.test.ts covers requests that cannot be cancelled. */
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
    await fixture.sh("pve2", "kill -STOP $(cat /run/pve-cluster.pid)");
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

  test("commands end with their error, in a pipe and over SSH", async () => {
    const ended = await Promise.all([
      shell("pve2", "tailmox replicate 2>&1 | cat"),
      shell("pve2", "tailmox leave --dry-run --json | cat"),
      shell("pve1", withPassword("tailmox failover")),
    ]);
    for (const { text, timedOut } of ended)
      expect({ text, timedOut }).toEqual({ text: expect.stringContaining("E_PVE_DOWN"), timedOut: false });
  });

  test("the monitor on the other node names it", async () => {
    const named = () =>
      fixture.holds("pve1", "curl -s -m 5 http://$(tailscale ip -4):8016/api/view | grep -q 'hangs on pve2'");
    expect(await waitFor(330_000, 3_000, named)).toBe(true);
    expect((await shell("pve1", "tailmox monitor")).text).toContain("/etc/pve hangs on pve2.");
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
