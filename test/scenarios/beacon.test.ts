import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";

const KEYS = "/etc/pve/priv/authorized_keys";

describeLab("hosts that hold no key and no password of each other", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("e2e-beacon", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true },
        { name: "pve2", site: "b", release: "pve9", tailscale: true },
      ],
      defaultLink: { rttMs: 20 },
    });
    // A tunnel that both ends open at the same moment can take longer to come up than the first test allows.
    const address = (await fixture.sh("pve2", "tailscale ip -4")).trim();
    await fixture.sh("pve1", `until ping -c 1 -W 1 ${address}; do sleep 0.2; done`);
  });

  afterAll(() => fixture.close());

  test("find each other, prove UDP both ways, and elect one founder", async () => {
    const [created, looked] = await Promise.all([up("pve1"), up("pve2", "--dry-run")]);
    expect(created.exitCode).toBe(0);
    expect(created.text).toMatch(/pve2 [\d.]+ ms; all network checks passed/);
    expect(created.text).toContain("pve2 standalone");
    expect(looked.text).toMatch(/pve1 [\d.]+ ms; all network checks passed/);
    expect(looked.text).toMatch(/pve1 \(100\.64\.0\.1\) must create it first/);
  });

  test("find UDP that is dropped in one direction, and after a failed join no key is left", async () => {
    const admitting = fixture.admit("pve1", "pve2", "3m");
    await answering("pve1");
    await drop("in", "5405-5412");
    const shut = await up("pve2", "--join", "pve1", "--wait", "0s");
    await allow();
    expect(shut.text).toContain("packets reach that host, but its replies are lost");
    expect(shut.text).toContain("E_UDP_FILTERED, exit 4");

    await drop("out", "5405");
    const failed = await up("pve2", "--join", "pve1", "--join-timeout", "10s");
    await allow();
    expect(failed.text).toContain("pve2 removed from the cluster (quorate, 1 of 1 votes)");
    expect((await admitting).text).toContain("E_ADMIT_FAILED, exit 5");
    const keys = await fixture.sh("pve1", `cat ${KEYS}`);
    expect(keys).not.toContain(await rootKey("pve2"));
    expect(keys).toContain(await rootKey("pve1"));
    expect(await admitTimers()).toBe("");
  });

  test("become one cluster when somebody on the member lets the other one in", async () => {
    const admitting = fixture.admit("pve1", "pve2", "3m");
    const joined = await up("pve2", "--join", "pve1");
    const admitted = await admitting;
    expect([joined.exitCode, admitted.exitCode]).toEqual([0, 0]);
    const [shown] = /SHA256:\S{43}/.exec(admitted.text) ?? [];
    expect(joined.text).toContain(shown ?? "a fingerprint");
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 2 });
    const own = await rootKey("pve2");
    const lines = (await fixture.sh("pve1", `cat ${KEYS}`)).split("\n").filter((line) => line.includes(own));
    expect(lines).toHaveLength(1);
    expect(lines[0]).toStartWith("ssh-rsa ");
    expect(await admitTimers()).toBe("");
  });

  function up(host: string, ...more: string[]) {
    return fixture.tailmox(host, "up", "--yes", "--web", "none", ...more);
  }

  /** Until tailmox answers there: it must be heard at the first try where nothing is waited for. */
  async function answering(host: string): Promise<void> {
    await fixture.sh(host, "until ss -Huln 'sport = 5406' | grep -q .; do sleep 0.1; done");
  }

  async function rootKey(host: string): Promise<string> {
    return (await fixture.sh(host, "cut -d ' ' -f 2 /root/.ssh/id_rsa.pub")).trim();
  }

  function admitTimers(): Promise<string> {
    return fixture.sh("pve1", "systemctl list-units --all --no-legend 'tailmox-admit*'");
  }

  /** UDP of the second host, in one direction. */
  async function drop(hook: "in" | "out", ports: string): Promise<void> {
    const text = `table inet nocorosync {
  chain c { type filter hook ${hook}put priority -10; udp dport ${ports} drop; }
}
`;
    await writeHostFile(fixture.plan, fixture.host("pve2"), "/root/drop.nft", text, 0o644);
    await fixture.sh("pve2", "nft -f /root/drop.nft");
  }

  async function allow(): Promise<void> {
    await fixture.sh("pve2", "nft delete table inet nocorosync");
  }
});
