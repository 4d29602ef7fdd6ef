import { beforeEach, describe, expect, spyOn, test } from "bun:test";
import * as movePlan from "../../../src/guests/migrate/plan.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { UPGRADE_RECORD } from "../../../src/pve/state/upgrade.ts";
import { OFF, votes } from "../health/cluster-of.ts";
import {
  FakeCluster,
  NEW_KERNEL,
  NEXT_PIN,
  OLD_KERNEL,
  PIN,
  pressCtrlC,
  useFakeClock,
} from "./fake-cluster.ts";

useFakeClock();

let cluster: FakeCluster;
const REBOOT = /systemctl reboot$/;
const ANY_CHANGE = /./;

beforeEach(() => {
  cluster = new FakeCluster();
  cluster.offerKernel(cluster.pve2);
  cluster.addGuest("200", "pve2", { config: "startup: order=1,down=30\n", replica: "pve3" });
  cluster.addGuest("201", "pve2", { config: "startup: order=2\n" });
});

const expectUntouched = () => {
  expect(cluster.pve2.boots).toBe(1);
  expect(cluster.running).toEqual([...cluster.guests].map(([id, { node }]) => `${id} ${node}`));
  expect([cluster.pve2.isLrmRunning, cluster.pve2.bootDefault]).toEqual([true, undefined]);
};

describe("guests", () => {
  test("are shut down in reverse boot order and replicated before the reboot, and started afterwards", async () => {
    expect((await cluster.upgrade()).outcome).toBe("upgraded");
    expect(cluster.commands(/qm |pvesr|reboot$/)).toEqual([
      "pve2 pvesr run --id 200-0",
      "pve2 qm shutdown 201 --timeout 180 --forceStop 1",
      "pve2 qm shutdown 200 --timeout 30 --forceStop 1",
      "pve2 pvesr run --id 200-0",
      "pve2 systemctl reboot",
      "pve2 qm start 200",
      "pve2 qm start 201",
      "pve2 pvesr run --id 200-0",
    ]);
    expect(cluster.record).toBeUndefined();
  });

  test("a dry run changes nothing", async () => {
    expect((await cluster.upgrade({ dryRun: true })).hosts).toMatchObject([
      { name: "pve2", outcome: "planned" },
    ]);
    expect(cluster.commands(ANY_CHANGE)).toEqual([]);
  });

  test("one that does not start keeps no other one off, and does not block the next run", async () => {
    cluster.offerKernel(cluster.pve3);
    cluster.on(/qm start 200/, { exitCode: 255, stderr: "no such USB device" });
    const { exitCode, likely, fix } = await cluster.failure();
    expect([exitCode, likely, fix]).toEqual([
      5,
      expect.stringMatching(/USB/),
      expect.stringMatching(/qm start 200/),
    ]);
    expect([cluster.running, cluster.pve3.boots]).toEqual([["201 pve2"], 1]);
    expect((await cluster.upgrade()).hosts).toMatchObject([{ name: "pve3", outcome: "rebooted" }]);
  });

  test("are not forgotten if the node crashes while they are being started", async () => {
    cluster.on(/qm start 201/, () => {
      if (cluster.pve2.boots > 2) return undefined;
      cluster.boot("pve2");
      return { exitCode: 255 };
    });
    expect((await cluster.failure()).message).toContain("rebooted a second time");
    await cluster.upgrade().catch(() => undefined);
    expect(cluster.running).toEqual(["200 pve2", "201 pve2"]);
  });

  test("one that does not shut down cancels the reboot, and the others run again", async () => {
    cluster.on(/qm shutdown 200/, { exitCode: 255, stderr: "can't lock file" });
    expect((await cluster.failure()).exitCode).toBe(5);
    expectUntouched();
  });

  test("one that somebody starts after the last replication cancels the reboot", async () => {
    cluster.on(/qm shutdown 200/, () => void cluster.addGuest("202", "pve2"));
    expect((await cluster.failure()).message).toContain("guest 202 started there in the meantime");
    expectUntouched();
  });

  test("those that a killed run has stopped are remembered by the next one", async () => {
    Object.assign(cluster.guests.get("201") ?? {}, { running: false });
    const reboot = { bootId: "boot-1", running: ["200", "201"] };
    cluster.shared.set(
      UPGRADE_RECORD,
      JSON.stringify({ node: "pve2", moving: [], mayCostQuorum: false, reboot }),
    );
    cluster.pve2.pending = "";
    await cluster.upgrade();
    expect([cluster.running, cluster.pve2.boots]).toEqual([["200 pve2", "201 pve2"], 2]);
  });

  test("are not started into a reboot whose order may have arrived", async () => {
    cluster.on(REBOOT, { exitCode: 255 });
    expect((await cluster.failure()).message).toContain("pve2 is not back");
    expect(cluster.running).toEqual([]);
  });
});

describe("a second run", () => {
  test("waits for a reboot that is already ordered, and leaves off a guest that was stopped since", async () => {
    cluster.on(REBOOT, "");
    await cluster.failure();
    cluster.on(/is-active tailmox-reboot.timer/, () => {
      if (cluster.pve2.boots > 1) return undefined;
      cluster.boot("pve2");
      cluster.pve2.startedInThisBoot.add("201");
      return "active\n";
    });
    await cluster.upgrade();
    expect([cluster.commands(REBOOT).length, cluster.running]).toEqual([1, ["200 pve2"]]);
  });

  test("waits for an apt that is still running before it asks about packages", async () => {
    cluster.shared.set(UPGRADE_RECORD, '{"node": "pve2", "moving": [], "mayCostQuorum": false}');
    const isRunning = () => performance.now() < 60_000;
    cluster.on(/show tailmox-upgrade/, () => `ActiveState=${isRunning() ? "activating" : "active"}\n`);
    cluster.on(/--simulate/, () =>
      isRunning() ? { exitCode: 100, stderr: "E: Unmet dependencies" } : undefined,
    );
    expect((await cluster.upgrade()).outcome).toBe("upgraded");
  });
});

describe("HA with the shutdown policy failover", () => {
  test("does not restart a guest elsewhere, and its replica is complete at the reboot", async () => {
    cluster.addGuest("202", "pve2", { ha: "started", replica: "pve3" });
    let atReboot: unknown;
    cluster.on(REBOOT, () => {
      atReboot = { ...cluster.guests.get("202") };
      return undefined;
    });
    await cluster.upgrade();
    expect(atReboot).toMatchObject({ running: false, isDirty: false });
    expect(cluster.guests.get("202")).toMatchObject({ node: "pve2", running: true, ha: "started" });
  });

  test("starts the guests of the last node without a second run, and leaves a stopped one stopped", async () => {
    cluster.offerKernel(cluster.pve1);
    cluster.addGuest("100", "pve1", { ha: "started" });
    cluster.addGuest("101", "pve1", { ha: "stopped" });
    Object.assign(cluster.guests.get("101") ?? {}, { running: false });
    expect((await cluster.upgrade()).outcome).toBe("rebooting");
    expect(cluster.guests.get("100")).toMatchObject({ node: "pve1", running: true });
    expect(cluster.guests.get("101")).toMatchObject({ node: "pve1", running: false, ha: "stopped" });
  });

  test("gets its guests back if it does not freeze them", async () => {
    cluster.addGuest("202", "pve2", { ha: "started" });
    cluster.on(/ha-manager status/, "quorum OK\nservice vm:202 (pve2, migrate)\n");
    expect((await cluster.failure()).likely).toContain("vm:202 (migrate)");
    expectUntouched();
  });

  test("is refused while it is disarmed", async () => {
    cluster.addGuest("202", "pve2", { ha: "started" });
    cluster.on(/ha-manager status/, "quorum OK\nfencing disarmed\nservice vm:202 (pve2, freeze)\n");
    expect(await cluster.failure()).toMatchObject({
      exitCode: 4,
      message: expect.stringMatching(/disarmed/),
    });
  });
});

describe("replication", () => {
  test("waits for the scheduler's lock for longer than it retries other failures", async () => {
    const stderr = "can't lock file '/var/lock/pvesr.lck' - got timeout";
    cluster.on(/pvesr run/, () => (performance.now() < 600_000 ? { exitCode: 4, stderr } : undefined));
    expect((await cluster.upgrade()).outcome).toBe("upgraded");
  });

  test("to the rebooted node is retried while its replicas are held", async () => {
    cluster.addGuest("100", "pve1", { replica: "pve2" });
    let attempts = 0;
    cluster.on(/pvesr run --id 100-0/, () =>
      ++attempts < 8 ? { exitCode: 255, stderr: "exit code 1" } : undefined,
    );
    expect((await cluster.upgrade()).outcome).toBe("upgraded");
    expect(attempts).toBe(8);
  });

  test("that fails once the guests are off cancels the reboot", async () => {
    cluster.on(/pvesr run/, () =>
      cluster.running.length === 0 ? { exitCode: 255, stderr: "no space" } : undefined,
    );
    expect((await cluster.failure()).likely).toContain("no space");
    expectUntouched();
  });

  test("to a node that is off on purpose does not block the upgrade", async () => {
    const failedCopies = [{ guest: "200", target: "pve3", times: 9, error: "", lastMs: 1 }];
    const present = { quorum: votes([1, 2]), group: [1, 2], spareHosts: ["100.64.0.3"] };
    cluster.facts = { pve1: present, pve2: { ...present, failedCopies }, pve3: OFF };
    cluster.pve3.isUp = false;
    expect(await cluster.upgrade({ acceptRisks: ["no-quorum"] })).toMatchObject({
      outcome: "upgraded",
      away: ["pve3"],
    });
    expect(cluster.commands(/pvesr/)).toEqual([]);
  });
});

describe("a new kernel", () => {
  test("becomes the default after a good boot, and no pin stays", async () => {
    await cluster.upgrade();
    expect([cluster.pve2.kernel, cluster.pve2.bootDefault]).toEqual([NEW_KERNEL, undefined]);
    expect([...cluster.pve2.files.keys()].filter((path) => !path.startsWith("/boot"))).toEqual([]);
  });

  test("without network is left by a power cycle; the old one stays pinned, and no other node is begun", async () => {
    cluster.offerKernel(cluster.pve3);
    cluster.pve2.badKernel = NEW_KERNEL;
    expect((await cluster.failure()).fix).toContain("power-cycled");
    cluster.boot("pve2");
    expect((await cluster.failure()).likely).toContain(
      `runs kernel ${OLD_KERNEL}, not the new ${NEW_KERNEL}`,
    );
    expect([cluster.pve2.bootDefault, cluster.pve3.boots]).toEqual([OLD_KERNEL, 1]);
    expect(cluster.running).toEqual(["200 pve2", "201 pve2"]);
    expect((await cluster.upgrade()).notUpToDate).toMatchObject([{ name: "pve2" }]);
    expect(cluster.pve2.boots).toBe(3);
  });

  test("causes no reboot if the owner has pinned the running one", async () => {
    cluster.pve2.files.set(PIN, OLD_KERNEL);
    cluster.on(/^pve2 .*booted=/, () => (cluster.pve2.pending ? "" : `vmlinuz-${NEW_KERNEL}\n`));
    expect((await cluster.upgrade()).notUpToDate[0]?.reasons.join()).toContain(`${OLD_KERNEL} is pinned`);
    expectUntouched();
  });

  test.each([
    [PIN, OLD_KERNEL],
    [NEXT_PIN, OLD_KERNEL],
    ["/etc/default/grub", 'GRUB_DEFAULT="1>2"\n'],
  ])("does not override the owner's choice in %s", async (path, text) => {
    cluster.pve2.files.set(path, text);
    cluster.pve2.rebootRequired = true;
    await cluster.upgrade();
    expect([cluster.pve2.boots, cluster.commands(/boot-tool/)]).toEqual([2, []]);
  });

  test("whose pins cannot be set is not booted", async () => {
    cluster.on(/--next-boot/, { exitCode: 1, stderr: "No space left on device" });
    expect((await cluster.failure()).likely).toContain("No space");
    expectUntouched();
    expect(cluster.pve2.files.has(PIN)).toBe(false);
  });

  test("has its pins removed even if the cluster's record was lost", async () => {
    cluster.offerKernel(cluster.pve1);
    await cluster.upgrade();
    cluster.shared.delete(UPGRADE_RECORD);
    await cluster.upgrade();
    expect(cluster.pve1).toMatchObject({ kernel: NEW_KERNEL, bootDefault: undefined, boots: 2 });
  });

  test("without a fallback is named in the plan", async () => {
    cluster.on(/^pve2 stat/, { exitCode: 1 });
    await cluster.upgrade({ dryRun: true });
    expect(cluster.shown.join()).toContain(`!! pve2 cannot fall back to ${OLD_KERNEL}`);
  });
});

describe("Ctrl-C", () => {
  test("during apt ends the run before the reboot", async () => {
    cluster.on(/systemd-run .*dist-upgrade/, () => void pressCtrlC());
    expect((await cluster.failure()).code).toBe("E_INTERRUPTED");
    expect([cluster.pve2.pending, cluster.commands(/qm /)]).toEqual(["", []]);
    expectUntouched();
  });

  test("while the guests shut down starts them again", async () => {
    cluster.addGuest("202", "pve2", { ha: "started" });
    cluster.on(/stop pve-ha-lrm/, () => void pressCtrlC());
    expect((await cluster.failure()).code).toBe("E_INTERRUPTED");
    expectUntouched();
  });
});

describe("the record", () => {
  const OTHER = JSON.stringify({ node: "pve2", run: "other", moving: [], mayCostQuorum: false });

  test.each([
    "",
    '{"node": "pve2", "mov',
    '{"node": "pve2", "moving": [], "mayCostQuorum": false, "schemaVersion": 2}',
  ])("%p is an error until it is set aside", async (text) => {
    cluster.shared.set(UPGRADE_RECORD, text);
    expect(await cluster.failure()).toMatchObject({
      code: "E_STATE_FILE",
    });
    expect(cluster.commands(ANY_CHANGE)).toEqual([]);
    cluster.shared.delete(UPGRADE_RECORD);
    expect((await cluster.upgrade()).outcome).toBe("upgraded");
  });

  test.each([
    ["during apt", /systemd-run .*dist-upgrade/],
    ["while the guests shut down", /qm shutdown 200/],
  ])("of a run that takes over %s is left alone, and so is the node", async (_, moment) => {
    cluster.on(moment, () => void cluster.shared.set(UPGRADE_RECORD, OTHER));
    expect((await cluster.failure()).message).toContain("another run is upgrading pve2");
    expect([cluster.shared.get(UPGRADE_RECORD), cluster.commands(/qm start|reboot$/)]).toEqual([OTHER, []]);
  });

  test("is not written again by a run that lags behind one that has finished", async () => {
    cluster.on(/systemd-run .*dist-upgrade/, () => void cluster.shared.delete(UPGRADE_RECORD));
    expect((await cluster.failure()).message).toContain("another run has taken over");
    expect([cluster.record, cluster.pve2.boots]).toEqual([undefined, 1]);
  });
});

describe("a pending interfaces.new", () => {
  const addPending = () => void cluster.pve2.files.set("/etc/network/interfaces.new", "auto vmbr9\n");

  test("is refused before anything is changed", async () => {
    addPending();
    expect(await cluster.failure()).toMatchObject({
      exitCode: 4,
      message: expect.stringMatching(/network changes/),
    });
    expect(cluster.commands(ANY_CHANGE)).toEqual([]);
  });

  test("that appears later cancels the reboot, and the exit status admits the changes", async () => {
    cluster.on(/qm shutdown 200/, addPending);
    expect(await cluster.failure()).toMatchObject({
      exitCode: 5,
      message: expect.stringMatching(/network changes/),
    });
    expectUntouched();
  });

  test("does not matter without a reboot", async () => {
    addPending();
    cluster.pve2.pending = "Inst curl [1] (2 Debian [amd64])\n";
    expect((await cluster.upgrade()).hosts).toMatchObject([{ outcome: "updated" }]);
  });
});

describe("Ceph", () => {
  const BUSY = { exitCode: 16, stderr: "Error EBUSY: unsafe to stop osd(s) at this time" };

  beforeEach(() => {
    cluster.shared.set("/etc/pve/ceph.conf", "[global]\n");
    cluster.pve2.files.set("/var/lib/ceph/osd/ceph-2/fsid", "");
    cluster.on(/ceph node ls/, '{"mon": {"pve2": ["pve2"]}, "osd": {"pve1": [0], "pve2": [2, 3]}}');
  });

  test("is waited for until all OSDs of the node can be stopped together", async () => {
    cluster.on(/ceph osd ok-to-stop 2 3 /, () => (performance.now() < 400_000 ? BUSY : ""));
    let rebootMs = 0;
    cluster.on(REBOOT, () => {
      rebootMs = performance.now();
      return undefined;
    });
    await cluster.upgrade();
    expect(rebootMs).toBeGreaterThanOrEqual(400_000);
    expect(cluster.shown.join()).toContain("pve2 waits until Ceph allows it to stop");
  });

  test("is asked again when the guests are off", async () => {
    cluster.on(/ceph osd ok-to-stop/, () => (cluster.running.length === 0 ? BUSY : ""));
    expect((await cluster.failure()).likely).toContain("EBUSY");
    expectUntouched();
  });

  test.each([/ceph osd ok-to-stop/, /ceph mon ok-to-stop pve2/, /ceph node ls/])(
    "prevents the reboot while %p fails",
    async (command) => {
      cluster.on(command, BUSY);
      expect((await cluster.failure()).message).toBe("Ceph does not allow pve2 to be stopped");
      expect(cluster.commands(/dist-upgrade/)).toEqual([]);
      expectUntouched();
    },
  );
});

describe("a guest that the node needs", () => {
  const CARD = "net0: virtio=BC:24:11:00:02:50,bridge=vmbr0\n";
  const asGateway = () => cluster.on(/^pve2 ip -json route/, '[{"gateway": "192.168.7.1"}]');
  const roles = {
    gateway: asGateway,
    "DNS server": () => cluster.pve2.files.set("/etc/resolv.conf", "nameserver 192.168.7.1\n"),
    "control server": () => cluster.on(/^pve2 .*getent ahosts/s, "192.168.7.1 STREAM hs.example.org\n"),
  };

  beforeEach(() => {
    cluster.addGuest("250", "pve2", { config: `${CARD}onboot: 1\n` });
    cluster.on(/ip -json neigh/, '[{"dst": "192.168.7.1", "lladdr": "bc:24:11:00:02:50"}]');
  });

  test.each(Object.entries(roles))("as its %s is a risk that --yes does not cover", async (role, assign) => {
    assign();
    const { code, message } = await cluster.failure();
    expect([code, message]).toEqual(["E_RISK", expect.stringContaining(`${role} 192.168.7.1 is guest 250`)]);
    expect(cluster.commands(ANY_CHANGE)).toEqual([]);
  });

  test("as the gateway of another node is the same risk", async () => {
    const line = { known: undefined, shaping: undefined, shaper: undefined, router: "bc:24:11:00:02:50" };
    cluster.facts = { pve3: { line } };
    expect((await cluster.failure()).message).toContain("guest 250 is the gateway of pve3");
  });

  test("keeps running until the reboot if the risk is accepted", async () => {
    asGateway();
    await cluster.upgrade({ acceptRisks: ["router-guest"] });
    expect([cluster.pve2.boots, cluster.commands(/shutdown 250/)]).toEqual([2, []]);
  });

  test("is noticed when a package asks for a reboot that was not planned, and again on resuming", async () => {
    asGateway();
    cluster.pve2.pending = "Inst dbus [1] (2 Debian [amd64])\n";
    cluster.on(
      /systemd-run .*dist-upgrade/,
      () => void Object.assign(cluster.pve2, { rebootRequired: true }),
    );
    expect([(await cluster.failure()).code, (await cluster.failure()).code]).toEqual(["E_RISK", "E_RISK"]);
    expectUntouched();
  });

  test.each([{ config: CARD }, { config: `${CARD}onboot: 1\n`, ha: "started" }])(
    "is refused in any case if the node's own boot does not start it: %j",
    async (guest) => {
      asGateway();
      cluster.addGuest("250", "pve2", guest);
      expect((await cluster.failure({ acceptRisks: ["router-guest"] })).exitCode).toBe(4);
    },
  );

  test("is recognised by its name if its network card is passed through", async () => {
    cluster.addGuest("251", "pve2", { config: "name: opnsense\nhostpci0: 0000:02:00\nonboot: 1\n" });
    expect((await cluster.failure()).message).toContain("looks like a router");
  });

  test("moves as a router only to a node on its LAN, and only live", async () => {
    asGateway();
    const line = { known: undefined, shaping: undefined, shaper: undefined, router: "bc:24:11:00:02:50" };
    cluster.facts = { pve2: { line }, pve3: { line } };
    const tried: string[] = [];
    let way: movePlan.Migration["way"] = "restart";
    spyOn(movePlan, "findMigrations").mockImplementation(async (nodes, { target }) => {
      tried.push(target);
      const [guest, host] = await Promise.all([
        nodes.config().then((config) => readSetup(config, "250")),
        nodes.node(target),
      ]);
      return {
        migrations: [{ guest, source: host, target: host, way, summary: "", initialSyncs: [] }],
        left: [],
      };
    });
    expect((await cluster.failure({ move: ["250"] })).likely).toContain("cannot migrate live to pve3");
    way = "live";
    await cluster.upgrade({ move: ["250"], dryRun: true });
    expect([tried, cluster.shown.filter((text) => text.startsWith("!!"))]).toEqual([["pve3", "pve3"], []]);
  });

  test("is not moved to another site", async () => {
    asGateway();
    expect((await cluster.failure({ move: ["250"] })).message).toBe(
      "guest 250 cannot leave the site of pve2",
    );
  });
});

describe("the control server", () => {
  const CONNECT = /^pve2 perl .*IO::Socket::IP.* hs.example.org 443$/s;
  const OFFLINE = JSON.stringify({ Version: "1.90", BackendState: "Running", Self: { Online: false } });

  test.each([
    [/^pve2 tailscale status/, OFFLINE],
    [CONNECT, { exitCode: 111 }],
  ])("must be reachable, unless that risk is accepted (%#)", async (command, reply) => {
    cluster.on(command, reply);
    expect((await cluster.failure()).fix).toContain("--accept-risk no-control-server");
    expect(cluster.commands(ANY_CHANGE)).toEqual([]);
    expect((await cluster.upgrade({ acceptRisks: ["no-control-server"] })).outcome).toBe("upgraded");
  });

  test("is also needed for an update of Tailscale without a reboot", async () => {
    cluster.pve2.pending = "Inst tailscale [1.90] (1.92 Tailscale [amd64])\n";
    cluster.on(CONNECT, { exitCode: 111 });
    expect((await cluster.failure()).code).toBe("E_RISK");
  });

  test("that disappears with a guest that nobody recognised cancels the reboot", async () => {
    cluster.on(CONNECT, () => (cluster.running.includes("201 pve2") ? "" : { exitCode: 111 }));
    expect((await cluster.failure()).message).toContain("cannot reach Tailscale's control server");
    expectUntouched();
  });
});
