import { afterAll, beforeAll, expect, test } from "bun:test";
import { changeAddress, saturateUplink } from "../../lab/fabric/home-events.ts";
import type { LinkChange } from "../../lab/fabric/relay/settings.ts";
import { cutPair, cutRole, heal, setLink } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { sendLargeMessages } from "./large-messages.ts";

const DSL = { rateMbit: 6, queueBytes: 30_000 };

/** pve1 has created a cluster at home, and pve2 joins it from behind another router. */
describeLab("the join on home links", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await startFixture("home-links", {
      sites: ["home", "parents"].map((name) => ({ name, nat: true })),
      hosts: [
        { name: "pve1", site: "home", release: "pve9", tailscale: true },
        { name: "pve2", site: "parents", release: "pve9", tailscale: true },
      ],
    });
    expect((await setup("pve1", "--create")).exitCode).toBe(0);
    // The state that a join sends is then several messages of 64 KiB, as it is with the real pmxcfs.
    await lab.sh("pve1", "head -c 200000 /dev/urandom > /etc/pve/lived-in");
    await lab.keep("created");
  });
  afterAll(() => lab.close());

  test("a saturated uplink of 2 Mbit/s works", async () => {
    const stop = await startSaturated(64_000);
    await expectJoin().finally(stop);
  });

  test("a saturated uplink with two seconds of buffering is refused beforehand, and works when it is free", async () => {
    const stop = await startSaturated(500_000);
    const { exitCode, text } = await setup("pve2", "--join", "pve1", "--wait", "20s").finally(stop);
    expect([exitCode, text]).toEqual([4, expect.stringContaining("saturated")]);
    await expectBothAlone();
    await expectJoin();
  });

  test("a relay without a direct path works", async () => {
    await start(DSL, () => cutPair(lab.plan, "pve1", "pve2"));
    await expectJoin();
    expect(await lab.sh("pve2", "tailscale ping -c 3 pve1 || true")).toContain("via DERP");
  });

  test("an MTU that is too small for the tunnel is refused beforehand", async () => {
    await start({ ...DSL, mtu: 1300 });
    const { exitCode, text } = await setup("pve2", "--join", "pve1", "--wait", "20s");
    expect(text).toContain("E_MTU");
    expect(exitCode).not.toBe(0);
    await expectBothAlone();
  });

  test("a new public address during the join works", async () => {
    await start(DSL);
    await Promise.all([expectJoin(), untilAdded().then(() => changeAddress(lab.plan, "pve2"))]);
  });

  test("a connection that ends during the join leaves both hosts with quorum", async () => {
    await start(DSL);
    const [{ exitCode }] = await Promise.all([
      lab.up("pve2", "--join", "pve1", "--join-timeout", "60s", ...server()),
      untilAdded().then(() => cutRole(lab.plan, "pve2")),
    ]);
    expect(exitCode).toBe(5);
    await expectBothAlone();
    await heal(lab.plan);
    await lab.sh("pve2", "until tailscale ping -c 1 --until-direct=false pve1; do sleep 1; done");
    await expectJoin();
  });

  test("a queue of 30 kB at 6 Mbit/s works with up alone, also after a power cut of both", async () => {
    await start(DSL);
    expect((await lab.up("pve2", "--join", "pve1", ...server())).exitCode).toBe(0);
    await expectLargeWrites();
    await lab.sh("pve2", "sync");
    await crashHost(lab.plan, lab.host("pve2"));
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    await Promise.all(lab.plan.hosts.map((host) => bootHost(lab.plan, host)));
    await expectLargeWrites();
  });

  test("a cluster that was created without small messages gets them before the join", async () => {
    await start(DSL);
    await sendLargeMessages(lab, ["pve1"]);
    await expectJoin();
  });

  test.each<[string, LinkChange]>([
    ["a policer without a queue", { rateMbit: 6, bucketBytes: 10_000 }],
    ["two seconds of buffering", { rateMbit: 6, queueBytes: 1_500_000 }],
    ["PPPoE", { ...DSL, mtu: 1492 }],
    ["DS-Lite", { ...DSL, mtu: 1420 }],
    ["a satellite", { rateMbit: 10, rttMs: 50, jitterMs: 10, gap: { everyMs: 15_000, lastsMs: 1_500 } }],
  ])("%s works", async (_, link) => {
    await start(link);
    await expectJoin();
  });

  const server = () => ["--login-server", loginServer(lab.plan)];

  /** These hosts have no bridges and no mail server. */
  function setup(host: string, ...more: string[]) {
    const skipped = ["--skip", "guest-network", "alerts"];
    const passwords = ["--password-file", "/root/passwords"];
    return lab.tailmox(host, "setup", "--yes", ...server(), ...passwords, ...more, ...skipped);
  }

  /** The link also lies between the hosts and the DERP relay. */
  async function start(link: LinkChange, before?: () => Promise<void>): Promise<void> {
    await heal(lab.plan);
    await before?.();
    await lab.back("created");
    await waitForVotes(lab.plan, [lab.host("pve1")], { quorate: true, votes: 1 });
    await setLink(lab.plan, "pve1", "pve2", link);
    for (const host of ["pve1", "pve2"]) await setLink(lab.plan, host, "control", link);
  }

  async function startSaturated(queueBytes: number): Promise<() => Promise<void>> {
    await start({ rateMbit: 2, queueBytes });
    const stop = await saturateUplink(lab.plan, "pve1", "pve2");
    await Bun.sleep(15_000);
    return stop;
  }

  async function expectJoin(): Promise<void> {
    expect((await setup("pve2", "--join", "pve1")).exitCode).toBe(0);
    await expectLargeWrites();
    // Nothing may depend on the traffic shaping that setup has added.
    const unshape = "! tc qdisc show dev tailscale0 | grep htb || tc qdisc del dev tailscale0 root";
    const shaped = await Promise.all(["pve1", "pve2"].map((host) => lab.sh(host, unshape)));
    if (shaped.join("") !== "") await expectLargeWrites();
  }

  /** Each node writes 1 MB, which the other must then have, and the ring must hold meanwhile. */
  async function expectLargeWrites(): Promise<void> {
    await waitForVotes(lab.plan, lab.plan.hosts, { quorate: true, votes: 2 });
    await lab.sh("pve1", "until touch /etc/pve/lived-in; do sleep 1; done");
    const ring = () => lab.sh("pve1", "corosync-quorumtool -s | grep 'Ring ID'");
    const before = await ring();
    for (const [from, to] of [
      ["pve1", "pve2"],
      ["pve2", "pve1"],
    ] as const) {
      const begun = performance.now();
      const write = "head -c 1000000 /dev/urandom > /run/large; cp /run/large /etc/pve/large";
      const sum = (await lab.sh(from, `${write} && md5sum < /run/large`, 600_000)).slice(0, 32);
      await lab.sh(to, `until md5sum < /etc/pve/large | grep -q ${sum}; do sleep 0.5; done`);
      console.log(`1 MB from ${from} took ${((performance.now() - begun) / 1000).toFixed(1)} s`);
    }
    expect(await ring()).toBe(before);
  }

  function untilAdded(): Promise<string> {
    return lab.sh("pve2", "until grep -qs 'stopping pve-cluster' /run/tailmox/*.out; do sleep 0.1; done");
  }

  async function expectBothAlone(): Promise<void> {
    const isAlone = "! grep -qs pve2 /etc/pve/corosync.conf && mkdir /etc/pve/probe && rmdir /etc/pve/probe";
    for (const host of ["pve1", "pve2"])
      expect(await poll(180_000, 2_000, async () => (await lab.holds(host, isAlone)) || undefined)).toBe(
        true,
      );
  }
});
