import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { takeDown } from "../../lab/down.ts";
import { inNamespace } from "../../lab/fabric/in-namespace.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { projectDir } from "../../lab/paths.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { ensureDebianPackages } from "../../lab/setup/debian-packages.ts";
import { createAuthKey } from "../../lab/tailnet/auth-key.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { labUp } from "../../lab/up.ts";
import { ensureExecutable } from "../../scripts/build.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { run } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, fixtureOf } from "./fixture.ts";
import { until } from "./lan-site.ts";

const HOSTS = ["pve1", "pve2"];

/** Debian's ansible-core runs on this machine, in the network of pve1. Each test goes on where the one before ended. */
describeLab("the Ansible role", () => {
  let lab: Fixture;
  let folder: string;
  let secrets: string[];

  beforeAll(async () => {
    await ensureDebianPackages({ "ansible-core": "runs the Ansible role, in its test" }, console.log);
    const name = "proof-ansible";
    const scenario = parseScenario({ ...TWO, name, summary: name }, name);
    await takeDown(planLab(name, scenario));
    lab = fixtureOf(await labUp(name, scenario));
    folder = await mkdtemp(join(tmpdir(), "tailmox-ansible-"));
    await runOk(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", join(folder, "id")]);
    const key = (await Bun.file(join(folder, "id.pub")).text()).trim();
    for (const host of HOSTS) {
      await lab.sh(host, `echo '${key}' >> /root/.ssh/authorized_keys`);
      if (!(await lab.holds(host, "command -v python3"))) await lendPython(host);
    }
    const authKey = await createAuthKey(lab.plan);
    secrets = [authKey, ...lab.plan.hosts.map(({ password }) => password)];
    const vars = {
      ansible_ssh_common_args: sshOptions().join(" "),
      ansible_python_interpreter: "/usr/bin/python3",
      tailmox_program: await ensureExecutable(),
      tailmox_auth_key: authKey,
      tailmox_passwords: {
        ...Object.fromEntries(lab.plan.hosts.map((host) => [host.name, host.password])),
        // Without quotes, tailmox would refuse the whole file because of this one.
        later: "not # a comment",
      },
      tailmox_flags: ["--login-server", loginServer(lab.plan)],
    };
    const hosts = Object.fromEntries(HOSTS.map((host) => [host, { ansible_host: addressOf(host) }]));
    await writeFile(join(folder, "hosts.json"), JSON.stringify({ all: { hosts, vars } }));
    const usual = { hosts: "all", gather_facts: false, roles: ["tailmox"] };
    await writeFile(join(folder, "play.yml"), JSON.stringify([usual]));
    await writeFile(join(folder, "check.yml"), JSON.stringify([{ ...usual, check_mode: true }]));
  });
  afterAll(async () => {
    await lab.close();
    await rm(folder, { recursive: true });
  });

  test("in check mode says that the hosts would change, and changes nothing", async () => {
    await lab.sh("pve2", "rm /usr/bin/tailmox");
    expect((await play("play.yml", "--check")).recap).toEqual(each("changed"));
    expect(await lab.holds("pve2", "command -v tailmox")).toBe(false);
    for (const host of HOSTS) expect(await lab.holds(host, "tailscale ip -4")).toBe(false);
  });

  test("fails with tailmox's own words where the key is wrong", async () => {
    const { recap, text } = await play(
      "play.yml",
      "--limit=pve1",
      `--extra-vars=tailmox_auth_key=hskey-auth-${"w".repeat(12)}-${"w".repeat(64)}`,
    );
    expect(recap).toEqual({ pve1: "failed" });
    expect(text).toMatch(/E_[A-Z_]+.*fix/s);
  });

  test("makes one cluster of them, and leaves no secret in a log", async () => {
    const { recap, text } = await play();
    expect(recap).toEqual(each("changed"));
    await waitForVotes(lab.plan, HOSTS.map(lab.host), { quorate: true, votes: 2 });
    const logs = await Promise.all(HOSTS.map((host) => lab.sh(host, "journalctl; cat /var/log/tailmox.log")));
    expect(secrets.filter((secret) => [text, ...logs].join().includes(secret))).toEqual([]);
  });

  test("changes nothing the second time, and says so in check mode, too", async () => {
    expect((await play()).recap).toEqual(each("ok"));
    expect((await play("play.yml", "--check")).recap).toEqual(each("ok"));
  });

  test("needs no secret for members", async () => {
    const none = JSON.stringify({ tailmox_auth_key: "", tailmox_passwords: {} });
    expect((await play("play.yml", `--extra-vars=${none}`)).recap).toEqual(each("ok"));
  });

  test("reports a change on the one host that had something to fix", async () => {
    // The timer would restore the file by itself. After this run, its next one is five minutes away.
    await until(lab, "pve2", "systemctl show -P LastTriggerUSec tailmox-config.timer | grep -q '[0-9]'");
    await lab.sh("pve2", "systemctl start tailmox-config");
    await lab.sh("pve2", "rm /etc/systemd/system/corosync.service.d/tailmox.conf");
    expect((await play("check.yml")).recap).toEqual({ pve1: "ok", pve2: "changed" });
    expect((await play()).recap).toEqual({ pve1: "ok", pve2: "changed" });
  });

  async function play(
    file = "play.yml",
    ...flags: string[]
  ): Promise<{ text: string; recap: Record<string, string> }> {
    const argv = ["ansible-playbook", "-v", "-i", join(folder, "hosts.json"), ...flags] as const;
    const env = {
      ANSIBLE_ROLES_PATH: join(projectDir, "packaging/ansible"),
      ANSIBLE_HOME: folder,
      LC_ALL: "C.UTF-8",
    };
    const { stdout, stderr } = await run(
      inNamespace(lab.host("pve1").namespace, [...argv, join(folder, file)]),
      { env, timeoutMs: 900_000 },
    );
    console.log(stdout + stderr);
    const lines = stdout.matchAll(/^(\S+) +: ok=\d+ +changed=(\d+) +unreachable=0 +failed=(\d+)/gm);
    const recap = [...lines].map(([, host, changed, failed]) => [
      host,
      failed !== "0" ? "failed" : changed !== "0" ? "changed" : "ok",
    ]);
    return { text: stdout + stderr, recap: Object.fromEntries(recap) };
  }

  /** Proxmox has Python, and the lab's mock has none: it gets that of this machine. */
  async function lendPython(host: string): Promise<void> {
    const python = (await runOk(["readlink", "-f", "/usr/bin/python3"])).trim().split("/").at(-1);
    const packages = `python3-minimal ${python}-minimal lib${python}-minimal lib${python}-stdlib libexpat1`;
    const unpack = "tar -xC / --skip-old-files --keep-directory-symlink";
    const script = `dpkg -L ${packages} | grep ^/ | tar -c --no-recursion --ignore-failed-read -T - | ssh "$@"`;
    const ssh = [...sshOptions(), addressOf(host), unpack];
    await runOk(inNamespace(lab.host("pve1").namespace, ["sh", "-c", script, "sh", ...ssh]));
  }

  function sshOptions(): string[] {
    const options = ["User=root", "StrictHostKeyChecking=accept-new", `UserKnownHostsFile=${folder}/known`];
    return [...options, `IdentityFile=${folder}/id`].map((option) => `-o${option}`);
  }

  function addressOf(host: string): string {
    return lab.host(host).wan?.address ?? "";
  }
});

function each(state: string): Record<string, string> {
  return Object.fromEntries(HOSTS.map((host) => [host, state]));
}

/** Debian 13 runs the Python of both Debian releases. One host has no Tailscale yet. */
const TWO = {
  tailnet: "headscale",
  sites: [{ name: "a" }, { name: "b" }],
  hosts: [
    { name: "pve1", site: "a", release: "pve9", tailscale: true },
    { name: "pve2", site: "b", release: "pve9" },
  ],
  defaultLink: { rttMs: 30 },
} as const;
