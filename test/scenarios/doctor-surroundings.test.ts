import { afterAll, beforeAll, expect, test } from "bun:test";
import { heal, setLink } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { askHeadscale } from "../../lab/tailnet/headscale.ts";
import { tailnetNodes } from "../../lab/tailnet/nodes.ts";
import { setPolicy } from "../../lab/tailnet/policy.ts";
import { DEFAULT_POLICY } from "../../lab/tailnet/policy-text.ts";
import { DATABASE } from "../../src/host/pve-database.ts";
import { describeLab } from "../lab-only.ts";
import { expectFirst, expectRepaired, findingsOn, untilFindings } from "./findings.ts";
import { dropPackets, type Fixture, startFixture } from "./fixture.ts";

const ALL = '"grants": [{ "src": ["*"], "dst": ["*"], "ip": ["*"] }]';

/** True of this cluster all the time: pve3 has the older release. */
const APART = "versions-apart pve1 pve2 pve3";

/** Firewalls, tailnet, clocks, lines and data; each is broken for real, and fixed by hand. */
describeLab("tailmox doctor names first, of what is around corosync", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    const host = { release: "pve9", tailscale: true } as const;
    fixture = await startFixture("proof-doctor-2", {
      sites: [{ name: "a" }, { name: "b" }, { name: "c" }, { name: "d" }],
      hosts: [
        { ...host, name: "pve1", site: "a" },
        { ...host, name: "pve2", site: "b" },
        { ...host, name: "pve3", site: "c", release: "pve8" },
        { ...host, name: "alone", site: "d" },
      ],
    });
    for (const name of ["pve1", "pve2", "pve3"]) {
      expect((await fixture.up(name, "--without", "alone")).exitCode).toBe(0);
    }
  });
  afterAll(() => fixture.close());

  test("members of two releases of Proxmox", async () => {
    expect(await findingsOn(fixture, "pve1")).toEqual([APART]);
  });

  // Here, where no link was down yet: that would be named instead.
  test("messages that corosync has to send again", async () => {
    for (const other of ["pve2", "pve3"]) await setLink(fixture.plan, "pve1", other, { loss: 0.12 });
    const writeUntil = (counter: string, above: number) => {
      const count = `corosync-cmapctl -m stats stats.srp.${counter} | sed 's/.* = //'`;
      const write = "for file in $(seq 12); do echo $((round += 1)) > /etc/pve/many$file & done; wait";
      // Each lost token stops the ring for a second.
      return fixture.sh("pve1", `until [ "$(${count})" -gt ${above} ]; do ${write}; done`, 600_000);
    };
    await writeUntil("mcast_retx", 100).finally(() => heal(fixture.plan));
    // A share of fewer messages says nothing.
    await writeUntil("mcast_tx", 1_000);
    const [first] = await untilFindings(fixture, "pve1", ([one]) => /^repeated .*pve1/.test(one ?? ""));
    expect(first).toMatch(/^repeated .*pve1/);
    // They are counted since its start.
    await fixture.sh("pve1", "rm /etc/pve/many*; systemctl restart corosync");
    await votes(3);
    await untilFixed();
  });

  test("two members that do not hear each other, and a third one that hears both", async () => {
    const reconnect = await dropPackets(fixture, "pve1", "pve2");
    await named("link-down pve1 pve2", "pve3");
    await reconnect();
    await votes(3);
    await untilFixed();
  });

  test.each([
    ["the web page's port", "tcp dport 8006"],
    ["corosync's port", "udp dport 5405"],
  ])("a firewall that drops %s", async (_, packets) => {
    const table = `table inet closed { chain in { type filter hook input priority -300; iifname tailscale0 ${packets} drop; }; }`;
    await fixture.sh("pve3", `nft '${table}'`);
    await named("blocked-port pve3");
    await fixture.sh("pve3", "nft delete table inet closed");
    await votes(3);
    await untilFixed();
  });

  test("a key of root that the members do not let in", async () => {
    const keys = "/etc/pve/priv/authorized_keys";
    await fixture.sh("pve2", `grep -vF "$(cut -d ' ' -f 2 /root/.ssh/id_rsa.pub)" ${keys} > /root/others`);
    await fixture.sh("pve2", `cp /root/others ${keys}`);
    await named("no-key pve2");
    await fixture.sh("pve2", "pvecm updatecerts");
    await untilFixed();
  });

  test("a Tailscale that was stopped, on that member and on another one", async () => {
    await fixture.sh("pve3", "tailscale down");
    await votes(2);
    await named("tailscale-down pve3", "pve3");
    await named("member-away pve3");
    await fixture.sh("pve3", "tailscale up");
    await votes(3);
    await untilFixed();
  });

  test("a Tailscale that updates itself", async () => {
    await fixture.sh("pve2", "tailscale set --auto-update");
    await named("tailscale-auto-update pve2");
    await fixture.sh("pve2", "tailscale set --auto-update=false");
    await untilFixed();
  });

  test("a login that expires", async () => {
    const id = await idOf("pve2");
    const inAMonth = new Date(Date.now() + 30 * 86_400_000).toISOString();
    await askHeadscale(fixture.plan, ["nodes", "expire", "-i", id, "--expiry", inAMonth]);
    await named("key-expires pve2");
    await askHeadscale(fixture.plan, ["nodes", "expire", "-i", id, "--disable"]);
    await untilFixed();
  });

  test("a tag that a member has lost, and that the policy asks for", async () => {
    const id = await idOf("pve3");
    const owners = '"tagOwners": { "tag:tailmox": ["lab@"], "tag:other": ["lab@"] }';
    await setPolicy(fixture.plan, `{ ${owners}, ${ALL} }`);
    await askHeadscale(fixture.plan, ["nodes", "tag", "-i", id, "-t", "tag:other"]);
    await named("lost-tag pve3");
    const grants = DEFAULT_POLICY.slice(DEFAULT_POLICY.indexOf('"grants"'));
    await setPolicy(fixture.plan, `{ ${owners}, ${grants}`);
    await named("not-in-tailnet pve3");
    await askHeadscale(fixture.plan, ["nodes", "tag", "-i", id, "-t", "tag:tailmox"]);
    await votes(3);
    await untilFixed();
  });

  test("a route of the tailnet that covers a member's own network", async () => {
    // Nobody gets a route that no rule lets him use.
    await setPolicy(fixture.plan, `{ "tagOwners": { "tag:tailmox": ["lab@"] }, ${ALL} }`);
    const lan = fixture.host("pve2").lan.address.replace(/\d+$/, "0/24");
    await fixture.sh("pve3", `tailscale set --advertise-routes=${lan}`);
    await askHeadscale(fixture.plan, ["nodes", "approve-routes", "-i", await idOf("pve3"), "-r", lan]);
    await fixture.sh("pve2", "tailscale set --accept-routes");
    await named("covered-lan pve2");
    await fixture.sh("pve2", "tailscale set --accept-routes=false");
    await fixture.sh("pve3", "tailscale set --advertise-routes=");
    await setPolicy(fixture.plan, DEFAULT_POLICY);
    await untilFixed();
  });

  test("a firewall that lets nobody in but by the tailnet", async () => {
    await fixture.sh(
      "pve1",
      "rm /etc/pve/nodes/*/host.fw; mkdir -p /etc/pve/firewall; echo '[OPTIONS]\nenable: 1' > /etc/pve/firewall/cluster.fw",
    );
    await named("lan-locked-out pve1 pve2 pve3");
    await fixture.tailmox("pve1", "doctor", "--fix", "--yes", "--wait", "16s");
    await untilFixed();
    await fixture.sh("pve1", "rm /etc/pve/firewall/cluster.fw");
    await untilFixed();
  });

  test("a clock that is ten minutes ahead", async () => {
    // The hosts have the machine's clock, so perl, which is asked for the time, gets another one.
    await fixture.sh(
      "pve2",
      `echo 'package Ahead; *CORE::GLOBAL::time = sub { CORE::time() + 600 }; 1' > /root/Ahead.pm
      mv /usr/bin/perl /usr/bin/perl.real
      printf '#!/bin/sh\\nexec /usr/bin/perl.real -I/root -MAhead "$@"\\n' > /usr/bin/perl
      chmod 755 /usr/bin/perl`,
    );
    await named("clock pve2");
    await fixture.sh("pve2", "mv /usr/bin/perl.real /usr/bin/perl");
    await untilFixed();
  });

  test("copies of guests that fail, and that nobody makes any more", async () => {
    const state = "/var/lib/pve-manager/pve-replication-state.json";
    const now = Math.floor(Date.now() / 1000);
    const write = (copy: object) =>
      fixture.sh(
        "pve2",
        `mkdir -p /var/lib/pve-manager; echo '${JSON.stringify({ 100: { "local/pve1": copy } })}' > ${state}`,
      );
    await fixture.sh("pve2", "printf 'local: 100-0\\n\\ttarget pve1\\n' > /etc/pve/replication.cfg");
    await write({ fail_count: 3, last_sync: now - 3_600, duration: 2, error: "No common base snapshot" });
    await named("replication pve2");
    await write({ fail_count: 0, last_sync: now - 86_400, duration: 2 });
    await named("replication-late pve2");
    await fixture.sh("pve2", `rm ${state} /etc/pve/replication.cfg`);
    await untilFixed();
  });

  test("a service that ended, on the member itself where nobody else gets in without it", async () => {
    await fixture.sh("pve2", "systemctl kill --signal=KILL pvescheduler");
    await named("service-down pve2");
    await fixture.sh("pve2", "systemctl start pvescheduler; systemctl stop pve-cluster");
    await named("service-down pve2", "pve2");
    await named("no-shell pve2");
    await fixture.sh("pve2", "systemctl start pve-cluster");
    await untilFixed();
  });

  test("a file system of the cluster that hangs on a member", async () => {
    await fixture.sh("pve3", "pkill -STOP pmxcfs");
    // Nobody else gets in while it hangs.
    await named("pve-hangs pve3", "pve3");
    await expectRepaired(fixture, "pve3");
    await untilFixed();
  });

  test("a database that another program has opened beside pmxcfs, on a host in no cluster, too", async () => {
    const open = `sqlite3 ${DATABASE} ".backup /root/copy.db"`;
    await fixture.sh("pve3", open);
    await named("lost-log pve3");
    const refused = await fixture.tailmox("pve3", "leave", "--yes");
    expect(refused.text).toMatch(/Fix: run tailmox doctor --fix on this host .*E_GUARD/);
    await votes(3);
    await expectRepaired(fixture, "pve1");
    await untilFixed();
    // Whatever becomes of a pmxcfs that is stopped, its files are there.
    const archive = "/var/lib/tailmox/backups/etc-pve-*.tar";
    expect(await fixture.sh("pve3", `stat -c %a ${archive}; tar -tf ${archive}`)).toMatch(
      /^600\n.*storage\.cfg/s,
    );
    await fixture.sh("alone", open);
    expect(await findingsOn(fixture, "alone")).toEqual(["lost-log alone"]);
    expect((await fixture.tailmox("alone", "doctor", "--fix", "--yes")).exitCode).toBe(0);
    expect(await findingsOn(fixture, "alone")).toEqual([]);
  });

  test("HA that a killed run has left disarmed", async () => {
    await fixture.sh(
      "pve1",
      `mkdir -p /etc/pve/ha; printf 'vm: 100\n' > /etc/pve/ha/resources.cfg
      tailmox tune --to pve-9 --yes > /root/tune.log 2>&1 & run=$!
      until [ -e /etc/pve/tailmox-ha-disarmed ]; do kill -0 $run || exit; sleep 0.1; done
      kill -9 $run`,
    );
    await named("ha-disarmed");
    await expectRepaired(fixture, "pve1");
    await fixture.sh("pve1", "rm /etc/pve/ha/resources.cfg");
    await untilFixed();
  });

  test("HA where the timers are too long for it", async () => {
    const conf = "/etc/pve/corosync.conf";
    await fixture.sh(
      "pve1",
      `cp ${conf} /root/before
      version=$(awk '/config_version/ {print $2}' ${conf})
      sed "s/config_version: .*/config_version: $((version + 1))/; /^ *\\(token\\|consensus\\):/d; s/^totem {/&\\n  token: 40000/" ${conf} > /root/long
      cp /root/long ${conf}.new && mv ${conf}.new ${conf}
      mkdir -p /etc/pve/ha; printf 'vm: 100\\n' > /etc/pve/ha/resources.cfg`,
    );
    await named("ha-timers");
    await fixture.sh(
      "pve1",
      `rm /etc/pve/ha/resources.cfg
      version=$(awk '/config_version/ {print $2}' ${conf})
      sed "s/config_version: .*/config_version: $((version + 1))/" /root/before > /root/back
      cp /root/back ${conf}.new && mv ${conf}.new ${conf}`,
    );
    await untilFixed();
  });

  test("more loss than the timers bear", async () => {
    // Those that tailmox up has set bear it.
    expect((await fixture.tailmox("pve1", "tune", "--to", "pve-9", "--yes")).exitCode).toBe(0);
    await setLink(fixture.plan, "pve1", "pve2", { loss: 0.15 });
    await named("lossy pve1 pve2");
    await heal(fixture.plan);
    await votes(3);
    await untilFixed();
  });

  test("another cluster of the same name, in the same tailnet", async () => {
    const name = await fixture.sh("pve1", "awk '/cluster_name/ {print $2}' /etc/corosync/corosync.conf");
    const key = await fixture.sh("pve1", "cat /root/.ssh/id_rsa.pub");
    await fixture.sh("alone", `pvecm create ${name.trim()}`);
    const letIn = `echo '${key.trim()}' >> /etc/pve/priv/authorized_keys`;
    await fixture.sh("alone", `until ${letIn}; do sleep 1; done`);
    await named("same-name");
  });

  function named(finding: string, host = "pve1"): Promise<void> {
    return expectFirst(fixture, host, finding, APART);
  }

  async function untilFixed(): Promise<void> {
    expect(await untilFindings(fixture, "pve1", (findings) => findings.join() === APART)).toEqual([APART]);
  }

  function votes(count: number): Promise<void> {
    return waitForVotes(fixture.plan, fixture.plan.hosts.slice(0, 1), { quorate: true, votes: count });
  }

  async function idOf(host: string): Promise<string> {
    const node = (await tailnetNodes(fixture.plan)).find(({ label }) => label === host);
    if (!node) throw new Error(`no device ${host}`);
    return node.id;
  }
});
