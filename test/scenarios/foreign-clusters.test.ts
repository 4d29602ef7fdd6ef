import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { everyFile } from "./every-file.ts";
import { succeeds } from "./failovers.ts";
import { type Fixture, type Said, startFixture } from "./fixture.ts";

/** Clusters that somebody else made, or changed by hand, and that a third host meets. */
describeLab("tailmox up on a third host, where the cluster", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-foreign");
    expect((await fixture.up("pve1")).exitCode).toBe(0);
    expect((await fixture.up("pve2")).exitCode).toBe(0);
    await waitForVotes(fixture.plan, members(), { quorate: true, votes: 2 });
    await fixture.keep("two");
  });
  afterAll(() => fixture.close());

  test("has a QDevice that is not voting", async () => {
    await edit(`/provider: corosync_votequorum/a\\
  device {\\
    model: net\\
    votes: 1\\
    net {\\
      algorithm: ffsplit\\
      host: 10.66.0.99\\
      tls: on\\
    }\\
  }`);
    await until("corosync-quorumtool -s | grep -q '^Expected votes: *3$'");
    const said = await refused();
    expect(said.text).toContain('the QDevice of "tailmox" is not voting');
    expect(said.text).toContain("tailmox qdevice remove");
    expect(said.text).toContain("E_CLUSTER_NOT_WHOLE, exit 4");
  });

  test("has a second link, which the join removes", async () => {
    await fixture.back("two");
    const [one = "", two = ""] = members().map(({ wan }) => wan?.address);
    await edit(`/name: pve1$/a\\    ring1_addr: ${one}
/name: pve2$/a\\    ring1_addr: ${two}
/^  interface {/i\\  interface {\\n    linknumber: 1\\n  }`);
    await until("corosync-cfgtool -s | grep -q 'LINK ID 1'");
    expect(await succeeds(fixture, "pve3", "up --password-file /root/passwords")).toContain(
      `remove corosync's link 1 (${one}, ${two})`,
    );
    expect(await links()).toBe("ring0_addr\n".repeat(3));
  });

  test("has only link 1, on which it joins, is examined and is tuned", async () => {
    await fixture.back("two");
    await edit("/ring0_addr/{p;s/ring0/ring1/}\n/^  interface {/i\\  interface {\\n    linknumber: 1\\n  }");
    await until("corosync-cmapctl -m stats | grep -q 'node[0-9]*.link1.connected (u8) = 1'");
    await edit("/ring0_addr/d\n/^  interface {/{:a;N;/}/!ba;/linknumber: 0/d}");
    await until("! corosync-cmapctl nodelist. | grep -q ring0_addr");
    await succeeds(fixture, "pve3", "up --password-file /root/passwords");
    expect(await links()).toBe("ring1_addr\n".repeat(3));
    await succeeds(fixture, "pve1", "tune");
    await until("corosync-cmapctl runtime.config | grep -q 'interface.1.knet_ping_interval (u32) = 500'");
    const doctor = await fixture.tailmox("pve2", "doctor");
    expect([doctor.exitCode, doctor.text]).toEqual([0, expect.stringContaining("3 of 3 votes")]);
  });

  test("is one on a LAN", async () => {
    await fixture.back();
    const { address } = fixture.host("pve1").lan;
    await fixture.sh("pve1", `pvecm create office --link0 address=${address}`);
    await waitForVotes(fixture.plan, [fixture.host("pve1")], { quorate: true, votes: 1 });
    const said = await refused();
    expect(said.text).toContain(`"office" is a cluster on a LAN: its link 0 is ${address}`);
    expect(said.text).toContain("E_LAN_CLUSTER, exit 4");
    expect(said.text).toContain("run tailmox up on one of its nodes");
    expect((await fixture.up("pve1")).text).toContain('"office" runs over the tailnet');
    expect((await fixture.up("pve3", "--join", "pve1")).exitCode).toBe(0);
  });

  function links(): Promise<string> {
    return fixture.sh("pve3", "grep -o 'ring._addr' /etc/corosync/corosync.conf");
  }

  function members() {
    return [fixture.host("pve1"), fixture.host("pve2")];
  }

  /**
   * corosync.conf as an administrator edits it (docs/dev/facts/proxmox.md#corosync-conf): a copy, a higher version, a
   * rename.
   */
  async function edit(sed: string): Promise<void> {
    const [live, copy] = ["/etc/pve/corosync.conf", "/etc/pve/corosync.conf.new"];
    await fixture.sh(
      "pve1",
      `cat > /root/edit.sed <<'END'
${sed}
END
version=$(awk '/config_version/ {print $2}' ${live})
sed -f /root/edit.sed -e "s/config_version: .*/config_version: $((version + 1))/" ${live} > /root/new
cp /root/new ${copy} && mv ${copy} ${live}; cat ${live}`,
    );
  }

  async function until(holds: string): Promise<void> {
    await fixture.sh("pve1", `timeout 50 bash -c "until ${holds}; do sleep 0.3; done"`);
  }

  async function refused(): Promise<Said> {
    const both = () =>
      Promise.all(["pve1", "pve3"].map((name) => everyFile(fixture, name, { besides: LOG })));
    const before = await both();
    const said = await fixture.up("pve3");
    expect(said.exitCode).toBe(4);
    expect(await both()).toEqual(before);
    return said;
  }
});

const LOG = ["/var/log/tailmox.log"];
