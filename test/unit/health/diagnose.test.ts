import { expect, test } from "bun:test";
import { parseUnits } from "../../../src/cluster/inspection/node-facts.ts";
import { assertNotShutOut } from "../../../src/cluster/inspection/votes.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { doctorLines } from "../../../src/health/report.ts";
import { waitingMs } from "../../../src/pve/pmxcfs.ts";
import { parseStatus } from "../../../src/tailnet/cli/tailnet.ts";
import { clusterOf, confOf, OFF, votes } from "./cluster-of.ts";

const ids = (...args: Parameters<typeof clusterOf>) => diagnose(clusterOf(...args)).map(({ id }) => id);

const without3 = { quorum: votes([1, 2]), group: [1, 2] };

test("a healthy cluster has no findings", () => {
  expect(ids()).toEqual([]);
});

test("a frozen /etc/pve names the sleeper, and hides that it is away and has an old file", () => {
  const waits = { quorum: votes([1, 2]), group: [1, 2, 3], waitsForMs: 5_000 };
  const sleeper = { conf: confOf(4), masterConf: confOf(4), quorum: undefined, group: undefined };
  const failed = { units: new Map([["corosync", "failed"]]) };
  const found = diagnose(clusterOf({ pve1: waits, pve2: waits, pve3: { ...sleeper, ...failed } }));
  expect(found).toMatchObject([
    { id: "frozen", members: ["pve3"], repair: { title: expect.stringContaining("pve3") } },
  ]);
  expect(found[0]?.what).toContain("they are waiting for pve3");
});

test("a member whose pmxcfs hangs is named by what the others see of it, and restarted", () => {
  const hangs = { pveHangs: true, masterConf: undefined };
  const title = expect.stringContaining("pve3: restart pve-cluster");
  expect(diagnose(clusterOf({ pve3: hangs }))).toMatchObject([
    { id: "pve-hangs", members: ["pve3"], repair: { title } },
  ]);
  expect(diagnose(clusterOf({ pve1: { waitsForMs: 5_000 }, pve3: hangs }))).toMatchObject([
    { id: "frozen", members: ["pve3"], repair: { title } },
  ]);
});

test("a member that writes /etc/pve into a deleted file is named, and its pve-cluster restarted", () => {
  const title = "pve2: back up /etc/pve, then restart pve-cluster";
  expect(diagnose(clusterOf({ pve2: { hasLostLog: true } }))).toMatchObject([
    { id: "lost-log", level: "danger", members: ["pve2"], repair: { title } },
  ]);
});

test("a member that is there and lets nobody in is the one that a frozen /etc/pve waits for", () => {
  const waits = { waitsForMs: 90_000 };
  const [found, ...more] = diagnose(
    clusterOf({ pve1: waits, pve2: waits, pve3: { ...OFF, silent: "late" } }),
  );
  expect(found).toMatchObject({ id: "frozen", members: ["pve3"] });
  expect(found?.fix).toContain("on pve3: systemctl restart pve-cluster. SSH keys do not work there");
  expect(more).toEqual([]);
});

test("a member that the tailnet no longer shows is told from one that is off", () => {
  const shown = (...ids: number[]) =>
    parseStatus(
      JSON.stringify({
        Version: "1",
        BackendState: "Running",
        Self: { Online: true, TailscaleIPs: ["100.64.0.1"] },
        Peer: Object.fromEntries(ids.map((id) => [id, { TailscaleIPs: [`100.64.0.${id}`] }])),
      }),
    );
  const without = (tailnet: ReturnType<typeof shown>) => ({
    pve1: { ...without3, tailnet },
    pve2: without3,
    pve3: OFF,
  });
  expect(ids(without(shown(2)))).toEqual(["not-in-tailnet"]);
  expect(ids(without(shown(2, 3)))).toEqual(["member-away"]);
});

test("a member whose own Tailscale is stopped says that, and nothing of the others, whom it cannot see", () => {
  const stopped = { Version: "1", BackendState: "Stopped", Self: { TailscaleIPs: ["100.64.0.1"] } };
  const alone = { quorum: votes([1]), group: [1], tailnet: parseStatus(JSON.stringify(stopped)) };
  expect(ids({ pve1: alone, pve2: OFF, pve3: OFF })).toEqual(["tailscale-down"]);
});

test("after the other node's join was rolled back, the advice is to join again, and not to stop the guests", () => {
  const cluster = clusterOf({
    pve1: { quorum: votes([1]), group: [1] },
    pve2: { ...OFF, silent: "shut out" },
    pve3: OFF,
  });
  expect(diagnose(cluster)[0]?.fix).toContain(
    "If pve2 is in no cluster, let it join again with tailmox setup. If it shows a cluster without pve1,",
  );
});

test("a host that hears nobody, and whose root is let in nowhere, was probably removed, and does not go on alone", () => {
  const alone = { quorum: votes([1]), group: [1] };
  const closed = { ...OFF, silent: "shut out" } as const;
  expect(diagnose(clusterOf({ pve1: alone, pve2: closed, pve3: OFF }))).toMatchObject([
    { id: "shut-out", members: ["pve1"], what: expect.stringContaining("pve2 rejects its root SSH key") },
  ]);
  expect(() => assertNotShutOut(clusterOf({ pve1: alone, pve2: closed, pve3: OFF }))).toThrow(
    "probably removed",
  );
  expect(() => assertNotShutOut(clusterOf({ pve1: alone, pve2: OFF, pve3: OFF }))).not.toThrow();
  expect(ids({ pve2: closed, pve3: closed })).toEqual(["no-shell", "no-shell"]);
});

test("the exchange of states after each change of membership is no frozen /etc/pve, unless it lasts", () => {
  expect(ids({ pve1: { waitsForMs: 5_000 } })).toEqual([]);
  expect(ids({ pve1: { waitsForMs: 90_000 } })).toEqual(["frozen"]);
});

test("a member with an older corosync.conf is named before it does harm, and can be given the cluster's", () => {
  const old = { conf: confOf(4), masterConf: confOf(4), quorum: votes([3]), group: [3] };
  const found = diagnose(clusterOf({ pve1: without3, pve2: without3, pve3: old }));
  expect(found).toMatchObject([
    { id: "old-conf", members: ["pve3"], repair: { title: expect.stringContaining("pve3") } },
  ]);
  expect(found[0]?.what).toContain("version 4, while the other nodes have 5");
});

test("a host that looks with an old file of its own believes the quorate others", () => {
  const old = { conf: confOf(4), masterConf: confOf(4), quorum: votes([1]), group: [1] };
  const others = { quorum: votes([2, 3]), group: [2, 3] };
  expect(diagnose(clusterOf({ pve1: old, pve2: others, pve3: others }))).toMatchObject([
    { id: "old-conf", members: ["pve1"] },
  ]);
});

test("a host that was removed and booted again is given nothing", () => {
  const without1 = confOf(6).replace(/ {2}node \{\n {4}name: pve1\n[^}]*\}\n/, "");
  const others = { conf: without1, masterConf: without1, quorum: votes([2, 3]), group: [2, 3] };
  const found = diagnose(clusterOf({ pve1: { quorum: votes([1]), group: [1] }, pve2: others, pve3: others }));
  expect(found.map(({ id, repair }) => [id, repair])).toEqual([["removed", undefined]]);
});

test("another text with the same version, and another cluster's name, are found", () => {
  expect(ids({ pve2: { conf: `${confOf(5)}# mine\n` } })).toEqual(["other-conf"]);
  const [renamed] = diagnose(clusterOf({ pve2: { conf: confOf(5, "office") } }));
  expect(renamed?.what).toContain('belongs to cluster "office", not to "tailmox"');
});

test("an /etc/pve that is behind all members is one finding, with the command that fixes it", () => {
  const ahead = { conf: confOf(6) };
  expect(diagnose(clusterOf({ pve1: ahead, pve2: ahead, pve3: ahead }))).toMatchObject([
    {
      what: "all nodes have version 6 of corosync.conf, but /etc/pve has 5",
      fix: expect.stringContaining("cp /etc/corosync/corosync.conf /etc/pve/corosync.conf.new"),
    },
  ]);
});

test("another key is found on the member that differs from the most", () => {
  expect(diagnose(clusterOf({ pve1: { keyDigest: "b2" } }))).toMatchObject([
    { id: "other-key", members: ["pve1"] },
  ]);
});

test("the key comes before what reloads corosync, which would cut that member off", () => {
  expect(ids({ pve2: { conf: `${confOf(5)}# mine\n`, keyDigest: "b2" } })).toEqual([
    "other-key",
    "other-conf",
  ]);
  expect(ids({ pve2: { keyDigest: "b2" }, pve3: { conf: confOf(4) } })).toEqual(["other-key", "old-conf"]);
});

test("a member that is off says how many more may fail", () => {
  const [off] = diagnose(clusterOf({ pve1: without3, pve2: without3, pve3: OFF }));
  expect(off).toMatchObject({ id: "member-away", members: ["pve3"] });
  expect(off?.why).toBe("The remaining nodes have quorum. No further node may fail.");
});

test("a member that is off on purpose is no fault, nor is what follows, while the others have a quorum", () => {
  const spareHosts = ["100.64.0.3"];
  const facts = clusterOf({ pve1: { ...without3, awayAddresses: spareHosts }, pve2: without3, pve3: OFF });
  expect(diagnose(facts)).toEqual([]);
  expect(doctorLines(facts, [])).toEqual([
    "tailmox  nothing to fix  2 of 3 votes, none may fail; pve3 is offline on purpose",
  ]);
  // It runs, and nobody hears it.
  expect(
    ids({
      pve1: { ...without3, awayAddresses: spareHosts },
      pve2: without3,
      pve3: { quorum: votes([3]), group: [3] },
    }),
  ).toEqual(["member-away"]);
  const alone = { quorum: votes([1]), group: [1], awayAddresses: spareHosts };
  expect(ids({ pve1: alone, pve2: OFF, pve3: OFF })).toEqual(["no-quorum", "member-away", "member-away"]);
});

test("corosync that does not run is one finding, with a repair", () => {
  const down = { units: new Map([["corosync", "failed"]]), quorum: undefined, group: undefined };
  expect(diagnose(clusterOf({ pve1: without3, pve2: without3, pve3: down }))).toMatchObject([
    { id: "corosync-down", members: ["pve3"], repair: { title: expect.stringContaining("pve3") } },
  ]);
});

test("of the services the first that failed is named; pve-cluster also when it was stopped", () => {
  const units = (states: Record<string, string>) => ({ units: new Map(Object.entries(states)) });
  expect(ids({ pve2: units({ pvescheduler: "inactive", pveproxy: "inactive" }) })).toEqual([]);
  const [found] = diagnose(clusterOf({ pve2: units({ pveproxy: "failed", "pve-cluster": "inactive" }) }));
  expect(found?.what).toBe("pve-cluster is not running on pve2");
});

test("without a quorum that comes first, then who is missing", () => {
  expect(ids({ pve1: { quorum: votes([1]), group: [1] }, pve2: OFF, pve3: OFF })).toEqual([
    "no-quorum",
    "member-away",
    "member-away",
  ]);
});

test("two sides that both may write come first, and no side is given the other's file", () => {
  const alone = {
    quorum: { ...votes([3], "3.9"), quorate: true } as ReturnType<typeof votes>,
    conf: confOf(4),
  };
  const found = diagnose(clusterOf({ pve1: without3, pve2: without3, pve3: { ...alone, group: [3] } }));
  expect(found[0]).toMatchObject({ id: "split" });
  expect(found.filter(({ repair }) => repair !== undefined)).toEqual([]);
});

test("members that tell of different moments of a change are no split", () => {
  const late = { quorum: votes([1, 2, 3], "1.5") };
  const now = { quorum: votes([1, 3], "1.6"), group: [1, 3] };
  const down = { quorum: undefined, units: new Map([["corosync", "inactive"]]) };
  expect(ids({ pve1: now, pve2: down, pve3: late })).toEqual(["corosync-down"]);
});

test("an /etc/hosts that was rewritten is named before pve-cluster fails by it, and as the cause after that", () => {
  const lost = { ownAddresses: [] };
  expect(diagnose(clusterOf({ pve2: lost }))).toMatchObject([{ id: "own-name", level: "danger" }]);
  const proxy = new Map([
    ["pve-cluster", "active"],
    ["pveproxy", "failed"],
  ]);
  expect(ids({ pve2: { ...lost, units: proxy } })).toEqual(["service-down", "own-name"]);
  const units = new Map(proxy).set("pve-cluster", "failed");
  expect(diagnose(clusterOf({ pve2: { ...lost, units } }))).toMatchObject([
    {
      id: "own-name",
      level: "broken",
      repair: { title: expect.stringContaining("point pve2 to 100.64.0.2") },
    },
  ]);
  // Made by hand, in a LAN: corosync may have had a network of its own.
  const [byHand] = diagnose(clusterOf({ pve2: { ...lost, address: "10.0.0.2" } }));
  expect(byHand).toMatchObject({ id: "own-name", fix: expect.stringContaining('"ADDRESS pve2"') });
  expect(byHand).not.toHaveProperty("repair");
  // tailmox on some other machine: nobody there needs it.
  const none = parseUnits("Id=pve-cluster.service\nActiveState=inactive\nLoadState=not-found\n");
  expect(ids({ pve2: { ...lost, units: none } })).toEqual([]);
});

test("an /etc/hosts that was reset to the LAN address is found before the next reboot", () => {
  for (const ownAddresses of [["192.168.1.12"], ["192.168.1.12", "100.64.0.2"]])
    expect(diagnose(clusterOf({ pve2: { ownAddresses } }))).toMatchObject([
      { id: "lan-name", level: "danger", fix: "on pve2: tailmox up" },
    ]);
  expect(ids({ pve2: { ownAddresses: ["100.64.0.2", "192.168.1.12"] } })).toEqual([]);
});

test("a name that leads to a LAN is found only where corosync runs over the tailnet", () => {
  const published = new Map([["pve2", "192.168.1.12"]]);
  const [found] = diagnose(clusterOf({ pve1: { published } }));
  expect(found).toMatchObject({ id: "lan-name", members: ["pve2"] });
  expect(ids({ pve1: { published }, pve2: { address: "192.168.1.12" } })).toEqual([]);
  expect(ids({ pve1: { published }, pve2: { address: "10.0.0.2" } })).toEqual([]);
});

test("pmxcfs waits from its last sync request until all states are there", () => {
  const lines = [
    "100.5 pve1 pmxcfs[9]: [dcdb] notice: received sync request (epoch 1/9/00000004)",
    "100.6 pve1 pmxcfs[9]: [status] notice: received all states",
  ];
  expect(waitingMs(lines.join("\n"), 130_500)).toBe(30_000);
  const done = [...lines, "101.0 pve1 pmxcfs[9]: [dcdb] notice: received all states"];
  expect(waitingMs(done.join("\n"), 130_500)).toBeUndefined();
  expect(waitingMs("", 130_500)).toBeUndefined();
});
