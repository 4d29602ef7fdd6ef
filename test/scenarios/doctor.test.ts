import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutPair, cutRole, heal, setLink } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { cutEachChangeOnce } from "./fault-injection.ts";
import { allFindingsOn, expectRepaired, findingsOn, untilFindings } from "./findings.ts";
import { type Fixture, type Said, startFixture } from "./fixture.ts";

/** Each test breaks one thing for real, and fixes it by what doctor says. */
describeLab("tailmox doctor names first, and ends", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    const host = { release: "pve9", tailscale: true } as const;
    fixture = await startFixture("proof-doctor", {
      hosts: [
        { ...host, name: "pve1", site: "a" },
        { ...host, name: "pve2", site: "b" },
        { ...host, name: "pve3", site: "c" },
      ],
    });
    for (const name of ["pve1", "pve2", "pve3"]) expect((await fixture.up(name)).exitCode).toBe(0);
  });
  afterAll(() => fixture.close());

  test("nothing, where jitter and a little loss are all that is wrong", async () => {
    const { plan } = fixture;
    const line = { jitterMs: 5, loss: 0.005 };
    await setLink(plan, "pve1", "pve2", line);
    await setLink(plan, "pve1", "pve3", line);
    const end = Date.now() + 90_000;
    while (Date.now() < end) {
      expect(await findings("pve1")).toEqual([]);
      expect(await findings("pve3")).toEqual([]);
    }
    await heal(plan);
  });

  test("a corosync that does not run", async () => {
    // For three minutes after a boot, doctor assumes that an inactive service is still to be started.
    await until("pve2", "ps -o etimes= -p 1 | xargs test 180 -lt", 190);
    await fixture.sh("pve2", "systemctl stop corosync");
    await votes(2);
    expect(await findings("pve1")).toEqual(["corosync-down pve2"]);
    await fixed();
  });

  test("an /etc/hosts that was rewritten, by which pve-cluster does not start", async () => {
    await fixture.sh("pve2", "printf '127.0.0.1 localhost\\n127.0.1.1 pve2\\n' > /etc/hosts");
    expect(await findings("pve1")).toEqual(["own-name pve2"]);
    await fixture.sh("pve2", "! systemctl restart pve-cluster");
    expect(await findings("pve2")).toEqual(["own-name pve2"]);
    // Root's keys are in /etc/pve: nobody else gets in there.
    await expectRepaired(fixture, "pve2");
    await fixed();
  });

  test("another corosync.conf on one member, with the same version", async () => {
    await fixture.sh("pve2", "echo '# by hand' >> /etc/corosync/corosync.conf");
    expect(await findings("pve1")).toEqual(["other-conf pve2"]);
    expect(await findings("pve2")).toEqual(["other-conf pve2"]);
    await fixed();
  });

  test("another key on one member, which would not come back after a reboot", async () => {
    await fixture.sh("pve3", "head -c 256 /dev/urandom > /etc/corosync/authkey");
    expect(await findings("pve1")).toEqual(["other-key pve3"]);
    await fixed();
  });

  test.each(["SIGKILL", "power cut"] as const)(
    "three faults at once, though a %s ends --fix at each of its changes",
    async (fault) => {
      await fixture.sh("pve2", "echo '# by hand' >> /etc/corosync/corosync.conf");
      await fixture.sh("pve2", "head -c 256 /dev/urandom > /etc/corosync/authkey");
      await fixture.sh("pve3", "systemctl stop corosync");
      await votes(2);
      expect((await findings("pve1")).sort()).toEqual([
        "corosync-down pve3",
        "other-conf pve2",
        "other-key pve2",
      ]);
      const argv = ["doctor", "--fix", "--yes", "--wait", "30s"];
      // The power cuts leave the finding that the cluster is unstable, for which the exit code is 1.
      const isDone = ({ exitCode, text }: Said) =>
        exitCode === 0 || (exitCode === 1 && !text.includes("(error E_"));
      const settle = () => until("pve1", "corosync-quorumtool -s | grep -q 'Quorate: *Yes'");
      expect(await cutEachChangeOnce(fixture, { host: "pve1", argv, fault, settle, isDone })).toBeGreaterThan(
        1,
      );
      await fixed();
    },
  );

  test("a member without power, and how many more may fail, unless it is off on purpose", async () => {
    await crashHost(fixture.plan, fixture.host("pve3"));
    await votes(2);
    expect(await findings("pve1")).toEqual(["member-away pve3"]);
    expect((await fixture.tailmox("pve1", "doctor")).text).toContain("No further node may fail.");
    expect((await fixture.tailmox("pve2", "away", "pve3", "--yes")).exitCode).toBe(0);
    const spared = await fixture.tailmox("pve1", "doctor");
    expect(spared.exitCode).toBe(0);
    expect(spared.text.replace(/\s+/g, " ")).toContain("pve3 is offline on purpose");
    expect((await fixture.tailmox("pve1", "back", "pve3", "--yes")).exitCode).toBe(0);
    expect(await findings("pve1")).toEqual(["member-away pve3"]);
    await bootHost(fixture.plan, fixture.host("pve3"));
    await votes(3);
  });

  test("a name that leads to a LAN, as in a cluster made by hand", async () => {
    const { address } = fixture.host("pve2").lan;
    await fixture.sh(
      "pve2",
      `sed -i '/tailmox/,/tailmox/d; / pve2$/d' /etc/hosts; echo '${address} pve2' >> /etc/hosts; systemctl restart pve-cluster`,
    );
    await until("pve1", `grep -q '"ip": "${address}"' /etc/pve/.members`);
    expect(await findings("pve1")).toEqual(["lan-name pve2"]);
    expect((await fixture.up("pve2")).exitCode).toBe(0);
    expect(await findings("pve1")).toEqual([]);
  });

  test("packets that do not fit", async () => {
    const table =
      "table inet small { chain in { type filter hook input priority -300; iifname tailscale0 meta length > 1200 drop; }; }";
    await fixture.sh("pve3", `nft '${table}'`);
    expect((await findings("pve1"))[0]).toBe("big-packets pve1 pve3 pve2");
    await fixture.sh("pve3", "nft delete table inet small");
    expect(await findings("pve1")).toEqual([]);
  });

  test("a member that root cannot log in to", async () => {
    await fixture.sh("pve2", "systemctl stop ssh.socket ssh");
    expect(await findings("pve1")).toEqual(["no-shell pve2"]);
    await fixture.sh("pve2", "systemctl start ssh");
    expect(await findings("pve1")).toEqual([]);
  });

  test("an expired certificate", async () => {
    const path = "/etc/pve/nodes/pve2/pve-ssl.pem";
    await fixture.sh(
      "pve2",
      `openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pve2 -days 1 -keyout /dev/null -out /root/short.pem 2>/dev/null
      cp /root/short.pem ${path}`,
    );
    expect(await findings("pve1")).toEqual(["certificate pve2"]);
    await fixture.sh("pve2", "pvecm updatecerts --force; systemctl restart pveproxy");
    expect(await findings("pve1")).toEqual([]);
  });

  test("a member that slept through a change, also where it froze /etc/pve on all", async () => {
    const { plan } = fixture;
    // Whether it freezes is chance, so both are right: once it did in the first round, another time in none
    // of four. It is more likely over a long way (docs/dev/facts/proxmox.md#after-a-split).
    for (const other of ["pve1", "pve2"]) await setLink(plan, other, "pve3", { rttMs: 200 });
    const seen = new Set<string>();
    for (let round = 0; round < 4 && !seen.has("frozen pve3"); round++) {
      await sleepThroughChange();
      const [first = ""] = await findings("pve1");
      seen.add(first);
      expect(["old-conf pve3", "frozen pve3"]).toContain(first);
      await fixed();
      await fixture.sh("pve2", "timeout 20 touch /etc/pve/written");
    }
  });

  test("a path that only a relay is left for", async () => {
    await cutPair(fixture.plan, "pve1", "pve2");
    const isWanted = (found: readonly string[]) => found.join() === "relayed pve1 pve2";
    expect(await untilFindings(fixture, "pve1", isWanted)).toEqual(["relayed pve1 pve2"]);
    await heal(fixture.plan);
  });

  test("links that come and go", async () => {
    const named = async () => (await allFindingsOn(fixture, "pve1")).some(({ id }) => id === "restless");
    for (let round = 0; round < 6 && !(await named()); round++) {
      await cutRole(fixture.plan, "pve3");
      await votes(2);
      await heal(fixture.plan);
      await votes(3);
      // A link that has just come up has ten times the patience.
      await Bun.sleep(10_000);
    }
    expect(await named()).toBe(true);
  });

  /** pve3 is cut off, and starts in a ring of its own; meanwhile the others get a newer corosync.conf. */
  async function sleepThroughChange(): Promise<void> {
    await cutRole(fixture.plan, "pve3");
    await votes(2);
    const conf = "/etc/pve/corosync.conf";
    await fixture.sh(
      "pve1",
      `version=$(awk '/config_version/ {print $2}' ${conf})
      sed "s/config_version: .*/config_version: $((version + 1))/" ${conf} > /root/new
      cp /root/new ${conf}.new && mv ${conf}.new ${conf}`,
    );
    await fixture.sh("pve3", "systemctl restart corosync pve-cluster");
    await until("pve3", "corosync-cpgtool | grep -q pve_dcdb_v1");
    await Bun.sleep(3_000);
    for (const other of ["pve1", "pve2"]) {
      await heal(fixture.plan, other, "pve3");
      await setLink(fixture.plan, other, "pve3", { rttMs: 200 });
    }
    await until("pve3", "systemctl is-failed corosync");
    await Bun.sleep(5_000);
  }

  async function until(host: string, holds: string, seconds = 50): Promise<void> {
    await fixture.sh(
      host,
      `timeout ${seconds} bash -c "until ${holds.replace(/"/g, '\\"')}; do sleep 0.3; done"`,
    );
  }

  function votes(count: number): Promise<void> {
    const hosts = fixture.plan.hosts.slice(0, 1);
    return waitForVotes(fixture.plan, hosts, { quorate: true, votes: count });
  }

  function findings(host: string): Promise<string[]> {
    return findingsOn(fixture, host);
  }

  /** By `tailmox doctor --fix`, and all is well then. */
  async function fixed(): Promise<void> {
    await expectRepaired(fixture, "pve1");
    expect(await untilFindings(fixture, "pve1", ({ length }) => length === 0, 30_000)).toEqual([]);
    await votes(3);
  }
});
