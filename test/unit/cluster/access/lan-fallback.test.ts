import { describe, expect, test } from "bun:test";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LAN_FALLBACK_SCRIPT } from "../../../../src/cluster/access/lan-fallback.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import {
  formatLanFallback,
  LAN_FALLBACK_FILE,
  type LanFallback,
  ON_LAN_MARK,
} from "../../../../src/host/lan-fallback-file.ts";
import { homeLanOf } from "../../../../src/host/network.ts";
import { run } from "../../../../src/host/run.ts";
import { knetStats, parseCmap } from "../../../../src/pve/corosync/cmap.ts";
import { clusterOf, confOf, OFF, votes } from "../../health/cluster-of.ts";

const HOUSE = "100.64.0.1 192.168.1.11 pve1\n100.64.0.2 192.168.1.12 pve2\n";
const lan = (id: number, router = "aa") => ({
  address: `192.168.1.1${id}`,
  network: "192.168.1.0/24",
  router,
});
const housed = (id: number, at: LanFallback["lan"]): LanFallback => ({
  name: `pve${id}`,
  address: `100.64.0.${id}`,
  lan: at,
});

describe("a site", () => {
  const own = housed(1, lan(1));

  test("is distinguished from another with the same network by its router", () => {
    const all = [housed(2, lan(2)), own, housed(3, lan(3, "bb"))];
    expect(all.map((one) => formatLanFallback(one, all, ""))).toEqual([HOUSE, HOUSE, ""]);
  });

  test("keeps a node that is offline, and drops one that was removed", () => {
    expect(formatLanFallback(own, [own, housed(2, "unknown")], HOUSE)).toBe(HOUSE);
    expect(formatLanFallback(own, [own], HOUSE)).toBe("");
  });

  test("is the network of the router, unless that is a provider's", () => {
    const device = (ifname: string, local: string) => ({ ifname, addr_info: [{ local, prefixlen: 24 }] });
    const found = (state: string) =>
      homeLanOf(
        JSON.stringify([device("san0", "10.0.0.1"), device("vmbr0", "192.168.1.11")]),
        '[{"gateway":"192.168.1.1"}]',
        JSON.stringify([{ dst: "192.168.1.1", lladdr: "AA", state: [state] }]),
      );
    expect([found("STALE"), found("PERMANENT")]).toEqual([lan(1), undefined]);
  });
});

describe("doctor", () => {
  test("reports that the LAN is in use, and hides the findings that follow from it", () => {
    const conf = `# tailmox: link 1 is the LAN, until the tailnet is back\n${confOf(5)}`;
    const links = knetStats(
      parseCmap("stats.knet.node2.link0.connected (u8) = 0\nstats.knet.node2.link1.connected (u8) = 1\n"),
    );
    const found = diagnose(clusterOf({ pve1: { conf, links, quorum: votes([1, 2]) }, pve2: OFF, pve3: OFF }));
    expect(found.map(({ id }) => id)).toEqual(["on-lan"]);
  });

  test("explains how to resume an interrupted move", () => {
    const found = diagnose(clusterOf({ pve1: { movingTo: "lan" }, pve2: { silent: "refused" } }));
    expect(found).toMatchObject([{ id: "half-moved", fix: expect.stringContaining("tailmox up --to-lan") }]);
  });

  test("advises the LAN fallback for a site with a majority that lacks it", () => {
    const found = (noted: string) =>
      diagnose(
        clusterOf({
          pve1: { lanFallback: { lan: lan(1), noted: HOUSE } },
          pve2: { lanFallback: { lan: lan(2), noted } },
        }),
      );
    expect(found(HOUSE)).toEqual([]);
    expect(found(HOUSE.replace(".11", ".7"))).toMatchObject([{ id: "unknown-house", members: ["pve2"] }]);
  });
});

describe("the service", () => {
  test("switches corosync to the LAN after a minute, and back a minute after the tailnet returns", async () => {
    expect(await serve({ seconds: 55 })).toEqual({ conf: confOf(5), reloads: 0 });
    const { conf, reloads } = await serve({ seconds: 90 });
    expect(conf.match(/(?<=ring1_addr: ).*/g)).toEqual(["192.168.1.11", "192.168.1.12", "100.64.0.3"]);
    expect(reloads).toBe(1);
    const back = { hears: "2.link0 2.link1 3.link0", conf };
    expect(await serve({ ...back, seconds: 55 })).toEqual({ conf, reloads: 0 });
    expect(await serve({ ...back, seconds: 70 })).toEqual({ conf: confOf(5), reloads: 1 });
  });

  test("uses link 2 in a cluster whose only link is link 1", async () => {
    const plain = confOf(5).replaceAll("ring0", "ring1");
    const { conf } = await serve({ conf: plain, first: 1, seconds: 90 });
    expect(conf).toMatch(ON_LAN_MARK);
    expect(conf.match(/(?<=ring2_addr: ).*/g)).toEqual(["192.168.1.11", "192.168.1.12", "100.64.0.3"]);
    expect(await serve({ conf, first: 1, hears: "2.link1 2.link2 3.link1" })).toEqual({
      conf: plain,
      reloads: 1,
    });
  });

  test.each([
    ["a member elsewhere is heard", { hears: "3.link0" }],
    ["the other one of the house is off", { neighbour: "FAILED" }],
    ["that one answers in the tailnet, and only lacks corosync", { answering: "100.64.0.2" }],
    ["this host is on another LAN", { address: "192.168.1.111" }],
    [
      "the house has half of the votes",
      { conf: confOf(5).replace("nodeid: 3", "nodeid: 3\n quorum_votes: 2") },
    ],
    ["a third vote makes it half", { conf: `${confOf(5)}quorum {\n  device {\n    votes: 1\n  }\n}\n` }],
    [
      "the cluster has a second link",
      { conf: confOf(5).replaceAll("nodeid:", "ring1_addr: 10.1.1.1\n nodeid:") },
    ],
  ] as [string, Partial<typeof WITHOUT_INTERNET>][])("does nothing where %s", async (_, world) => {
    expect(await serve(world)).toEqual({ conf: world.conf ?? confOf(5), reloads: 0 });
  });
});

const WITHOUT_INTERNET = {
  conf: confOf(5),
  first: 0,
  hears: "",
  answering: "nobody",
  neighbour: "lladdr aa REACHABLE",
  address: "192.168.1.11",
  seconds: 70,
};

/** The script on pve1, with a clock that only its sleep moves. */
async function serve(different: Partial<typeof WITHOUT_INTERNET>) {
  const world = { ...WITHOUT_INTERNET, ...different };
  const dir = await mkdtemp(join(tmpdir(), "house-"));
  const played = `cd ${dir}; echo 0 >uptime; : >reloads; cp conf running
    sleep() { now=$(($(cat uptime) + $1)); echo $now >uptime; [ $now -le ${world.seconds} ]; }
    uname() { echo pve1.example.lan; }
    sync() { :; }
    ping() { [ "$7" = ${world.answering} ]; }
    ip() { echo "inet ${world.address}/24 ${world.neighbour}"; }
    timeout() {
      if [ "$2" = corosync-cfgtool ]; then echo >>reloads; cp conf running; return; fi
      echo 'stats.knet.node1.link0.connected (u8) = 1'
      ! grep -q ring${world.first + 1}_addr running || echo 'stats.knet.node1.link${world.first + 1}.connected (u8) = 0'
      case '${world.hears}' in *2.link${world.first}*3.link${world.first}*) ;; *) echo 'stats.knet.node9.link${world.first}.connected (u8) = 0' ;; esac
      for link in ${world.hears}; do echo "stats.knet.node$link.connected (u8) = 1"; done
    }\n`;
  try {
    await Promise.all([writeFile(join(dir, "conf"), world.conf), writeFile(join(dir, "house"), HOUSE)]);
    const script = LAN_FALLBACK_SCRIPT.replace("/etc/corosync/corosync.conf", "conf")
      .replace(LAN_FALLBACK_FILE, "house")
      .replace("/proc/uptime", "uptime");
    expect((await run(["sh", "-c", played + script])).stderr).toBe("");
    const [conf, reloads] = await Promise.all(
      ["conf", "reloads"].map((name) => readFile(join(dir, name), "utf8")),
    );
    return { conf: conf ?? "", reloads: reloads?.length };
  } finally {
    await rm(dir, { recursive: true });
  }
}
