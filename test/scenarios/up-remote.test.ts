import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { giveSecrets } from "../../lab/flows/give-secrets.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { labUp } from "../../lab/up.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, fixtureOf, type Said } from "./fixture.ts";

/** The command runs on pve1, which is one of the hosts. It knows the others by names of its own ssh configuration. */
describeLab("tailmox up for several hosts", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    const name = "proof-up-remote";
    const scenario = parseScenario({ ...BARE, name, summary: name }, name);
    await takeDown(planLab(name, scenario));
    fixture = fixtureOf(await labUp(name, scenario));
    await giveSecrets(fixture.plan);
    await fixture.sh("pve1", "rm /root/passwords; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/admin");
    await fixture.sh("pve1", "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/wrong");
    const key = (await fixture.sh("pve1", "cat /root/.ssh/admin.pub")).trim();
    for (const host of ["pve2", "pve3"])
      await fixture.sh(host, `rm /root/passwords; echo '${key}' >> /root/.ssh/authorized_keys`);
    for (const [host, id] of GUESTS)
      await fixture.sh(host, `printf 'name: of-${host}\\nmemory: 512\\n' > /etc/pve/qemu-server/${id}.conf`);
    const at = (host: string) => fixture.host(host).wan?.address;
    const config = [
      "StrictHostKeyChecking accept-new",
      `Host home\n  HostName ${at("pve1")}`,
      `Host parents\n  HostName ${at("pve2")}\n  User root\n  IdentityFile /root/.ssh/admin`,
      `Host rented\n  HostName ${at("pve3")}\n  User root\n  IdentityFile /root/.ssh/admin`,
      `Host stranger\n  HostName ${at("pve3")}\n  User root\n  IdentitiesOnly yes\n  IdentityFile /root/.ssh/wrong`,
      "Host gone\n  HostName 192.0.2.1\n",
    ];
    await writeHostFile(fixture.plan, fixture.host("pve1"), "/root/.ssh/config", config.join("\n"), 0o600);
  });
  afterAll(() => fixture.close());

  test("makes a cluster of those that it reaches, though it loses the connections, and says why not of the others", async () => {
    const forming = upOn("home", "parents", "gone", "stranger");
    await joining("pve2");
    await fixture.sh("pve1", "kill -9 $(pidof ssh)");
    const said = await forming;
    expect(said.text).toMatch(/!! gone: cannot log in to gone over SSH Likely: .*(timed out|unreachable)/);
    expect(said.text).toMatch(/!! stranger: cannot log in to stranger over SSH Likely: .*Permission denied/);
    expect(said.text).toContain("setup failed on 2 of 4 hosts: gone, stranger");
    expect(said.exitCode).toBe(5);
    await whole("pve1", "pve2");
    // Neither a password nor a key that was accepted for the join is left anywhere.
    expect(await fixture.sh("pve1", "cat /etc/pve/priv/authorized_keys")).not.toContain("tailmox admit-");
  });

  test("adds a host; killed in the middle of its join, the same command waits for that, and ends well", async () => {
    const adding = upOn("home", "parents", "rented");
    await joining("pve3");
    await fixture.sh("pve1", "kill -9 $(pidof tailmox) $(pidof ssh)");
    expect((await adding).exitCode).not.toBe(0);
    expect((await upOn("home", "parents", "rented")).exitCode).toBe(0);
    for (const [host, id] of GUESTS)
      expect(await fixture.sh("pve1", `cat /etc/pve/nodes/${host}/qemu-server/${id}.conf`)).toContain(
        `of-${host}`,
      );
    await whole("pve1", "pve2", "pve3");
  });

  test("says that there is nothing to do when it is run again", async () => {
    // Of the run that was killed: empty folders, which go with the next boot.
    await fixture.sh("pve1", "rm -rf /tmp/tailmox-*");
    await fixture.sh("pve3", "install -m 0755 /dev/null /usr/local/bin/tailmox");
    const said = await upOn("home", "parents", "rented");
    expect(said.exitCode).toBe(0);
    expect(said.text).toContain(
      "rented: /usr/local/bin/tailmox is a script, and it runs instead of /usr/bin/tailmox.",
    );
    expect(said.text).toContain('Nothing to do: "tailmox" has 3 nodes: pve1, pve2, pve3.');
    expect(await fixture.sh("pve1", "pgrep -fa '\\[mux\\]' || ls /tmp")).not.toMatch(/\[mux\]|tailmox-/);
  });

  async function joining(host: string): Promise<void> {
    const begun = "until grep -qs 'join through' /run/tailmox/apply.log; do sleep 0.2; done";
    await fixture.sh(host, begun);
  }

  function upOn(...hosts: string[]): Promise<Said> {
    const login = ["--login-server", loginServer(fixture.plan), "--auth-key-file", "/root/tailnet.key"];
    return fixture.tailmox("pve1", "up", "--yes", ...login, ...hosts);
  }

  async function whole(...names: string[]): Promise<void> {
    const hosts = names.map((name) => fixture.host(name));
    await waitForVotes(fixture.plan, hosts, { quorate: true, votes: names.length });
  }
});

/** One host has no Tailscale yet, and gets it from the vendor. */
const BARE = {
  tailnet: "headscale",
  sites: [{ name: "a" }, { name: "b" }, { name: "c" }],
  hosts: [
    { name: "pve1", site: "a", release: "pve9", tailscale: true },
    { name: "pve2", site: "b", release: "pve8" },
    { name: "pve3", site: "c", release: "pve9", tailscale: true },
  ],
  defaultLink: { rttMs: 30 },
} as const;

/** A VM of each host, which comes along. */
const GUESTS = [
  ["pve1", 101],
  ["pve2", 102],
  ["pve3", 103],
] as const;
