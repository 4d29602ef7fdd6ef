import { describe, expect, setSystemTime, test } from "bun:test";
import type { Message } from "../../../src/monitor/notify.ts";
import { askMonitor } from "../../../src/monitor/peers.ts";
import { listen } from "../../../src/monitor/server.ts";
import { clusterView, historyView } from "../../../src/monitor/view.ts";
import { confOf } from "../health/cluster-of.ts";
import { quorum, start, useFactsFolder, write, writeAll, writeDismissals } from "./facts-folder.ts";

useFactsFolder();

describe("the monitor", () => {
  test("shows an unattended action once across a restart, and passes it on to the other nodes", async () => {
    const text = "Stopped guest 100 on pve1, because it runs on pve2";
    await write("now", {
      conf: "nodelist {\n node {\n name: pve1\n nodeid: 1\n ring0_addr: 127.0.0.1\n }\n}\ntotem {\n cluster_name: test\n config_version: 1\n}\n",
      actions: `1000.000000 pve1 tailmox[7]: ${text}\n`,
    });
    for (let starts = 0; starts < 2; starts++) {
      const monitor = start();
      await monitor.round().finally(() => monitor.close());
      const { events } = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
      expect(events.filter((one) => one.text === text)).toEqual([{ time: 1000, level: "advice", text }]);
      expect(monitor.served?.facts.text).toContain(text);
    }
  });

  test("alerts about a guest on another site's LAN without waiting for the seldom round", async () => {
    const sent: Message[] = [];
    const monitor = start({ send: async (message) => void sent.push(message) });
    const mac = "bc:24:11:00:01:00";
    const lan = { id: 1, subnet: "192.168.1.0/24", gateway: "192.168.1.1", gatewayMac: "02:00:00:00:00:01" };
    const networkTable = JSON.stringify({
      schemaVersion: 1,
      nodes: { pve1: "100.64.0.1", pve2: "100.64.0.2", pve3: "100.64.0.3" },
      lans: [{ ...lan, bridges: { pve1: "vmbr0" } }],
      cards: [{ guest: "100", key: "net0", mac, lan: 1, address: "192.168.1.50" }],
    });
    const lists = { bridges: [], routes: [], seenRoutes: [], proxied: [], conflicts: [] };
    const read = (node: string) =>
      write("now", {
        conf: confOf(5),
        quorum: quorum([1, 2, 3]),
        networkUnit: "Id=tailmox-network.service\nActiveState=active\nLoadState=loaded\n",
        networkTable,
        networkStatus: JSON.stringify({ schemaVersion: 1, atMs: Date.now(), ...lists }),
        networkGuests: `/etc/pve/nodes/${node}/qemu-server/100.conf\n>net0: virtio=${mac},bridge=vmbr0\n`,
      });
    try {
      await writeAll([1, 2, 3]);
      await read("pve1");
      await monitor.round();
      expect(monitor.served?.view.text).not.toContain("guest-wrong-lan");
      await read("pve2");
      await monitor.round();
      await Bun.sleep(80);
      await monitor.round();
      expect(JSON.stringify(sent)).toContain("guest 100 is plugged into the LAN of pve2");
      expect(monitor.served?.facts.text).not.toContain(mac);
    } finally {
      monitor.close();
    }
  });

  test("shows what this node sees, and leaves out what it cannot know", async () => {
    const monitor = start();
    await monitor.round();
    expect(monitor.served).toBeUndefined();
    await writeAll([1, 2, 3]);
    await monitor.round();
    const view = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    expect(view).toMatchObject({
      asked: "pve1",
      verdict: { level: "healthy", mayFail: 1 },
      members: [
        { name: "pve1", here: true, online: true, monitor: true, pve: "9.2.11" },
        { name: "pve2", online: true, monitor: false, pve: null },
        { name: "pve3", online: true, monitor: false },
      ],
    });
    expect(view.links.find(({ from, to }) => from === "pve1" && to === "pve3")?.rttSeconds).toBe(0.09);
    expect(view.links.find(({ from }) => from === "pve2")?.rttSeconds).toBeNull();
    const metrics = monitor.served?.metrics.text ?? "";
    expect(metrics).toContain("ha_cluster_corosync_quorate 1\n");
    expect(metrics).toContain('ha_cluster_corosync_quorum_votes{type="expected_votes"} 3\n');
    expect(metrics).toContain('tailmox_link_rtt_seconds{from="pve1",to="pve2"} 0.02\n');
    expect(metrics).toContain("tailmox_votes_spare 1\n");
    expect(metrics).toContain(
      'tailmox_copy_timestamp_seconds{guest="100",node="pve1",kind="backup",target="nas"} 1000\n',
    );
    expect(metrics).toContain('tailmox_guest_protected{guest="100",node="pve1",source="none"} 0\n');
    expect(historyView.parse(JSON.parse(monitor.served?.history("day").text ?? "")).span).toBe("day");
    monitor.close();
  });

  test("counts votes as corosync does: with two_node one of two is enough, and none is missing", async () => {
    await writeAll([1]);
    const alone = quorum([1]).replace("Quorate:          No", "Quorate:          Yes");
    const two = alone
      .replace("votes:   3", "votes:   2")
      .replace("Quorum:           2", "Quorum:           1");
    await write("now", { conf: confOf(5), quorum: two });
    const monitor = start();
    await monitor.round();
    expect(monitor.served?.metrics.text).toContain("tailmox_votes_spare 0\n");
    await write("now", { conf: confOf(5), quorum: quorum([1]) });
    await monitor.round();
    expect(monitor.served?.metrics.text).toContain("tailmox_votes_spare -1\n");
    monitor.close();
  });

  test("names the node that must not fail if one has more votes", async () => {
    await writeAll([1, 2, 3]);
    const heavy = quorum([1, 2, 3])
      .replace("1 100.64.0.1", "3 100.64.0.1")
      .replace("Quorum:           2", "Quorum:           3");
    await write("now", { conf: confOf(5), quorum: heavy });
    const monitor = start();
    await monitor.round();
    const view = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    expect(view.verdict).toMatchObject({
      mayFail: 0,
      spare: "pve1 must stay online, any other node may fail.",
    });
    monitor.close();
  });

  test("shows no write time without quorum", async () => {
    await writeAll([1]);
    const monitor = start();
    await monitor.round();
    const view = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    expect(view).toMatchObject({ verdict: { level: "broken", mayFail: null }, ring: { writeSeconds: null } });
    monitor.close();
  });

  test("does not mistake a state exchange that was read a minute ago for a frozen /etc/pve", async () => {
    await writeAll([1, 2, 3]);
    const readMs = Date.now() - 80_000;
    const pmxcfs = `${Math.floor(readMs / 1000) - 1}.5 pve1 pmxcfs[9]: [dcdb] notice: starting data synchronisation\n`;
    await write("often", { conf: confOf(5), masterConf: confOf(5), pmxcfs }, readMs);
    const monitor = start();
    await monitor.round();
    const { verdict, findings } = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    expect(findings).toEqual([]);
    expect(Math.abs((verdict.asOf ?? 0) - readMs / 1000)).toBeLessThan(2);
    monitor.close();
  });

  test("sends its facts to the other monitors, with its time at the moment of the request", async () => {
    await writeAll([1, 2, 3]);
    const monitor = start();
    await monitor.round();
    const members = ["127.0.0.1"];
    const server = await listen("127.0.0.1", 28_017, () => monitor.served && { ...monitor.served, members });
    await Bun.sleep(1_000);
    const askedMs = Date.now();
    const report = await askMonitor("127.0.0.1", 28_017);
    const tookMs = Date.now() - askedMs;
    expect(report?.answers.get("quorum")?.exitCode).toBe(0);
    expect(Math.abs(report?.clock.aheadMs ?? Number.NaN)).toBeLessThan(tookMs + 100);
    server.stop();
    monitor.close();
  });

  test("alerts once when a node goes offline and once when it returns, even across a restart", async () => {
    const told: string[] = [];
    const channel = { send: async ({ title }: Message) => void told.push(title) };
    const rounds = async (monitor: ReturnType<typeof start>) => {
      for (let round = 0; round < 5; round++) {
        await monitor.round();
        await Bun.sleep(60);
      }
      monitor.close();
    };
    await writeAll([1, 2]);
    await rounds(start(channel));
    await rounds(start(channel));
    expect(told).toHaveLength(1);
    expect(told[0]).toContain("pve3 is unreachable");
    await writeAll([1, 2, 3]);
    await rounds(start(channel));
    expect(told).toHaveLength(2);
    expect(told[1]).toContain("resolved: pve3 is off");
  });

  test("keeps a dismissal across a restart, passes it on, and ignores a damaged request", async () => {
    const after = async (request: string) => {
      await writeDismissals(request);
      const monitor = start();
      for (let round = 0; round < 5; round++) await monitor.round().then(() => Bun.sleep(60));
      const { alerts } = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
      const report = monitor.served?.facts.text;
      monitor.close();
      return { alerts, report };
    };
    await writeAll([1, 2]);
    const { alerts } = await after("[{");
    expect(alerts).toMatchObject([{ name: "member-away:pve3", repeats: true }]);
    await after(JSON.stringify(alerts));
    expect(await after("")).toMatchObject({
      alerts: [{ repeats: false, isDismissed: true }],
      report: expect.stringContaining('"isDismissed":true'),
    });
  });

  test("the dashboard, its events and the alert follow a guest through a failover and back", async () => {
    const sent: Message[] = [];
    const channel = { send: async (message: Message) => void sent.push(message) };
    const nowS = Math.floor(Date.now() / 1000);
    const record = {
      guest: "100",
      tool: "qm",
      node: "pve3",
      atMs: 1,
      original: { name: "web" },
      adjustments: [],
    };
    const adjustments = `/etc/pve/tailmox-adjustments.json\n>${JSON.stringify({ schemaVersion: 1, records: [record] })}\n`;
    /** Each phase has a new monitor, which must neither repeat nor miss an event. */
    const phase = async (ids: readonly number[], node: string, isFailedOver = false) => {
      await writeAll(ids);
      await write("seldom", {
        guestConfigs:
          "/etc/pve/storage.cfg\n>zfspool: tank\n>\tpool tank\n" +
          `/etc/pve/replication.cfg\n>local: 100-0\n>\ttarget pve1\n>\tsource pve3\n${isFailedOver ? adjustments : ""}` +
          `/etc/pve/nodes/${node}/qemu-server/100.conf\n>name: web\n>onboot: 1\n>kvm: 0\n>scsi0: tank:vm-100-disk-0\n`,
        guestProcesses: node === "pve1" ? "qm 100 pve1 -\n" : "",
        nodeHardware: "cpus 4\narch x86_64\navailable 8000000\nmachines pc-i440fx-10.0\n",
        nodeRelease: "pve-manager\t9.2.11\n",
        nodeDatasets: "tank\t-\ntank/vm-100-disk-0\t-\n",
        poolSpace: "",
        nodeSnapshots: `tank/vm-100-disk-0@__replicate_100-0_${nowS - 600}__\n`,
        rings: `${nowS - 360}.0 pve1 corosync[1]: A new membership (1.5) was formed. Members left: 3\n`,
      });
      const monitor = start(channel);
      for (let round = 0; round < 5; round++) {
        await monitor.round();
        await Bun.sleep(60);
      }
      monitor.close();
      return clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    };
    const healthy = await phase([1, 2, 3], "pve3");
    expect(healthy.guests).toMatchObject([
      { node: "pve3", recoveryPoint: { place: "pve1", time: nowS - 600 } },
    ]);

    const outage = await phase([1, 2], "pve3");
    expect(outage.situation?.next?.command).toBe("tailmox failover pve3");
    expect(outage.protection?.guests.flatMap(({ fixes }) => fixes)).toEqual([]);
    expect(sent.map(({ title }) => title)).toEqual(["tailmox: pve3 has been unreachable for 6 min"]);
    expect(sent[0]?.text).toContain("100 web on pve3: can start on pve1; data from 4 min before the outage");
    expect(sent[0]?.text).toContain("(on pve1):\ntailmox failover pve3\n");

    const failedOver = await phase([1, 2], "pve1", true);
    expect(failedOver.situation).toMatchObject({ phase: "failed-over", next: { command: null } });
    expect(failedOver.guests).toMatchObject([
      { node: "pve1", running: true, failedOverFrom: "pve3", recoveryPoint: null },
    ]);
    expect(failedOver.findings.filter(({ hidden }) => !hidden)).toEqual([]);

    await phase([1, 2, 3], "pve1", true);
    expect(sent).toHaveLength(2);
    expect(sent[1]?.text).toContain("tailmox failback pve3");
    expect((await phase([1, 2, 3], "pve3")).events.map(({ text }) => text)).toEqual([
      "Guest 100 (web) failed back from pve1 to pve3",
      "pve3 is back online",
      "Guest 100 (web) failed over from pve3 to pve1",
      "pve3 became unreachable",
    ]);
  }, 300_000);

  test("alerts when the QDevice stops voting for one node while all are online", async () => {
    const told: string[] = [];
    await writeAll([1, 2, 3]);
    const conf = `${confOf(5)}quorum {\n  device {\n    net {\n      host: 100.64.0.9\n    }\n  }\n}\n`;
    const seen = quorum([1, 2, 3])
      .replace(/1 100.64.0.[13]$/gm, (row) => row.replace(" ", "    A,V,NMW "))
      .replace(/1 100.64.0.2$/m, "1         NR 100.64.0.2");
    await write("often", { masterConf: conf });
    await write("now", { conf, quorum: seen });
    const monitor = start({ send: async ({ title, level }) => void told.push(`${level}: ${title}`) });
    for (let round = 0; round < 3; round++) {
      await monitor.round();
      await Bun.sleep(60);
    }
    monitor.close();
    expect(told).toEqual(["danger: tailmox: the QDevice on 100.64.0.9 is not voting for pve2"]);
  });

  test("sends no alert for a planned absence, even if the node was reported before", async () => {
    const told: string[] = [];
    const channel = { send: async ({ title }: Message) => void told.push(title) };
    await writeAll([1, 2]);
    const monitor = start(channel);
    const rounds = async () => {
      for (let round = 0; round < 6; round++) {
        await monitor.round();
        await Bun.sleep(60);
      }
    };
    await rounds();
    const tailnet = JSON.stringify({
      Version: "1.90.1",
      BackendState: "Running",
      TUN: true,
      Self: { Online: true },
    });
    await write("often", { masterConf: confOf(5), tailnet, spareHosts: "100.64.0.3 pve3\n" });
    await rounds();
    expect(told).toHaveLength(1);
    const view = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    expect(view.verdict).toMatchObject({
      level: "healthy",
      text: "2 of 3 votes are present; pve3 is offline on purpose.",
    });
    monitor.close();
  });

  test.each([
    ["alerts if the other nodes cannot, because one of them is away", "100.64.0.3 pve3\n", 1],
    ["alerts, because the other nodes may all have failed", "", 1],
  ])("on a node without quorum %s", async (_, spareHosts, alerts) => {
    const told: string[] = [];
    await writeAll([1]);
    await write("often", { masterConf: confOf(5), spareHosts });
    const monitor = start({ send: async ({ title }) => void told.push(title) });
    for (let round = 0; round < 3; round++) {
      await monitor.round();
      await Bun.sleep(60);
    }
    monitor.close();
    expect(told).toEqual(Array(alerts).fill(expect.stringContaining("Quorum is lost")));
  });

  test("reports a jump of the clock once, and keeps working", async () => {
    await writeAll([1, 2, 3]);
    const monitor = start();
    try {
      await monitor.round();
      setSystemTime(Date.now() + 7_200_000);
      // What was read before the jump seems old now; the reader's next figures do not.
      await monitor.round();
      await writeAll([1, 2, 3]);
      await monitor.round();
    } finally {
      setSystemTime();
    }
    const view = clusterView.parse(JSON.parse(monitor.served?.view.text ?? ""));
    expect(view.events.map(({ text }) => text)).toEqual(["This node's clock jumped forward by 7200 s"]);
    expect(view.verdict).toMatchObject({ level: "healthy", mayFail: 1 });
    monitor.close();
  });
});
