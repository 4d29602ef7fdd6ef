import { afterAll, beforeAll, expect } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { restoreLab } from "../../lab/machines/snapshot.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { describeLab } from "../lab-only.ts";
import { slicedTests } from "../slice.ts";
import { replicatedVm, runningOn, succeeds, untilSaved, Writers } from "./failovers.ts";
import { cutEachChangeOnce } from "./fault-injection.ts";
import { allFindingsOn } from "./findings.ts";
import { type Fixture, type Said, startFixture } from "./fixture.ts";
import { BOTH, DATA } from "./replicas.ts";
import { allowVotes, logInWitness } from "./witness.ts";

const GUESTS = [100, 101];
const VOLUMES = GUESTS.map((id) => `vm-${id}-disk-0`);
/** The tailnet calls a host online for minutes after its power has failed. */
const FAIL_OVER = "failover pve1 --accept-risk alive";
const LOG = "/var/log/tailmox.log";

/** Two nodes and a QDevice. Each test begins with two guests on pve1 that write, and have their replicas on pve2. */
describeLab("a failover loses no write", () => {
  const test = slicedTests();
  let lab: Fixture;
  let writers: Writers;

  beforeAll(async () => {
    const hosts = scenario.hosts.map((host) => ({ ...host, zfs: host.name !== "witness" }));
    lab = await startFixture("proof-failover-faults", { ...scenario, hosts });
    for (const host of BOTH) expect((await lab.up(host)).exitCode).toBe(0);
    await logInWitness(lab);
    await allowVotes(lab, "tcp:5403");
    await succeeds(lab, "pve1", "qdevice add root@witness");
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    for (const id of GUESTS) await replicatedVm(lab, id);
    await lab.keep("copied");
  });
  afterAll(() => lab.close());

  const untilVotes = (names: readonly string[], votes: number) =>
    waitForVotes(lab.plan, names.map(lab.host), { quorate: true, votes });

  /** With the guests that start at boot. */
  const untilBooted = (host: string) =>
    lab.sh(host, "until systemctl is-active pve-guests; do sleep 0.5; done");

  async function begin(): Promise<void> {
    await restoreLab(lab.plan, "copied");
    await untilVotes(BOTH, 3);
    await untilBooted("pve1");
    writers = new Writers(lab);
    await writers.start("pve1", ...VOLUMES);
  }

  async function untilAlone(): Promise<void> {
    await untilVotes(["pve2"], 2);
    await lab.sh("pve2", `until grep "pve1.*online.: 0" /etc/pve/.members; do sleep 0.2; done; rm -f ${LOG}`);
  }

  async function losePower(): Promise<void> {
    await begin();
    await crashHost(lab.plan, lab.host("pve1"));
    await untilAlone();
  }

  async function expectAllOnPve2(): Promise<void> {
    await untilVotes(BOTH, 3);
    expect((await untilSaved(lab)).map(({ guest }) => Number(guest)).sort()).toEqual(GUESTS);
    expect(await runningOn(lab, "pve1")).toEqual([]);
    expect(await runningOn(lab, "pve2")).toEqual(GUESTS);
    for (const id of GUESTS) await lab.sh("pve2", `pvesr run --id ${id}-0`);
    await writers.expectAll("pve2", "pve1");
  }

  test("when the host was only cut off, both sides wrote, and a late run of it arrives", async () => {
    await begin();
    const base = `$(zfs list -Ho name -t snapshot ${DATA}/vm-100-disk-0 | head -n 1)`;
    const late = `zfs snapshot ${DATA}/vm-100-disk-0@__replicate_100-0_$(date +%s)__`;
    const newest = `$(zfs list -Ho name -s createtxg -t snapshot ${DATA}/vm-100-disk-0 | tail -n 1)`;
    const stream = await lab.sh(
      "pve1",
      `base=${base}; ${late}; zfs send -RpI "$base" "${newest}" | gzip | base64`,
    );
    await cutRole(lab.plan, "pve1");
    await untilAlone();
    expect(await succeeds(lab, "pve2", FAIL_OVER)).toContain("run on two nodes at once until it reconnects");
    await writers.start("pve2", ...VOLUMES);
    const arrives = `base64 -d <<< '${stream}' | gunzip | zfs recv -F ${DATA}/vm-100-disk-0`;
    expect(await lab.holds("pve2", arrives)).toBe(false);
    expect(await runningOn(lab, "pve1")).toEqual(GUESTS);
    await heal(lab.plan);
    await expectAllOnPve2();
    expect(await lab.sh("pve2", "zfs list -Ho name -t snapshot")).not.toMatch(/data\/vm-.*@(tailmox|recv)/);
  });

  test("when the remaining node loses its power at each change, and while it saves", async () => {
    await losePower();
    const argv = [...FAIL_OVER.split(" "), "--yes"];
    const isDone = ({ exitCode }: Said) => exitCode === 0;
    const chain = { host: "pve2", argv, fault: "power cut", settle: untilAlone, isDone } as const;
    expect(await cutEachChangeOnce(lab, chain)).toBeGreaterThan(6);
    await untilBooted("pve2");
    await writers.start("pve2", ...VOLUMES);
    await bootHost(lab.plan, lab.host("pve1"));
    await lab.sh(
      "pve2",
      "until journalctl -b -u tailmox-takeover | grep 'pve2: receive'; do sleep 0.1; done",
    );
    await crashHost(lab.plan, lab.host("pve2"));
    await bootHost(lab.plan, lab.host("pve2"));
    await untilVotes(BOTH, 3);
    await untilBooted("pve2");
    await expectAllOnPve2();
  });

  test("when the host is back between two guests: each runs once, and the service ends the work", async () => {
    await losePower();
    const signal = (name: string) => `pkill -${name} -f '^tailmox failover pve1'`;
    // From within the first move: the second follows sooner than anybody who reads the log can act.
    const stopping = `#!/bin/sh
      /usr/bin/mv "$@" || exit
      case "$*" in *pve1/qemu-server/100.conf*) ${signal("STOP")}; touch /root/stopped;; esac`;
    await writeHostFile(lab.plan, lab.host("pve2"), "/usr/local/bin/mv", stopping, 0o755);
    const running = lab.tailmox("pve2", ...FAIL_OVER.split(" "), "--yes");
    await lab.sh("pve2", "until [ -e /root/stopped ]; do sleep 0.1; done");
    await bootHost(lab.plan, lab.host("pve1"));
    await untilVotes(BOTH, 3);
    await untilBooted("pve1");
    await lab.sh("pve2", signal("CONT"));
    expect((await running).text).toContain("pve1 is back online, and keeps the guests");
    expect((await untilSaved(lab)).map(({ guest }) => guest)).toEqual(["100"]);
    expect(await runningOn(lab, "pve1")).toEqual([101]);
    expect(await runningOn(lab, "pve2")).toEqual([100]);
    expect(await lab.sh("pve2", "cat /etc/pve/replication.cfg")).not.toContain("disable");
    await lab.sh("pve2", "pvesr run --id 100-0");
    await writers.expectAll("pve2", "pve1", "vm-100-disk-0");
    await writers.expectAll("pve1", undefined, "vm-101-disk-0");
  });

  test("when the host never returns, remove ends the wait, and nothing stays held", async () => {
    await losePower();
    await succeeds(lab, "pve2", FAIL_OVER);
    await writers.start("pve2", ...VOLUMES);
    expect(await succeeds(lab, "pve2", "remove pve1")).toContain(
      "unreplicated changes of guest 100 on pve1 will not be saved",
    );
    expect(await untilSaved(lab)).toEqual([]);
    expect(await runningOn(lab, "pve2")).toEqual(GUESTS);
    expect(await lab.sh("pve2", "zfs list -Ho name -t all")).not.toContain("tailmox");
  });

  test("when the command is killed between two guests, and nobody runs it again", async () => {
    await losePower();
    const killing = `#!/bin/sh
      /usr/bin/mv "$@" || exit
      case "$*" in *pve1/qemu-server/100.conf*) kill -KILL $(cat /run/tailmox/run.lock);; esac`;
    await writeHostFile(lab.plan, lab.host("pve2"), "/usr/local/bin/mv", killing, 0o755);
    expect((await lab.tailmox("pve2", ...FAIL_OVER.split(" "), "--yes")).exitCode).not.toBe(0);
    await lab.sh(
      "pve2",
      `while grep -q '"mustStart":true' /etc/pve/tailmox-takeovers.json; do sleep 1; done`,
    );
    expect(await runningOn(lab, "pve2")).toEqual(GUESTS);
    // A VM inherits the priority of the service that starts it.
    expect(Number(await lab.sh("pve2", "ps -o nice= $(cat /run/qemu-server/101.pid)"))).toBe(0);
    await writers.start("pve2", ...VOLUMES);
    await bootHost(lab.plan, lab.host("pve1"));
    await expectAllOnPve2();

    await lab.sh("pve2", "rm /etc/pve/qemu-server/101.conf");
    const strays = async () => (await allFindingsOn(lab, "pve1")).filter(({ id }) => id === "guest-stray");
    const found = await strays();
    const advice = found[0]?.fix?.split(": ").at(-1) ?? "false";
    expect(found).toMatchObject([{ members: ["pve2"], fix: expect.stringContaining("101.conf") }]);
    await lab.sh("pve2", advice);
    expect(await strays()).toEqual([]);
  });
});
