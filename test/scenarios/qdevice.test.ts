import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { describeLab } from "../lab-only.ts";
import { cutEachChangeOnce } from "./fault-injection.ts";
import { expectFirst } from "./findings.ts";
import { dropPackets, type Fixture, type Said, startFixture } from "./fixture.ts";
import { allowVotes, logIn, logInWitness } from "./witness.ts";

/** Two nodes, and a small Debian machine at a third site. */
describeLab("tailmox qdevice", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    const third = { name: "pve3", site: "rented", release: "pve9", tailscale: true } as const;
    fixture = await startFixture("proof-qdevice", { ...scenario, hosts: [...scenario.hosts, third] });
    for (const host of ["pve1", "pve2"]) expect((await fixture.up(host)).exitCode).toBe(0);
    await logInWitness(fixture);
    await waitForVotes(fixture.plan, members(), { quorate: true, votes: 2 });
  });
  afterAll(() => fixture.close());

  test("names what is missing, and changes nothing", async () => {
    const before = await fixture.files("pve1");
    expect(await refusal("root@nobody.example")).toContain("E_SEAT_LOGIN, exit 4");
    await fixture.sh("pve1", "ssh -o StrictHostKeyChecking=accept-new root@pve2 true");
    expect(await refusal("root@pve2")).toContain("pve2 is a node of");
    const closed = await refusal("root@witness");
    expect(closed).toContain("E_VOTE_PORT, exit 4");
    expect(closed).toContain("tailmox tailnet policy print --qdevice 100.64.");
    expect(await fixture.files("pve1")).toBe(before);
    expect(await fixture.holds("witness", "test -e /usr/bin/corosync-qnetd")).toBe(false);
  });

  test("comes to a good end whichever change it is killed at, with packages from apt", async () => {
    await allowVotes(fixture, "tcp:5403");
    await fixture.sh("pve2", "apt-get remove -y corosync-qdevice");
    const argv = ["qdevice", "add", "root@witness", "--yes"];
    const cuts = await cutEachChangeOnce(fixture, {
      host: "pve1",
      argv,
      fault: "SIGKILL",
      isDone,
    });
    expect(cuts).toBeGreaterThan(8);
    await expectVotes();
    const again = await fixture.tailmox("pve2", ...argv);
    expect(again.text).toContain("is already the QDevice");
    expect((await fixture.tailmox("pve1", "doctor")).text).toContain("3 of 3 votes, 1 may fail");
    await fixture.sh("witness", "systemctl stop corosync-qnetd");
    await expectFirst(fixture, "pve1", "vote-silent");
    await fixture.sh("witness", "systemctl start corosync-qnetd");
    await expectVotes();
    const nodes = ["pve1", "pve2"];
    for (const name of nodes) await fixture.sh(name, "systemctl stop corosync-qdevice");
    await expectFirst(fixture, "pve1", "vote-silent");
    expect((await fixture.tailmox("pve1", "doctor")).text).toMatch(
      /pve1 and pve2, run systemctl\s+start\s+corosync-qdevice/,
    );
    for (const name of nodes) await fixture.sh(name, "systemctl start corosync-qdevice");
    await expectVotes();
  });

  test("keeps the node with the lower ID quorate in a partition, and either node when the other is off", async () => {
    const [one, two] = members();
    const reconnect = await dropPackets(fixture, "pve1", "pve2");
    await waitForVotes(fixture.plan, two ? [two] : [], { quorate: false, votes: 1 });
    await waitForVotes(fixture.plan, one ? [one] : [], { quorate: true, votes: 2 });
    await reconnect();
    await expectVotes();
    await crashHost(fixture.plan, fixture.host("pve1"));
    await waitForVotes(fixture.plan, two ? [two] : [], { quorate: true, votes: 2 });
    // There are also two votes while corosync still lists pve1 and the QDevice withholds its vote.
    await fixture.sh(
      "pve2",
      `timeout 90 sh -c 'until corosync-quorumtool -s | grep -E "^Nodes: +1$"; do sleep 0.2; done'`,
    );
    expect((await fixture.tailmox("pve2", "qdevice", "remove", "--yes")).text).toContain("pve1 is offline");
    await bootHost(fixture.plan, fixture.host("pve1"));
    await expectVotes();
  });

  test("is removed without a trace", async () => {
    expect((await fixture.tailmox("pve1", "qdevice", "remove", "--yes")).exitCode).toBe(0);
    await waitForVotes(fixture.plan, members(), { quorate: true, votes: 2 });
    for (const host of ["pve1", "pve2"]) {
      expect(await fixture.holds(host, "grep -q device /etc/corosync/corosync.conf")).toBe(false);
      expect(await fixture.sh(host, "ls /etc/corosync")).not.toContain("qdevice");
      expect(await fixture.holds(host, "systemctl is-enabled corosync-qdevice")).toBe(false);
    }
  });

  test("is one too many where a third node joined by hand", async () => {
    expect((await fixture.tailmox("pve1", "qdevice", "add", "root@witness", "--yes")).exitCode).toBe(0);
    const address = await logIn(fixture, "pve3", "tag:tailmox");
    const key = (await fixture.sh("pve3", "cat /root/.ssh/id_rsa.pub")).trim();
    await fixture.sh("pve1", `echo '${key}' >> /etc/pve/priv/authorized_keys`);
    const member = (await fixture.sh("pve1", "tailscale ip -4")).trim();
    // It asks for a terminal. The real one also sets up the QDevice there.
    await fixture.sh(
      "pve3",
      `ssh -o StrictHostKeyChecking=accept-new root@${member} true
      script -qec "pvecm add ${member} --link0 ${address} --use_ssh 1" /dev/null
      scp -r root@${member}:/etc/corosync/qdevice /etc/corosync/
      systemctl enable --now corosync-qdevice`,
    );
    await waitForVotes(fixture.plan, members(), { quorate: true, votes: 4 });
    await expectFirst(fixture, "pve1", "lan-name pve3");
    expect((await fixture.up("pve3")).exitCode).toBe(0);
    await expectFirst(fixture, "pve1", "vote-odd");
    expect((await fixture.tailmox("pve1", "qdevice", "remove", "--yes")).exitCode).toBe(0);
    await waitForVotes(fixture.plan, members(), { quorate: true, votes: 3 });
  });

  const isDone = ({ exitCode }: Said) => exitCode === 0;

  const members = () => ["pve1", "pve2"].map((name) => fixture.host(name));

  async function refusal(host: string): Promise<string> {
    const { exitCode, text } = await fixture.tailmox("pve1", "qdevice", "add", host, "--yes");
    expect(exitCode).not.toBe(0);
    return text;
  }

  async function expectVotes(): Promise<void> {
    await waitForVotes(fixture.plan, members(), { quorate: true, votes: 3 });
    for (const host of ["pve1", "pve2"]) {
      expect((await fixture.sh(host, "pvecm status")).match(/ A,V,NMW /g)).toHaveLength(2);
    }
  }
});
