import { expect, test } from "bun:test";
import { factsOf } from "../../../src/cluster/inspection/node-facts.ts";
import { watchFindings } from "../../../src/monitor/alerts.ts";
import { metricsOf } from "../../../src/monitor/metrics.ts";
import { readReport, reportText } from "../../../src/monitor/peers.ts";
import { watchProtection } from "../../../src/monitor/protection.ts";
import { viewOf } from "../../../src/monitor/sampler.ts";
import type { ListedArchive } from "../../../src/state/records/backup-listings.ts";
import { parseSettings } from "../../../src/state/settings/settings.ts";

const NOW = 1_800_000_000_000;
const SYNCED = `__replicate_100-0_${NOW / 1000 - 600}__`;

const answersOf = (texts: Readonly<Record<string, string>>) =>
  new Map(Object.entries(texts).map(([name, stdout]) => [name, { exitCode: 0, stdout }]));

const facts = {
  name: "family",
  members: ["pve1", "pve2"].map((name, id) => ({
    ...factsOf({ name, id, address: "", here: id === 0 }, undefined),
    silent: undefined,
  })),
};

/** Guests 100 and 101 are replicated to a node with 4 CPUs, and 102 is not. `times` are those of the nodes' facts. */
function reports(cores: number, times: readonly number[], archives: readonly ListedArchive[] = []) {
  const listings = [{ id: "pve2", occasion: "", archives, skipped: [], unreadable: [] }];
  const guest = (id: number) =>
    `/etc/pve/nodes/pve1/qemu-server/${id}.conf\n>cores: ${cores}\n>kvm: 0\n>scsi0: tank:vm-${id}-disk-0\n`;
  const texts = {
    guestConfigs:
      "/etc/pve/storage.cfg\n>zfspool: tank\n>\tpool tank\n>\n>nfs: nas\n>\tcontent backup\n" +
      "/etc/pve/replication.cfg\n>local: 100-0\n>\ttarget pve2\n>\n>local: 101-0\n>\ttarget pve2\n" +
      `/etc/pve/tailmox-backups.json\n>${JSON.stringify({ listings })}\n` +
      [100, 101, 102].map(guest).join(""),
    guests: "guest 102 \n",
    nodeHardware: "cpus 4\narch x86_64\navailable 8000000\nmachines pc-i440fx-10.0\n",
    nodeRelease: "pve-manager\t9.2.11\n",
    nodeDatasets: "tank\t-\ntank/vm-100-disk-0\t-\ntank/vm-101-disk-0\t-\n",
    poolSpace: "",
    nodeSnapshots: `tank/vm-100-disk-0@${SYNCED}\ntank/vm-101-disk-0@${SYNCED}\n`,
  };
  return new Map(
    times.map((seldomMs, index) => [
      `pve${index + 1}`,
      { answers: answersOf(index === 0 ? texts : { ...texts, guests: "" }), seldomMs, nowMs: NOW },
    ]),
  );
}

test("a changed guest is shown at once, and raises a finding when both nodes have been read again", () => {
  const watch = watchProtection();
  expect(watch(facts, reports(2, [1, 1]), NOW).protection?.guests.map(({ verdict }) => verdict)).toEqual([
    "starts",
    "starts",
    "unprotected",
  ]);
  const changed = watch(facts, reports(8, [2, 1]), NOW);
  expect(changed.protection?.guests[0]).toMatchObject({
    verdict: "blocked",
    fixes: [expect.stringContaining("qm set 100")],
  });
  expect(changed.findings).toEqual([]);
  expect(watch(facts, reports(8, [2, 2]), NOW).findings).toEqual([]);
  expect(watch(facts, reports(8, [3, 2]), NOW).findings).toMatchObject([{ guest: "100" }, { guest: "101" }]);
  expect(watch(facts, reports(2, [4, 2]), NOW).findings).toEqual([]);
});

test("a finding survives a restart of the monitor, a short absence of the target, and an unreadable /etc/pve", () => {
  const watch = watchProtection();
  expect(watch(facts, reports(8, [1, 1]), NOW).findings).toHaveLength(2);
  expect(watch(facts, reports(8, [1]), NOW).protection?.guests[0]?.verdict).toBe("unknown");
  expect(watch(facts, reports(8, [1, 1]), NOW).findings).toHaveLength(2);
  const unreadable = reports(8, [2, 1]);
  unreadable.get("pve1")?.answers.delete("guestConfigs");
  expect(watch(facts, unreadable, NOW).findings).toHaveLength(2);
});

test("an interrupted restore is reported in place of what follows from it", () => {
  const restore = { of: "100", point: "one", unswitched: [], mustStart: true };
  const change = { guest: "100", node: "pve1", stage: "switching", source: "", writtenOn: "pve1" };
  const switches = [{ ...change, sinceMs: 0, takenMs: 0, disks: [], jobs: [], restore }];
  const all = reports(8, [1, 1]);
  const configs = all.get("pve1")?.answers.get("guestConfigs");
  if (configs)
    configs.stdout += `/etc/pve/tailmox-restoring.json\n>${JSON.stringify({ schemaVersion: 1, switches })}\n`;
  expect(watchProtection()(facts, all, NOW).findings).toMatchObject([
    { id: "restore-unfinished", guest: "100" },
    { id: "guest-cannot-start", guest: "101" },
  ]);
});

test("each guest has an alert of its own", () => {
  const { findings } = watchProtection()(facts, reports(8, [1, 1]), NOW);
  const first = watchFindings([], findings.slice(0, 1), 0, 0);
  expect(watchFindings(first.watched, findings, 60, 0).came).toMatchObject([
    { what: expect.stringContaining("guest 101") },
  ]);
});

const ON_NAS: ListedArchive = {
  ...{ guest: "102", volid: "nas:backup/a.vma", timeMs: NOW - 7_200_000, bytes: 9 },
  restore: { settings: { scsi0: "tank:vm-102-disk-0" }, storage: "tank" },
};

test.each([
  [ON_NAS, "restores on pve2 from a backup (2 h old)"],
  [{ ...ON_NAS, restore: { settings: { name: "earlier guest" }, storage: "tank" } }, "NOT PROTECTED"],
  [{ ...ON_NAS, volid: "removed:backup/a.vma" }, "NOT PROTECTED"],
])("a guest for which the other node has recorded %j gets the verdict %j", (archive, text) => {
  expect(watchProtection()(facts, reports(2, [1, 1], [archive]), NOW).protection?.guests[2]?.text).toBe(text);
});

test("the other monitors get no configurations, only replication snapshots, and nothing that they would reject", () => {
  const points = [0, 1].map((disk) => `tank/vm-100-disk-${disk}@__replicate_tailmox-point-20270101-0300\n`);
  const answers = answersOf({
    guestConfigs: "private",
    nodeSnapshots: `${"tank/a@hourly\n".repeat(50_000)}tank/a@${SYNCED}\n${points.join("")}`,
    nodeDatasets: "tank/a\t-\n".repeat(50_000),
  });
  const own = { answers, late: new Set<string>(), clockMs: NOW, oldestMs: NOW, seldomMs: 5 };
  const text = reportText(own, { told: {}, resolved: [], affected: {}, isBeating: false }, []);
  const report = readReport(text, NOW, { aheadMs: 0, accuracyMs: 0 });
  expect(report?.answers).toEqual(
    answersOf({ nodeSnapshots: `tank/a@${SYNCED}\n`, nodePoints: "100 auto-20270101-0300\n" }),
  );
  expect(report?.seldomMs).toBe(5);
});

test("with the guest network, the dashboard and the metrics say which guests stay reachable", () => {
  const all = reports(2, [1, 1]);
  const macOf = (id: string) => `bc:24:11:00:01:${id.slice(1)}`;
  const table = {
    schemaVersion: 1,
    nodes: { pve1: "100.64.0.1", pve2: "100.64.0.2" },
    lans: [
      {
        id: 1,
        subnet: "192.168.1.0/24",
        gateway: "192.168.1.1",
        gatewayMac: "02:00:00:00:00:01",
        bridges: { pve1: "vmbr0" },
      },
    ],
    cards: [{ guest: "100", key: "net0", mac: macOf("100"), lan: 1, address: "192.168.1.50" }],
  };
  const append = (node: string, name: string, edit: (text: string) => string) => {
    const answers = all.get(node)?.answers;
    answers?.set(name, { exitCode: 0, stdout: edit(answers.get(name)?.stdout ?? "") });
  };
  const shown = () => {
    const { protection } = watchProtection()(facts, all, NOW);
    const view = { ...viewOf(facts, [], new Map()), time: 0, heartbeat: null, events: [], protection };
    const metrics = metricsOf(facts, { ...view, verdict: { ...view.verdict, since: 0 } });
    return {
      reach: protection?.guests.map(({ reach }) => reach?.text),
      metrics: metrics.match(/^tailmox_guest_reach.*/gm),
    };
  };
  append("pve1", "guestConfigs", (text) =>
    text.replace(/(\d+)\.conf\n/g, (line, id: string) => `${line}>net0: virtio=${macOf(id)},bridge=vmbr0\n`),
  );
  append("pve2", "nodeHardware", (text) => `${text}bridge vmbr0 1500 tags\nbridge tmx1 1500 none\n`);
  append("pve2", "nodeNetwork", () => "active\n");
  expect(shown()).toEqual({ reach: [undefined, undefined, undefined], metrics: null });

  append(
    "pve1",
    "guestConfigs",
    (text) => `${text}/etc/pve/tailmox-network.json\n>${JSON.stringify(table)}\n`,
  );
  expect(shown()).toEqual({
    reach: ["reachable at 192.168.1.50", "NOT REACHABLE: the address of net0 is not known", undefined],
    metrics: [
      'tailmox_guest_reachable_after_failover{guest="100",node="pve1"} 1',
      'tailmox_guest_reachable_after_failover{guest="101",node="pve1"} 0',
    ],
  });
});

test.each([
  ["pve1", "NOT PROTECTED"],
  ["home", "restores on pve2 from a backup (2 h old); if its site fails: NOT PROTECTED"],
  ["parents", "restores on pve2 from a backup (2 h old)"],
])("a backup on a storage that is served by %s gives %j", (server, text) => {
  const all = reports(2, [1, 1], [ON_NAS]);
  const answers = all.get("pve1")?.answers;
  const settings = { "site.pve1": "home", "site.pve2": "parents", "served-by.nas": server };
  const stdout = `${answers?.get("guestConfigs")?.stdout}/etc/pve/tailmox-settings.json\n>${JSON.stringify({ settings })}\n`;
  answers?.set("guestConfigs", { exitCode: 0, stdout });
  const nodes = [1, 2].map(
    (id) => `  node {\n    name: pve${id}\n    nodeid: ${id}\n    ring0_addr: 100.64.0.${id}\n  }\n`,
  );
  const conf = `totem {\n  cluster_name: family\n  config_version: 1\n}\nnodelist {\n${nodes.join("")}}\n`;
  const members = facts.members.map((one) => ({
    ...one,
    conf,
    masterConf: conf,
    settings: parseSettings(JSON.stringify({ settings })),
  }));
  expect(watchProtection()({ ...facts, members }, all, NOW).protection?.guests[2]?.text).toBe(text);
});

test("a pool that its node has lost raises one finding that leads to the replicas", () => {
  const all = reports(2, [1, 1]);
  const datasets = all.get("pve1")?.answers.get("nodeDatasets");
  if (datasets) datasets.stdout = "";
  const members = facts.members.map((one) => ({ ...one, isRead: true }));
  expect(watchProtection()({ ...facts, members }, all, NOW).findings).toMatchObject([
    { id: "disks-lost", fix: expect.stringContaining("on pve2: tailmox failover pve1 100 101.") },
  ]);
});

test("a label cannot break the line of its metric", () => {
  const view = { ...viewOf(facts, [], new Map()), time: 0, heartbeat: null, events: [], protection: null };
  const named = { ...facts, name: 'a"b\\c\nd' };
  expect(metricsOf(named, { ...view, verdict: { ...view.verdict, since: 0 } })).toEndWith(
    `${String.raw`tailmox_monitor_info{node="pve1",cluster="a\"b\\c\nd"} 1`}\n`,
  );
});
