import { describe, expect, test } from "bun:test";
import { resolveIn } from "../../../../src/cluster/hosts-file.ts";
import { ARMED_FILE, BOOT_TIMER, GUARD_TIMER } from "../../../../src/state/records/join-guard.ts";
import { Database, MASTER_CONF } from "../../../sim/database.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { hostState, type Joins, KEYS } from "../../../sim/programs/join.ts";
import { isActive } from "../../../sim/programs/systemd.ts";
import { killAtEachChange, type Layout, type Simulator, simulate } from "../../../sim/simulator.ts";
import { confirmsAfter, expectInOrder } from "../simulated.ts";
import {
  before,
  codeOf,
  expectCluster,
  expectDisarmed,
  expectRefusal,
  fail,
  prepareHosts,
  runUp,
  skipForecast,
  upWork,
} from "./simulated.ts";

/* pve3 has the running guest 103 and an administrator's SSH key, and joins the cluster of pve1 and pve2. */

const LAYOUT = { nodes: 2, standalone: 1 };
const GUEST = "/etc/pve/nodes/pve3/qemu-server/103.conf";
const ADMIN_KEY = "ssh-ed25519 AAAAadmin admin@laptop\n";
const PVECM_ADD = /systemd-run .*pvecm add/;

async function prepare(sim: Simulator): Promise<Joins> {
  const host = sim.nodes.at(-1);
  host?.write(KEYS, ADMIN_KEY);
  await sim.addGuest("103", { on: host?.name ?? "" });
  skipForecast(sim);
  return prepareHosts(sim);
}

const withHost = (body: (sim: Simulator, joins: Joins) => Promise<void>, layout: Layout = LAYOUT) =>
  simulate(layout, async (sim) => body(sim, await prepare(sim)));

function expectJoined(sim: Simulator): void {
  expectCluster(sim, "pve1", "pve2", "pve3");
  expect(sim.node("pve1").read(GUEST)).toContain("local-zfs:vm-103-disk-0");
  expect(sim.node("pve1").read(KEYS)).toContain(ADMIN_KEY);
  expect(sim.runningOn("103")).toEqual(["pve3"]);
}

/** The host has its own /etc/pve, and can be logged in to as before. */
function expectStandalone(sim: Simulator): void {
  const host = sim.node("pve3");
  expect([host.isStandalone, host.canWrite]).toEqual([true, true]);
  expect(host.list("/etc/corosync")).toEqual([]);
  expect(host.read(GUEST)).toContain("local-zfs:vm-103-disk-0");
  expect(host.read(KEYS)).toContain(ADMIN_KEY);
  expect(sim.runningOn("103")).toEqual(["pve3"]);
  expectDisarmed(host);
}

function expectClusterUnchanged(sim: Simulator): void {
  const node = sim.node("pve1");
  expect(node.db.nodeNames).toEqual(["pve1", "pve2"]);
  expect(node.read(GUEST)).toBeUndefined();
  expect(node.read(KEYS)).not.toContain("tailmox admit");
  expect(isActive(node, "tailmox-join-lock")).toBe(false);
}

describe("a join", () => {
  test("starts pvecm only with a backup, an armed rollback, the lock, and its guests in the cluster", () =>
    withHost(async (sim) => {
      const [node, host] = [sim.node("pve1"), sim.node("pve3")];
      let seen: unknown;
      before(sim, PVECM_ADD, () => {
        const backup = host.read(`${JSON.parse(host.read(ARMED_FILE) ?? "{}").copies}/config.db`);
        seen = {
          isBackedUp: backup !== undefined && Database.fromImage(backup).files.has(GUEST),
          timer: isActive(host, GUARD_TIMER),
          bootTimer: host.find("/etc/systemd/system").some((path) => path.endsWith(`.wants/${BOOT_TIMER}`)),
          lock: isActive(node, "tailmox-join-lock"),
          isImported: node.read(GUEST) !== undefined,
          frozen: [...host.remember(hostState).frozen],
          published: host.remember(hostState).published,
          resolvesTo: resolveIn(host.read("/etc/hosts") ?? "", "pve3"),
        };
      });
      expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "joined" });
      expect(seen).toEqual({
        ...{ isBackedUp: true, timer: true, bootTimer: true, lock: true, isImported: true },
        frozen: ["pve-firewall.service", "proxmox-firewall.service", "pvescheduler.service"],
        ...{ published: host.address, resolvesTo: [host.address] },
      });
      expectJoined(sim);
      expect(node.read(KEYS)).not.toContain("tailmox admit");
      expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "nothing to do" });
    }));

  test("records each change before it makes it, and disarms the rollback last", () =>
    withHost(async (sim) => {
      await runUp(sim, "pve3");
      expectInOrder(sim.log, [
        /beacon releases/,
        /^pve1: systemd-run .*tailmox-join-lock/,
        /^pve3: pve-database.sh .* copy/,
        /^pve3: write .*armed.json/,
        /^pve1: systemd-run .*--unit=tailmox-admit/,
        /^pve1: flock .*expiry-time/,
        /^pve3: write .*brought-along.json/,
        /^pve1: write .*103.conf/,
        PVECM_ADD,
        /^pve3: sync --file-system \/etc\/corosync/,
        /^pve2: write \/etc\/hosts/,
        /^pve1: systemctl stop tailmox-join-lock/,
        /^pve3: write \/etc\/pve\/tailmox-verify/,
        /^pve3: remove .*brought-along.json/,
        /^pve3: remove .*armed.json/,
      ]);
    }));

  test("imports what was changed in a guest after the first import", () =>
    withHost(async (sim) => {
      const host = sim.node("pve3");
      before(sim, PVECM_ADD, () => host.write(GUEST, `${host.read(GUEST)}cores: 4\n`));
      await runUp(sim, "pve3");
      expect(sim.node("pve1").read(GUEST)).toContain("cores: 4");
    }));

  test("with --renumber gives a stopped guest a VMID that neither side uses, and keeps the cluster's guest", () =>
    withHost(async (sim) => {
      for (const id of ["100", "101", "102"]) await sim.addGuest(id, { on: "pve1", running: false });
      await sim.addGuest("100", { on: "pve3", running: false });
      await runUp(sim, "pve3", { renumber: true });
      expectJoined(sim);
      const host = sim.node("pve3");
      expect(["100", "104"].map((id) => host.db.guests.get(id)?.node)).toEqual(["pve1", "pve3"]);
      expect(host.read(GUEST.replace("103", "104"))).toContain("vm-104-disk-0");
      expect([...host.volumes.keys()].join()).not.toContain("vm-100-");
    }));

  test("keeps its rollback armed if the cluster fails the verification", () =>
    withHost(async (sim) => {
      before(sim, /systemctl stop tailmox-join-lock/, () => {
        sim.node("pve2").crash();
        sim.formRings();
      });
      expect(await codeOf(runUp(sim, "pve3"))).toBe("E_VERIFY_FAILED");
      expect(isActive(sim.node("pve3"), GUARD_TIMER)).toBe(true);
    }));

  test("is not rolled back once it has succeeded, even if tailmox is killed and the quorum is lost", () =>
    withHost(async (sim) => {
      before(sim, /systemctl thaw/, () => {
        for (const node of sim.nodes) node.sync();
        for (const node of sim.nodes) node.crash();
      });
      await codeOf(runUp(sim, "pve3"));
      await sim.boot("pve3");
      await sim.wait(300_000);
      expect(sim.node("pve3").isStandalone).toBe(false);
    }));

  test("changes nothing in a dry run", () =>
    withHost(async (sim) => {
      sim.log.length = 0;
      expect(await runUp(sim, "pve3", { dryRun: true })).toMatchObject({ outcome: "dry run" });
      expect(sim.logged(/^pve3:/)).toEqual([]);
    }));
});

type Obstacle = (sim: Simulator, joins: Joins) => unknown;

const nodeIsOff: Obstacle = (sim) => sim.crash("pve2");
const vmidIsTaken: Obstacle = (sim) => sim.addGuest("103", { on: "pve1", running: false });
const guestIsLocked: Obstacle = (sim) =>
  sim.node("pve3").write(GUEST, `${sim.node("pve3").read(GUEST)}lock: backup\n`);
const taskRuns: Obstacle = (_, joins) =>
  joins.tasks.push({ upid: "UPID:pve3:1:1:1:vzdump:103:", type: "vzdump", id: "103" });
const writes =
  (name: string, path: string, text: string): Obstacle =>
  (sim) =>
    sim.node(name).write(path, text);

describe("a join is refused before any change", () => {
  const FIREWALL = ["/etc/pve/firewall/cluster.fw", "[OPTIONS]\nenable: 1\n"] as const;
  test.each<[string, Obstacle, string]>([
    ["a node is offline", nodeIsOff, "E_CLUSTER_NOT_WHOLE"],
    ["the cluster uses a guest's VMID", vmidIsTaken, "E_GUESTS"],
    [
      "the cluster uses the VMID of a stopped guest",
      (sim) => Promise.all(["pve1", "pve3"].map((on) => sim.addGuest("100", { on, running: false }))),
      "E_GUESTS",
    ],
    [
      "Tailscale would cut the host off from its provider",
      (sim) => {
        const stdout = JSON.stringify([{ gateway: "100.70.0.1" }]);
        sim.interceptors.push((line) =>
          line === "pve3: ip -json route show default" ? { stdout } : undefined,
        );
      },
      "E_RISK",
    ],
    ["a guest is locked", guestIsLocked, "E_GUESTS"],
    ["a backup is running", taskRuns, "E_GUESTS"],
    [
      "the host uses HA",
      writes("pve3", "/etc/pve/ha/resources.cfg", "vm: 103\n\tstate ignored\n"),
      "E_GUESTS",
    ],
    ["the host has Ceph", writes("pve3", "/etc/pve/ceph.conf", "[global]\n"), "E_CEPH"],
    ["the host has an old cluster's key", writes("pve3", "/etc/corosync/authkey", "old"), "E_ONCE_CLUSTERED"],
    ["the host would lose its firewall", writes("pve3", ...FIREWALL), "E_RISK"],
    ["the host cannot log in", writes("pve1", KEYS, ""), "E_NO_SHELL"],
    [
      "two nodes do not reach each other",
      (sim) => sim.interceptors.unshift((line) => (line.includes(": xargs") ? {} : undefined)),
      "E_DEAD_PAIR",
    ],
    ["the disk is nearly full", (_, joins) => Object.assign(joins, { freeBytes: 1e8 }), "E_DISK_FULL"],
    [
      "a storage would move into the tunnel",
      async (sim, joins) => {
        writes("pve3", "/etc/hosts", "192.168.1.13 pve3\n192.168.1.11 pve1\n")(sim, joins);
        writes("pve3", "/etc/pve/storage.cfg", "nfs: nas\n\tserver pve1\n\texport /data\n")(sim, joins);
      },
      "E_RISK",
    ],
    [
      "the cluster's firewall would lock out an administrator",
      (sim) => {
        for (const name of ["pve1", "pve3"]) sim.node(name).write(...FIREWALL);
        sim.interceptors.push((line) =>
          line === "pve3: who" ? { stdout: "root pts/0 (192.168.1.50)\n" } : undefined,
        );
      },
      "E_FIREWALL_LOCKOUT",
    ],
  ])("if %s", (_, obstacle, code) =>
    withHost(async (sim, joins) => {
      await obstacle(sim, joins);
      await expectRefusal(sim, code, () => runUp(sim, "pve3", { waitMs: 10_000 }));
    }),
  );

  test("if the forecast is red", () =>
    simulate(LAYOUT, async (sim) => {
      prepareHosts(sim);
      const replies = Array.from(
        { length: 21 },
        (_, index) => `64 bytes from peer: icmp_seq=${index + 1} ttl=64 time=1400 ms\n`,
      );
      sim.interceptors.push((line) =>
        line.startsWith("pve3: ping") ? { stdout: replies.join("") } : undefined,
      );
      await expectRefusal(sim, "E_RISK", () => runUp(sim, "pve3"));
    }));

  test("with --yes, if only a single node vouches for its own cluster", () =>
    withHost((sim) => expectRefusal(sim, "E_PEER_UNCONFIRMED", () => runUp(sim, "pve2")), {
      nodes: 1,
      standalone: 1,
    }));

  test("with --renumber, if the guest is running", () =>
    withHost(async (sim, joins) => {
      await vmidIsTaken(sim, joins);
      await expectRefusal(sim, "E_GUESTS", () => runUp(sim, "pve3", { renumber: true }));
    }));

  test("without --yes and without a terminal", () =>
    withHost((sim) => expectRefusal(sim, "E_NOT_AGREED", () => runUp(sim, "pve3", { yes: false }))));
});

describe("pvecm does not run", () => {
  test.each<[string, Obstacle, string]>([
    ["a node goes offline", nodeIsOff, "E_CLUSTER_NOT_WHOLE"],
    ["the cluster takes a guest's VMID", vmidIsTaken, "E_GUESTS"],
    ["a guest is locked", guestIsLocked, "E_GUESTS"],
    ["a backup starts", taskRuns, "E_GUESTS"],
  ])("if %s while the plan is shown", (_, obstacle, code) =>
    withHost(async (sim, joins) => {
      expect(
        await codeOf(
          runUp(
            sim,
            "pve3",
            {},
            confirmsAfter(() => obstacle(sim, joins)),
          ),
        ),
      ).toBe(code);
      expect(sim.logged(PVECM_ADD)).toEqual([]);
      expectClusterUnchanged(sim);
    }),
  );

  test.each([
    ["the backup", /pve-database.sh .* copy/, "E_GUARD"],
    ["the rollback's program", /^pve3: \S+ .*--version/, "E_GUARD"],
    ["the rollback's timer", /restart tailmox-guard.timer/, "E_GUARD"],
    ["the timer that revokes the key", /--unit=tailmox-admit/, "E_ADMIT_KEY"],
    ["the import", /^pve1: change-pve.pl/, "E_JOIN_FAILED"],
  ])("if %s fails", (_, command, code) =>
    withHost(async (sim) => {
      fail(sim, command);
      expect(await codeOf(runUp(sim, "pve3"))).toBe(code);
      expect(sim.logged(PVECM_ADD)).toEqual([]);
      await sim.wait(200_000);
      expectStandalone(sim);
      expectClusterUnchanged(sim);
    }),
  );
});

describe("a failed join", () => {
  test("is an error although pvecm exits with 0, and its guests leave the cluster", () =>
    withHost(async (sim) => {
      before(sim, PVECM_ADD, () => sim.node("pve3").write("/root/.ssh/known_hosts", ""));
      expect(await codeOf(runUp(sim, "pve3"))).toBe("E_JOIN_FAILED");
      expectStandalone(sim);
      expectClusterUnchanged(sim);
      expect(sim.node("pve3").read("/etc/ssh/sshd_config")).toContain("prohibit-password");
    }));

  test("stops corosync, leaves the node list, and only then restores the host", () =>
    withHost(async (sim, joins) => {
      joins.isCorosyncBlocked = true;
      expect(await codeOf(runUp(sim, "pve3"))).toBe("E_JOIN_TIMEOUT");
      expectInOrder(sim.log, [
        /deletes the database/,
        /^pve3: systemctl stop pve-cluster corosync/,
        /pvecm delnode pve3/,
        /^pve3: mv .*config.db$/,
        /remove .*103.conf/,
        /stop tailmox-join-lock/,
      ]);
      expectStandalone(sim);
      expectClusterUnchanged(sim);
      joins.isCorosyncBlocked = false;
      await runUp(sim, "pve3");
      expectJoined(sim);
    }));

  test("gives a single node its quorum back", () =>
    withHost(
      async (sim, joins) => {
        joins.isCorosyncBlocked = true;
        expect(await codeOf(runUp(sim, "pve2", { join: "pve1" }))).toBe("E_JOIN_TIMEOUT");
        expect(sim.node("pve1").canWrite).toBe(true);
        expect(sim.node("pve1").read(MASTER_CONF)).not.toContain("pve2");
      },
      { nodes: 1, standalone: 1 },
    ));

  test("blocks another run until the rollback after the boot has restored the host and started its guests", () =>
    withHost(async (sim, joins) => {
      joins.isCorosyncBlocked = true;
      before(sim, PVECM_ADD, () => sim.clock.after(10_000, () => sim.node("pve3").crash()));
      await codeOf(runUp(sim, "pve3"));
      await sim.boot("pve3");
      await expectRefusal(sim, "E_GUARD_ARMED", () => runUp(sim, "pve3"));
      await sim.wait(150_000);
      expectStandalone(sim);
      expect(sim.logged(/^pve3: pvesh create .*startall/)).toHaveLength(1);
    }));
});

describe("after a kill at any change, the host needs nobody to become usable, and the next run joins it", () => {
  test.each([
    ["while pvecm succeeds", { isBlocked: false, losesPower: false }],
    ["while pvecm hangs", { isBlocked: true, losesPower: false }],
    ["with a power failure", { isBlocked: false, losesPower: true }],
  ])("%s", async (_, { isBlocked, losesPower }) => {
    const kills = await killAtEachChange(LAYOUT, async (sim, interrupted) => {
      const joins = await prepare(sim);
      const host = sim.node("pve3");
      joins.isCorosyncBlocked = isBlocked;
      const work = upWork(sim, { joinTimeoutMs: isBlocked ? 10_000 : 30_000 });
      await interrupted("pve3", (cluster, ui) => codeOf(work(cluster, ui)));
      if (losesPower) await sim.crash("pve3").then(() => sim.boot("pve3"));
      await sim.wait(150_000);
      expect(host.canWrite).toBe(true);
      expect(host.read(GUEST)).toBeDefined();
      expect(host.read(KEYS)).toContain(ADMIN_KEY);
      expect(sim.runningOn("103")).toEqual(["pve3"]);
      joins.isCorosyncBlocked = false;
      await runUp(sim, "pve3");
      expectJoined(sim);
    });
    expect(kills).toBeGreaterThan(100);
  });
});

test("a join ignores an offline device that is not a node", () =>
  withHost(
    async (sim) => {
      await sim.crash("pve3");
      const { peers } = await runUp(sim, "pve4");
      expect(peers.map(({ name }) => name)).toEqual(["pve1", "pve2"]);
      expectCluster(sim, "pve1", "pve2", "pve4");
    },
    { nodes: 2, standalone: 2 },
  ));

test("a join into a cluster whose firewall is enabled keeps only the new node open to its LAN", () =>
  withHost(async (sim) => {
    const host = sim.node("pve3");
    const addresses = [{ ifname: "vmbr0", addr_info: [{ local: host.lanAddress, prefixlen: 24 }] }];
    sim.interceptors.unshift((line) =>
      line === "pve3: ip -json address show" ? { stdout: JSON.stringify(addresses) } : undefined,
    );
    const cluster = "[OPTIONS]\nenable: 1\n";
    for (const name of ["pve1", "pve3"]) sim.node(name).write("/etc/pve/firewall/cluster.fw", cluster);
    await runUp(sim, "pve3");
    expectInOrder(sim.log, [/^pve3: .*host\.fw/, /^pve3: write \/etc\/hosts/]);
    const read = (path: string) => sim.node("pve1").read(`/etc/pve/${path}`);
    expect(read("nodes/pve3/host.fw")).toContain(
      `IN ACCEPT -source ${host.lanAddress.replace(/\d+$/, "0/24")} `,
    );
    expect([read("nodes/pve1/host.fw"), read("firewall/cluster.fw")]).toEqual([undefined, cluster]);
    expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "nothing to do" });
  }));

test("whichever command fails, a joining host keeps its guest and its logins, and the join finishes", () =>
  failEachCommand(
    LAYOUT,
    async (sim, disturbed) => {
      await prepare(sim);
      // After a failed login, tailmox tries the host keys in /etc/pve, which a standalone host does not have.
      fail(sim, /: ssh -F/);
      if (!(await disturbed(() => runUp(sim, "pve3", { joinTimeoutMs: 30_000, waitMs: 30_000 })))) {
        await sim.wait(150_000);
        expect(sim.nodes.map(({ canWrite }) => canWrite)).toEqual([true, true, true]);
        expect(sim.node("pve3").read(KEYS)).toContain(ADMIN_KEY);
        await runUp(sim, "pve3");
      }
      if (sim.warned.includes("node names")) for (const name of ["pve1", "pve2"]) await runUp(sim, name);
      expectJoined(sim);
    },
    {
      always: /^fails at run 1 .*systemctl show tailmox-join-\d/,
      // What is left of a disarmed rollback does nothing.
      except: /disable .*guard-boot|rm -rf -- \S+\/guard /,
    },
  ));
