import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { cutEachChangeOnce } from "./fault-injection.ts";
import { allFindingsOn, findingsOn } from "./findings.ts";
import { expectOnDisk, type Fixture, startFixture } from "./fixture.ts";

/** Two members; each command is killed at each of its changes, and has to go on from there. */
describeLab("tailmox recover", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    const host = { release: "pve9", tailscale: true } as const;
    fixture = await startFixture("proof-recover", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { ...host, name: "pve1", site: "a" },
        { ...host, name: "pve2", site: "b" },
      ],
    });
    for (const name of ["pve1", "pve2"]) expect((await fixture.up(name)).exitCode).toBe(0);
    await votes(["pve1", "pve2"], 2);
  });
  afterAll(() => fixture.close());

  test("gives a lone survivor its quorum once somebody has looked, and corosync takes it back", async () => {
    expect((await fixture.tailmox("pve1", "recover", "--yes")).text).toContain("E_NOTHING_TO_RECOVER");
    await crashHost(fixture.plan, fixture.host("pve2"));
    await waitForVotes(fixture.plan, [fixture.host("pve1")], { quorate: false, votes: 1 });
    expect((await fixture.tailmox("pve1", "recover", "--yes")).text).toMatch(/E_RISK|E_NODE_ALIVE/);
    expect(await fixture.holds("pve1", "touch /etc/pve/early")).toBe(false);
    // The tailnet calls it online for minutes after a power cut.
    await cutEachChangeOnce(fixture, {
      host: "pve1",
      argv: ["recover", "--yes", "--accept-risk", "node-is-off", "alive"],
      fault: "SIGKILL",
      settle: () => votes(["pve1"], 1),
      isDone: ({ exitCode, text }) => exitCode === 0 || text.includes("has quorum without pve2"),
    });
    await fixture.sh("pve1", "echo alone > /etc/pve/written-alone");
    await bootHost(fixture.plan, fixture.host("pve2"));
    await votes(["pve1", "pve2"], 2);
    expect(await fixture.sh("pve1", "corosync-quorumtool -s")).toMatch(/Expected votes: +2/);
    expect(await fixture.sh("pve2", "cat /etc/pve/written-alone")).toBe("alone\n");
  });

  test("joins a split that both sides wrote, with what the side that gives way had changed", async () => {
    const storage = "dir: local\n\tpath /var/lib/vz\n\tcontent images";
    await fixture.sh("pve1", `echo '${storage}' > /etc/pve/storage.cfg`);
    await fixture.sh("pve1", "echo 'user:bob@pve:1:0::::::' > /etc/pve/user.cfg");
    await fixture.sh(
      "pve2",
      "until grep -q $(printf bob@pve | od -An -tx1 | tr -d ' ') /run/tailmox/pve-view; do sleep 0.5; done",
    );
    await fixture.sh("pve2", `nft '${APART}'`);
    for (const host of ["pve1", "pve2"]) {
      await waitForVotes(fixture.plan, [fixture.host(host)], { quorate: false, votes: 1 });
      await fixture.sh(host, "pvecm expected 1");
      await votes([host], 1);
      // The real pmxcfs answers "Device or resource busy" for some seconds after corosync has its quorum.
      await fixture.sh(host, "until mkdir /etc/pve/writable 2>/dev/null; do sleep 0.5; done");
      await fixture.sh(host, "rmdir /etc/pve/writable");
    }
    await fixture.sh("pve1", "qm create 100 --name mine; echo 'keyboard: de' > /etc/pve/datacenter.cfg");
    await fixture.sh("pve1", "echo 'user:ann@pve:1:0::::::' >> /etc/pve/user.cfg");
    await fixture.sh(
      "pve2",
      "sed -i /bob@pve/d /etc/pve/user.cfg; qm create 100 --name second --scsi0 local:0.0078125,format=raw",
    );
    // It writes more, so it would win by itself.
    await fixture.sh(
      "pve2",
      `qm create 200 --name theirs; echo 'keyboard: fr' > /etc/pve/datacenter.cfg
      for n in $(seq 60); do echo $n > /etc/pve/nodes/pve2/notes; done`,
    );
    expect((await findingsOn(fixture, "pve1"))[0]).toBe("split");
    const shown = await fixture.tailmox("pve1", "recover", "--dry-run");
    expect(shown.text).toContain("If the sides reconnected now, the configuration of pve2 would win");
    // The network comes back as soon as nothing can be decided by it any more.
    await fixture.sh(
      "pve2",
      "systemd-run --quiet --collect bash -c 'until systemctl is-enabled corosync | grep -q masked; do sleep 0.2; done; nft delete table inet apart'",
    );
    const cuts = await cutEachChangeOnce(fixture, {
      host: "pve1",
      argv: ["recover", "--keep", "pve1", "--yes"],
      fault: "SIGKILL",
      settle: () => votes(["pve1"], 1),
      isDone: ({ exitCode, text }) => exitCode === 0 || text.includes("all nodes are online"),
    });
    expect(cuts).toBeGreaterThan(5);
    await votes(["pve1", "pve2"], 2);
    for (const host of ["pve1", "pve2"]) {
      expect(await fixture.sh(host, "cat /etc/pve/datacenter.cfg")).toBe("keyboard: de\n");
      expect(await fixture.sh(host, "cd /etc/pve/nodes; ls */qemu-server/*.conf; cat pve2/notes")).toBe(
        "pve1/qemu-server/100.conf\npve2/qemu-server/200.conf\n60\n",
      );
    }
    expect(await fixture.sh("pve2", "grep -o '[a-z]*@pve' /etc/pve/user.cfg")).toBe("ann@pve\n");
    const aside = "cat /var/lib/tailmox/backups/recover-*/aside/datacenter.cfg";
    expect(await fixture.sh("pve2", aside)).toBe("keyboard: fr\n");
    await expectOnDisk(fixture, ["pve1", "pve2"], 310);
  });

  test("the commands that doctor shows resolve the conflicts", async () => {
    const commands = async () =>
      (await allFindingsOn(fixture, "pve1")).flatMap(
        ({ fix }) => fix?.match(/recover --(?:renumber|dismiss) \S+$/) ?? [],
      );
    const shown = new Set(await commands());
    expect([...shown]).toEqual([
      "recover --renumber 100",
      expect.stringContaining("--dismiss datacenter.cfg"),
    ]);
    for (const command of shown)
      expect(await fixture.tailmox("pve1", ...command.split(" "), "--yes")).toMatchObject({ exitCode: 0 });
    expect(await commands()).toEqual([]);
    expect(await fixture.sh("pve2", "qm config 101")).toContain("local:101/vm-101-disk-0.raw");
    expect(await fixture.holds("pve2", "test -f /var/lib/vz/images/101/vm-101-disk-0.raw")).toBe(true);
    expect(await fixture.sh("pve1", "qm config 100")).toContain("name: mine");
  });

  function votes(names: readonly string[], count: number): Promise<void> {
    const hosts = names.map((name) => fixture.host(name));
    return waitForVotes(fixture.plan, hosts, { quorate: true, votes: count });
  }
});

/** corosync does not hear the other side, ssh does. */
const APART =
  "table inet apart { chain in { type filter hook input priority -300; udp dport 5405 drop; }; chain out { type filter hook output priority -300; udp dport 5405 drop; }; }";
