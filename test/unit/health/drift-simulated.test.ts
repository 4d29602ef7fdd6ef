/** Hosts change after their setup. Each story ends with the owner following the advice. */

import { describe, expect, test } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import type { Finding } from "../../../src/health/finding.ts";
import { AUTHKEY } from "../../../src/pve/corosync/files.ts";
import { knownHostsFile } from "../../../src/pve/ssh.ts";
import { AUTHORITY_PATH, CERTIFICATE, proxyCertificatePath } from "../../../src/pve/web-certificate.ts";
import { listReplicas } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { CONFIG_TIMER } from "../../../src/state/records/applied.ts";
import { PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { runAdvice } from "../../sim/advice.ts";
import { alertsOf, livedInPair, passDays } from "../../sim/churn.ts";
import { LOADED_CERTIFICATE, OTHER_FILE_SYSTEMS } from "../../sim/programs/host-condition.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { certificateOf } from "./certificate-of.ts";

const DAY_MS = 86_400_000;
const PAIR = { nodes: 2 };

async function doctor(sim: Simulator, kind: RegExp, on = "pve1"): Promise<Finding[]> {
  const { findings } = await sim.run(on, (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter(({ id }) => kind.test(id));
}

const fix = (sim: Simulator) =>
  sim.run("pve1", (cluster, ui) => repairCluster(cluster, { withinMs: 8_000, yes: true, dryRun: false }, ui));

describe("a certificate", () => {
  const valid = ({ clock }: Simulator, days: number, lifetimeDays = 90) =>
    certificateOf(clock.now() + (days - lifetimeDays) * DAY_MS, clock.now() + days * DAY_MS);
  const CUSTOM = proxyCertificatePath("pve1");
  const OWN = "/etc/pve/nodes/pve1/pve-ssl.pem";

  test.each([
    ["tailmox", "systemctl start tailmox-certificate.service"],
    ["ACME", "pvenode acme cert order"],
    ["the owner", "pvenode cert delete"],
  ])("from %s that has expired gets the advice for that source", (source, command) =>
    simulate(PAIR, async (sim) => {
      const [home, expired] = [sim.node("pve1"), valid(sim, -6)];
      home.write(OWN, valid(sim, 500, 730));
      home.write(CUSTOM, expired + valid(sim, 900, 1_000));
      if (source === "tailmox") home.write(CERTIFICATE.set, expired);
      if (source === "ACME") home.write("/etc/pve/nodes/pve1/config", "acmedomain0: pve1.example.org\n");
      const [finding, ...others] = await doctor(sim, /certificate/, "pve2");
      expect([finding?.what, others]).toEqual(["the web interface certificate of pve1 has expired", []]);
      expect(finding?.fix).toContain(command);
      expect(finding?.fix).not.toContain("updatecerts");
      home.write(CUSTOM, valid(sim, 89));
      expect(await doctor(sim, /certificate/)).toEqual([]);
    }),
  );

  test("that was renewed without a restart of pveproxy is still reported", () =>
    simulate(PAIR, async (sim) => {
      sim.node("pve1").write(CUSTOM, valid(sim, 60));
      sim.node("pve1").write(LOADED_CERTIFICATE, valid(sim, -1));
      const [finding] = await doctor(sim, /certificate/);
      await runAdvice(sim, finding?.fix ?? "");
      expect([finding?.level, await doctor(sim, /certificate/)]).toEqual(["broken", []]);
    }));

  test("that is valid for only a day is no alarm, unless its renewal fails", () =>
    simulate(PAIR, async (sim) => {
      sim.node("pve1").write(CUSTOM, valid(sim, 0.4, 1));
      expect(await doctor(sim, /certificate/)).toEqual([]);
      sim.node("pve1").write(CUSTOM, valid(sim, 0.1, 1));
      expect((await doctor(sim, /certificate/))[0]?.what).toEndWith("expires within a day");
    }));

  test("of the cluster's authority is reported once", () =>
    simulate(PAIR, async (sim) => {
      sim.node("pve1").write(AUTHORITY_PATH, valid(sim, 3.5, 3_650));
      expect(await doctor(sim, /certificate/)).toMatchObject([{ members: [], level: "danger" }]);
    }));

  test("is not blamed by a node whose own clock is ahead", () =>
    simulate(PAIR, async (sim) => {
      sim.node("pve1").write(OWN, valid(sim, 300, 730));
      sim.node("pve1").write(CUSTOM, valid(sim, 60));
      sim.node("pve2").clockErrorMs = 400 * DAY_MS;
      expect(await doctor(sim, /certificate|clock/, "pve2")).toMatchObject([
        { id: "clock", members: ["pve2"] },
      ]);
    }));

  test("whose renewal fails causes an alert before it expires", () =>
    livedInPair({ storage: "thin", guests: [10e9] }, async (sim) => {
      sim.node("pve1").write(CUSTOM, valid(sim, 8.9));
      await passDays(sim, 1);
      expect(alertsOf(sim)).toEqual([]);
      await passDays(sim, 1);
      expect(alertsOf(sim)).toEqual([expect.stringContaining("certificate of pve1 expires in 6 days")]);
    }));
});

describe("a wrong clock", () => {
  test.each([
    ["pve2", -400, "the clock of pve2 is 400 days behind"],
    ["pve1", -400, "the clock of pve1 is 400 days behind"],
    ["pve2", 2, "the clock of pve2 is 2 days ahead"],
  ])("on %s, by %d days, is blamed by both nodes", (name, days, what) =>
    simulate(PAIR, async (sim) => {
      sim.node(name).clockErrorMs = days * DAY_MS;
      for (const on of ["pve1", "pve2"])
        expect(await doctor(sim, /clock/, on)).toMatchObject([
          { what, members: [name], fix: expect.stringContaining(`on ${name}`) },
        ]);
    }),
  );

  test("sends the owner to both nodes if neither is synchronized", () =>
    simulate(PAIR, async (sim) => {
      sim.node("pve1").clockErrorMs = 1;
      sim.node("pve2").clockErrorMs = -400 * DAY_MS;
      expect(await doctor(sim, /clock/)).toMatchObject([
        { what: "the clocks of pve1 and pve2 differ by 400 days", members: ["pve1", "pve2"] },
      ]);
    }));

  test("of two nodes does not outvote the one that is synchronized", () =>
    simulate({ nodes: 3 }, async (sim) => {
      for (const name of ["pve1", "pve2"]) sim.node(name).clockErrorMs = DAY_MS;
      expect((await doctor(sim, /clock/)).flatMap(({ members }) => members)).toEqual(["pve1", "pve2"]);
    }));

  test("that has been corrected leaves no job waiting for its time", () =>
    simulate(PAIR, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      sim.node("pve1").clockErrorMs = 30 * DAY_MS;
      await sim.runJob("100-0");
      sim.node("pve1").clockErrorMs = 0;
      const [write] = sim.write("100");
      await sim.wait(40 * 60_000);
      expect(sim.whereIs(write).join()).not.toContain("pve2");
      const rows = await sim.run("pve1", listReplicas);
      expect(listLines(rows, sim.clock.now()).join()).toMatch(/29 days \d+ h in the future/);
      expect(await doctor(sim, /replication/)).toMatchObject([{ id: "replication-future", guests: ["100"] }]);
      await fix(sim);
      await sim.wait(5 * 60_000);
      expect(sim.whereIs(write).join()).toContain("pve2");
      expect(await doctor(sim, /replication/)).toEqual([]);
    }));
});

describe("a file system", () => {
  test("that holds the root alerts when it is nearly full, again when it is full, and not before", () =>
    livedInPair({ storage: "thin", guests: [10e9] }, async (sim) => {
      const fill = async (share: number) => {
        sim.node("pve2").fileSystems.set("/var/lib/vz", { totalBytes: 70e9, otherBytes: share * 70e9 });
        await passDays(sim, 0.25);
        return alertsOf(sim);
      };
      expect(await fill(0.9)).toEqual([]);
      expect(await fill(0.95)).toEqual([
        expect.stringContaining("root file system of pve2 has only 3.5 GB of 70 GB free"),
      ]);
      expect(await fill(0.999)).toHaveLength(2);
      await fill(0.5);
      expect(await doctor(sim, /file-system/)).toEqual([]);
    }));

  test.each([
    [
      "70000000000 30000000000 4000000 9000 ext4 /var/log /dev/sdb1",
      /\/var\/log of pve1 has only 9000 of 4000000 inodes/,
    ],
    ["1600000000 50000000 400000 399000 tmpfs /run tmpfs", /\/run of pve1 has only 50 MB/],
    ["1070000000 20000000 - - vfat /boot/efi /dev/sda2", /\/boot\/efi of pve1 has only 20 MB/],
    ["4500000000 1500000000 9000000 8000000 zfs /var/tmp tank/tmp", /\/var\/tmp of pve1 has only 1.5 GB/],
    // A small one is no alarm, and neither is a large one that has much left.
    ["134000000 60000000 400000 399000 tmpfs /var/log log2ram", /^$/],
    ["4000000000000 90000000000 400000 399000 ext4 /var/lib/vz /dev/sdb1", /^$/],
  ])("is judged by its size: %s", (line, expected) =>
    simulate(PAIR, async (sim) => {
      sim.node("pve1").write(OTHER_FILE_SYSTEMS, `${line}\n${line}\n`);
      expect((await doctor(sim, /file-system/)).map(({ what }) => what).join()).toMatch(expected);
    }),
  );
});

test("units that run but are disabled are enabled by doctor --fix, and survive the next boot", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.applySettings();
    expect(await doctor(sim, /unit/)).toEqual([]);
    await runAdvice(sim, `on pve2: systemctl disable ${PROTECT_UNIT} ${CONFIG_TIMER}`);
    expect(await doctor(sim, /unit/)).toMatchObject([
      { what: `${CONFIG_TIMER} and ${PROTECT_UNIT} will not start when pve2 boots` },
    ]);
    await fix(sim);
    await sim.crash("pve2");
    await sim.boot("pve2");
    expect([PROTECT_UNIT, CONFIG_TIMER].map((unit) => isActive(sim.node("pve2"), unit))).toEqual([
      true,
      true,
    ]);
  }));

test.each([
  [16, "advice"],
  [4, "danger"],
])("a VM with 8 GiB on a busy target with %d GiB is %s", (gib, level) =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "memory: 8192\n" });
    sim.node("pve2").write("/proc/meminfo", `MemTotal: ${gib * 2 ** 20} kB\nMemAvailable: 3000000 kB\n`);
    expect(await doctor(sim, /guest-cannot-start/)).toMatchObject([{ level }]);
  }),
);

test("a new SSH host key is reported until the cluster has recorded it", () =>
  simulate(PAIR, async (sim) => {
    const node = sim.node("pve2");
    node.write(knownHostsFile("pve2"), "pve2 ssh-rsa OLD\n");
    node.write("/etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa NEW root@pve2\n");
    expect(await doctor(sim, /host-key/, "pve2")).toMatchObject([{ members: ["pve2"] }]);
    node.write(knownHostsFile("pve2"), "pve2 ssh-rsa NEW\n");
    expect(await doctor(sim, /host-key/, "pve2")).toEqual([]);
  }));

test("of two corosync keys, neither is called the wrong one", () =>
  simulate(PAIR, async (sim) => {
    sim.node("pve1").write(AUTHKEY, "another key");
    const [finding] = await doctor(sim, /other-key/);
    expect(finding?.members).toEqual(["pve1", "pve2"]);
    expect(finding?.fix).not.toContain("doctor --fix");
  }));
