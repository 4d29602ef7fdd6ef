import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { cutRole, heal, setLink } from "../../lab/fabric/relay-control.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { must } from "../../lab/machines/must.ts";
import { crashHost } from "../../lab/machines/power.ts";
import type { HostPlan, LabPlan } from "../../lab/plan.ts";
import { describeLab } from "../lab-only.ts";
import { clusterByHand, untilAllOnline } from "./fire/cluster-by-hand.ts";
import { shell, threeHosts, trio } from "./three-hosts.ts";

const RTT_MS = 50;

describeLab("/etc/pve of a cluster of three", () => {
  let plan: LabPlan;
  let one: HostPlan;
  let two: HostPlan;
  let three: HostPlan;

  beforeAll(async () => {
    plan = await threeHosts("test-mock-cluster", RTT_MS);
    [one, two, three] = trio(plan);
    await clusterByHand(plan);
  });

  afterAll(() => takeDown(plan));

  const members = async (host: HostPlan) => JSON.parse(await must(plan, host, "cat /etc/pve/.members"));
  /** Waits until a command on a host prints this, at most 60 s. */
  const until = async (host: HostPlan, command: string, expected: string) => {
    let text = "";
    for (const deadline = Date.now() + 60_000; Date.now() < deadline; await Bun.sleep(300)) {
      text = (await shell(plan, host, command)).text;
      if (text === expected) return;
    }
    expect([command, text]).toEqual([command, expected]);
  };
  const writable = (host: HostPlan, mode: string) => until(host, "stat -c %a /etc/pve/local", mode);

  test("starts from corosync.conf alone, and every member publishes the address of its own name", async () => {
    for (const host of plan.hosts) {
      // A member's address comes by a message of its own, after the membership
      // (docs/dev/facts/proxmox.md#cluster-file-system).
      await until(host, "grep -c '\"ip\"' /etc/pve/.members", "3");
      const said = await members(host);
      expect(said).toMatchObject({
        nodename: host.name,
        cluster: { name: "fire", version: 1, nodes: 3, quorate: 1 },
      });
      expect(said.nodelist).toEqual({
        pve1: { id: 1, online: 1, ip: one.lan.address },
        pve2: { id: 2, online: 1, ip: two.lan.address },
        pve3: { id: 3, online: 1, ip: three.lan.address },
      });
    }
  });

  test("takes two rotations of the ring for a change of a small file, whatever the distance", async () => {
    const measured: Record<string, number> = {};
    await must(plan, one, "echo 0 >/etc/pve/small");
    for (const rttMs of [10, 50, 100, 200]) {
      await setLinks(plan, rttMs);
      const times = await must(plan, one, TIME_CHANGES);
      const sorted = times
        .trim()
        .split("\n")
        .map(Number)
        .sort((a, b) => a - b);
      const median = sorted[Math.floor(sorted.length / 2)] ?? 0;
      measured[`RTT ${rttMs}`] = median;
      const rotation = (3 * rttMs) / 2;
      expect(median).toBeGreaterThan(2 * rotation - 2);
      expect(median).toBeLessThan(2 * rotation * 1.05 + 25);
    }
    console.log("two rotations, measured in ms:", JSON.stringify(measured));
    await heal(plan);
  });

  test("believes for up to a second in a file that another host deleted", async () => {
    const gone = "bash: line 1: /etc/pve/gone: No such file or directory";
    const seen: string[] = [];
    // All three must fall within the second: on a busy machine not at the first try.
    for (let attempt = 0; attempt < 5 && !seen.includes(gone); attempt++) {
      await must(plan, one, "echo 1 >/etc/pve/gone");
      await until(two, "cat /etc/pve/gone", "1");
      await must(plan, one, "rm /etc/pve/gone");
      seen.push((await shell(plan, two, "echo 2 >/etc/pve/gone")).text);
    }
    expect(seen).toContain(gone);
    await must(plan, two, "sleep 1; echo 3 >/etc/pve/gone");
    await until(one, "cat /etc/pve/gone", "3");
  });

  test("writes and reloads a new corosync.conf everywhere, and ignores a lower version", async () => {
    const put = (version: number, rest: string) =>
      shell(
        plan,
        two,
        `sed 's/config_version: .*/config_version: ${version}/; s/^  version: 2/&\\n${rest}/' /etc/pve/corosync.conf >/etc/pve/corosync.conf.new
         from=$EPOCHREALTIME; mv /etc/pve/corosync.conf.new /etc/pve/corosync.conf; to=$EPOCHREALTIME
         echo $(( (\${to/./} - \${from/./}) / 1000 ))`,
      );
    const renamed = Number((await put(2, "  token: 4000")).text);
    expect(renamed).toBeGreaterThan(1_000);
    expect(renamed).toBeLessThan(4_000);
    for (const host of plan.hosts) {
      await until(
        host,
        "cmp /etc/pve/corosync.conf /etc/corosync/corosync.conf && stat -c %a /etc/corosync/corosync.conf",
        "644",
      );
      await until(host, "corosync-cmapctl -g totem.token", "totem.token (u32) = 4000");
      const log = await must(plan, host, "journalctl --sync; journalctl -u pve-cluster --no-pager");
      expect(log).toContain("wrote new corosync config '/etc/corosync/corosync.conf' (version = 2)");
      expect(log).toContain("update cluster info (cluster name  fire, version = 2)");
    }
    await put(1, "  token: 9000");
    for (const host of plan.hosts) {
      await until(
        host,
        "journalctl --sync; journalctl -u pve-cluster --no-pager | grep -c 'local corosync.conf is newer'",
        "1",
      );
      expect(await must(plan, host, "grep config_version /etc/corosync/corosync.conf")).toContain(" 2");
    }
    await put(2, "");
    await until(three, "cmp /etc/pve/corosync.conf /etc/corosync/corosync.conf; echo $?", "0");
  });

  test("a change in flight when quorum is lost blocks and ends with EPERM; later ones get EACCES, reads go on", async () => {
    await must(plan, three, "mkdir -p /etc/pve/nodes; echo before >/etc/pve/before");
    await cutRole(plan, three.name);
    const inFlight = await shell(plan, three, "echo late >/etc/pve/late");
    expect(inFlight.text).toContain("Operation not permitted");
    expect(inFlight.durationMs).toBeGreaterThan(3_000);
    await writable(three, "555");
    expect((await shell(plan, three, "echo later >/etc/pve/later")).text).toContain("Permission denied");
    expect(await must(plan, three, "cat /etc/pve/before")).toBe("before\n");
    // The kernel believes for up to a second in the modes that it has seen last.
    await until(three, "cd /etc/pve; stat -c '%n %a' . nodes before", ". 755\nnodes 555\nbefore 444");
    const alone = await members(three);
    expect(alone.cluster.quorate).toBe(0);
    expect(alone.nodelist.pve1).toEqual({ id: 1, online: 0, ip: one.lan.address });
    expect(await must(plan, three, "journalctl --sync; journalctl -u pve-cluster --no-pager")).toContain(
      "node lost quorum",
    );
    await must(plan, one, "echo meanwhile >/etc/pve/meanwhile");
    expect((await members(one)).nodelist.pve3).toEqual({ id: 3, online: 0, ip: three.lan.address });
    await heal(plan);
    await untilAllOnline(plan, plan.hosts, 60_000);
    await until(three, "cat /etc/pve/meanwhile", "meanwhile");
    await until(three, "ls /etc/pve/late", "ls: cannot access '/etc/pve/late': No such file or directory");
    await must(plan, three, "echo again >/etc/pve/later");
  });

  test("after `expected 1` both sides change; the side with more changes overwrites the other, silently", async () => {
    await cutRole(plan, three.name);
    await writable(three, "555");
    await must(plan, three, "corosync-quorumtool -e 1");
    await writable(three, "755");
    await must(plan, three, "for i in $(seq 30); do echo $i >/etc/pve/alone; done");
    await untilAllOnline(plan, [one, two], 60_000);
    await must(plan, one, "echo mine >/etc/pve/majority");
    await heal(plan);
    await untilAllOnline(plan, plan.hosts, 60_000);
    for (const host of plan.hosts) {
      await until(host, "cat /etc/pve/alone", "30");
      await until(
        host,
        "ls /etc/pve/majority",
        "ls: cannot access '/etc/pve/majority': No such file or directory",
      );
    }
  });

  test("a host's address changes in .members only when its pve-cluster restarts", async () => {
    await must(plan, two, "sed -i 's/^192.*/10.66.7.8 pve2.example.lan pve2/' /etc/hosts");
    await Bun.sleep(1_500);
    expect((await members(one)).nodelist.pve2.ip).toBe(two.lan.address);
    await must(plan, two, "systemctl restart pve-cluster");
    await untilAllOnline(plan, plan.hosts, 60_000);
    expect((await members(one)).nodelist.pve2.ip).toBe("10.66.7.8");
  });

  test("started without corosync it has no cluster part, is read-only, and joins when corosync comes", async () => {
    await must(plan, two, "systemctl stop corosync; systemctl restart pve-cluster");
    // pve-cluster wants corosync, so that it must be masked to stay away.
    await must(
      plan,
      two,
      "systemctl mask --runtime corosync; systemctl stop corosync; systemctl restart pve-cluster",
    );
    expect(await members(two)).toEqual({ nodename: "pve2", version: expect.any(Number) });
    expect((await shell(plan, two, "touch /etc/pve/x")).text).toContain("Permission denied");
    expect(
      await must(
        plan,
        two,
        "ls /etc/pve/corosync.conf; journalctl --sync; journalctl -u pve-cluster --no-pager -n 20",
      ),
    ).toContain("quorum_initialize failed: CS_ERR_LIBRARY (failed to connect to corosync)");
    await must(plan, two, "systemctl unmask --runtime corosync; systemctl start corosync");
    await untilAllOnline(plan, plan.hosts, 60_000);
  });

  test("overwrites the database of a host that joins, however much it holds", async () => {
    await must(
      plan,
      one,
      "mkdir -p /etc/pve/many; for i in 1 2 3 4; do dd if=/dev/urandom of=/etc/pve/many/$i bs=900k count=1 status=none; done",
    );
    await must(
      plan,
      three,
      "systemctl stop pve-cluster; rm /var/lib/pve-cluster/config.db*; systemctl start pve-cluster",
    );
    await untilAllOnline(plan, plan.hosts, 60_000);
    const sums = "cd /etc/pve && find . -type f ! -name '.*' -exec sha256sum {} + | sort | sha256sum";
    expect(await must(plan, three, sums)).toBe(await must(plan, one, sums));
    const log = await must(plan, three, "journalctl --sync; journalctl -u pve-cluster --no-pager -n 40");
    for (const words of ["starting data syncronisation", "received all states", "all data is up to date"])
      expect(log).toContain(words);
  });

  test("a lock is had by one host at a time", async () => {
    const take = "mkdir -p /etc/pve/priv/lock; mkdir /etc/pve/priv/lock/test && echo got";
    const both = await Promise.all([shell(plan, one, take), shell(plan, two, take)]);
    expect(both.filter(({ text }) => text === "got")).toHaveLength(1);
    // Nobody takes it from a holder that is less than 120 s silent.
    await must(plan, three, "touch -d @0 /etc/pve/priv/lock/test; sleep 1; test -d /etc/pve/priv/lock/test");
    await must(plan, three, "rmdir /etc/pve/priv/lock/test");
  });

  test("comes back by itself when corosync restarts under it", async () => {
    await must(plan, three, "systemctl restart corosync");
    await untilAllOnline(plan, plan.hosts, 60_000);
    await must(plan, three, "echo back >/etc/pve/back");
    await until(one, "cat /etc/pve/back", "back");
  });

  test("what was synced survives the writer's power cut, and what was not comes back from the others", async () => {
    await must(plan, two, "echo powerful >/etc/pve/powerful; sync; echo late >/etc/pve/unsynced");
    await crashHost(plan, two);
    await cutRole(plan, two.name);
    // Without quorum its systemd is not done for 80 s (docs/dev/facts/proxmox.md#certificates).
    await bootHost(plan, two, undefined, 5_000);
    await until(two, "systemctl is-active pve-cluster", "active");
    expect(await must(plan, two, "cat /etc/pve/powerful")).toBe("powerful\n");
    expect((await shell(plan, two, "cat /etc/pve/unsynced")).text).toContain("No such file or directory");
    await heal(plan);
    await untilAllOnline(plan, plan.hosts, 90_000);
    await until(two, "cat /etc/pve/unsynced", "late");
  });

  test("is whole again after a power cut of all hosts at once", async () => {
    await must(plan, one, "echo everybody >/etc/pve/everybody");
    await Promise.all(plan.hosts.map((host) => must(plan, host, "sync")));
    await Promise.all(plan.hosts.map((host) => crashHost(plan, host)));
    await Promise.all(plan.hosts.map((host) => bootHost(plan, host)));
    await untilAllOnline(plan, plan.hosts, 90_000);
    for (const host of plan.hosts) await until(host, "cat /etc/pve/everybody", "everybody");
  });
});

/** 15 changes of one small file, open for writing, write, close; the ms that each took. */
const TIME_CHANGES = `for i in $(seq 15); do
  from=$EPOCHREALTIME; echo $i >/etc/pve/small; to=$EPOCHREALTIME
  echo $(( (\${to/./} - \${from/./}) / 1000 ))
done`;

async function setLinks(plan: LabPlan, rttMs: number): Promise<void> {
  for (const [index, a] of plan.hosts.entries())
    for (const b of plan.hosts.slice(index + 1)) await setLink(plan, a.name, b.name, { rttMs });
}
