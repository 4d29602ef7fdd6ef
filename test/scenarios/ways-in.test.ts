import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { terminalOn } from "./terminal-on.ts";

/** Each way of being let in: one login on one member, and none besides. */
describeLab("tailmox up joins", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-ways");
    expect((await fixture.up("pve1", "--create", "--start-without-quorum=off")).exitCode).toBe(0);
    await fixture.keep("founded");
  });
  beforeEach(() => fixture.back("founded"));
  afterAll(() => fixture.close());

  test("by root's ssh key, with no password at all, once the member is named", async () => {
    const key = await fixture.sh("pve3", "cat ~/.ssh/id_rsa.pub");
    await fixture.sh("pve1", `echo '${key.trim()}' >> /root/.ssh/authorized_keys`);
    const claimed = await fixture.tailmox("pve3", "up", "--yes");
    expect(claimed.text).toContain("E_PEER_UNCONFIRMED, exit 4");
    expect((await fixture.tailmox("pve3", "up", "--yes", "--join", "pve1")).exitCode).toBe(0);
    await whole(2, "pve1", "pve3");
  });

  test("by a file with one password, which nobody else on the host ever sees", async () => {
    const { password } = fixture.host("pve1");
    await writeHostFile(fixture.plan, fixture.host("pve3"), "/root/one", `${password}\n`, 0o600);
    const nobody = await fixture.tailmox("pve3", "up", "--yes", "--password-file", "/root/one");
    expect(nobody.text).toContain("E_PASSWORD_FILE, exit 2");
    const seen = fixture.sh("pve3", SPY);
    const said = await fixture.tailmox(
      "pve3",
      "up",
      "--yes",
      "--join",
      "pve1",
      "--password-file",
      "/root/one",
    );
    await fixture.sh("pve3", "touch /run/spy-end");
    expect(said.exitCode).toBe(0);
    const { length } = (await seen).split("\n").filter((line) => line.includes(password));
    expect(length).toBe(0);
    expect(await seen).toContain("pvecm");
    const logs = await fixture.sh("pve3", "journalctl --sync; journalctl; cat /var/log/tailmox.log");
    expect(logs).not.toContain(password);
    // What let it in for the time of the join is gone; the key that every member has there stays.
    const keys = await fixture.sh("pve1", "cat /etc/pve/priv/authorized_keys");
    expect(keys).not.toContain("tailmox admit-");
    await whole(2, "pve1", "pve3");
  });

  test("as the third host, with the password of one member, also where its web login has a second factor", async () => {
    expect((await fixture.up("pve3")).exitCode).toBe(0);
    await fixture.sh("pve1", `echo '{"users":{"root@pam":{"totp":[{}]}}}' > /etc/pve/priv/tfa.cfg`);
    const { password } = fixture.host("pve3");
    await writeHostFile(fixture.plan, fixture.host("pve2"), "/root/one", `pve3=${password}\n`, 0o600);
    const said = await fixture.tailmox("pve2", "up", "--yes", "--password-file", "/root/one");
    expect(said.exitCode).toBe(0);
    await whole(3, "pve1", "pve2", "pve3");
  });

  test("by a password that is typed, after a wrong one", async () => {
    await fixture.sh("pve1", "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519");
    const admin = (await fixture.sh("pve1", "cat /root/.ssh/id_ed25519.pub")).trim();
    await fixture.sh("pve3", `echo '${admin}' >> ~/.ssh/authorized_keys`);
    const terminal = await terminalOn(
      fixture.plan,
      fixture.host("pve1"),
      fixture.host("pve3"),
      "tailmox up --web none",
    );
    await terminal.until("Root password for pve1");
    terminal.type("not-this-one\r");
    await terminal.until("Not accepted");
    terminal.type(`${fixture.host("pve1").password}\r`);
    // The other peer is in no cluster that anybody knows of; nothing is asked of it twice.
    await terminal.until(/Root password for pve2|Continue\?/);
    if (!terminal.text.includes("Continue?")) terminal.type("\r");
    await terminal.until("Continue?");
    terminal.type("y");
    await terminal.until("Next: tailmox status");
    terminal.type("n");
    expect(await terminal.exited).toBe(0);
    await whole(2, "pve1", "pve3");
  });

  test("not with a password where sshd takes none, and says at once what else there is", async () => {
    await fixture.sh(
      "pve1",
      "echo PasswordAuthentication no > /etc/ssh/sshd_config.d/00-t.conf; systemctl reload ssh",
    );
    const since = performance.now();
    const said = await fixture.up("pve3");
    expect(said.text).toMatch(/tailmox admit .*E_PASSWORD, exit 4/);
    expect(performance.now() - since).toBeLessThan(60_000);
  });

  test("a host whose name has capitals, which Tailscale does not keep", async () => {
    await fixture.sh(
      "pve2",
      "hostnamectl hostname PVE2; sed -i 's/pve2/PVE2/g' /etc/hosts; systemctl restart pve-cluster; sleep 2; rm -r /etc/pve/nodes/pve2",
    );
    const said = await fixture.up("pve2");
    expect(said.exitCode).toBe(0);
    expect(await fixture.sh("pve1", "cat /etc/pve/corosync.conf")).toContain("name: PVE2");
    await whole(2, "pve1", "pve2");
    expect((await fixture.up("pve2")).text).toContain("Nothing to do");
  });

  async function whole(votes: number, ...names: string[]): Promise<void> {
    const hosts = names.map((name) => fixture.host(name));
    await waitForVotes(fixture.plan, hosts, { quorate: true, votes });
  }
});

/** Arguments and environments of all processes, ten times a second, until /run/spy-end exists. */
const SPY = `end=$((SECONDS + 100)); while [ ! -e /run/spy-end ] && [ $SECONDS -lt $end ]; do
  cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null | tr '\\0' '\\n'; sleep 0.1; done | sort -u`;
