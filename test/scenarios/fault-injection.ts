import { expect } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { APPLY_LOG } from "../../src/cli/run-record.ts";
import { poll, withDeadline } from "../../src/host/run.ts";
import { inSlice } from "../slice.ts";
import { type Fixture, type Said, startFixture } from "./fixture.ts";
import { fillHost } from "./own-config.ts";

/** What happens while `up` changes things. */
export type Fault =
  "SIGKILL of tailmox" | "power cut of this host" | "power cut of the accepting member" | "full disk";

export interface Trial {
  /** Where each run begins. */
  readonly snapshot: string;
  readonly host: string;
  readonly fault: Fault;
  /** The members in the end; the first is the one that accepts, all but the last were there before. */
  readonly members: readonly string[];
  /** Only at each second change, third, ...; default: at every one. */
  readonly step?: number;
}

/**
 * Injects the fault at the first change of `tailmox up`, then at the second, until a run ends before it is cut. After
 * each, the guard or a second run has to end with all members in one quorate cluster with long timers, each with the
 * names of all, and members must not have lost quorum but by their own power cut. All of it takes over an hour on
 * Proxmox's own programs: TAILMOX_FROM_CHANGE resumes at the change that failed, and TAILMOX_SLICE selects a slice.
 */
export async function faultAtEveryChange(fixture: Fixture, trial: Trial): Promise<void> {
  const { step = 1 } = trial;
  const series = Array.from({ length: 60 / step }, (_, index) => 1 + index * step);
  const changes = inSlice(series).filter((change) => change >= Number(process.env.TAILMOX_FROM_CHANGE ?? 1));
  for (const [injected, change] of changes.entries()) {
    if (!(await faultAt(fixture, trial, change))) {
      expect(injected).toBeGreaterThan(0);
      expect(change).toBeGreaterThan(4);
      return;
    }
  }
  throw new Error("60 changes, and the run has not ended");
}

/** Injects the fault once, at the change whose description begins with `what`, and expects the same end. */
export async function faultAtChange(fixture: Fixture, trial: Trial, what: string): Promise<void> {
  expect(await faultAt(fixture, trial, what), `the run ended without the change "${what}"`).toBe(true);
}

/** Returns false if the run has ended without that change. */
async function faultAt(fixture: Fixture, trial: Trial, change: number | string): Promise<boolean> {
  const { host, fault, members } = trial;
  await fixture.back(trial.snapshot);
  await fixture.sh(host, "rm -f /var/log/tailmox.log");
  const standing = members.slice(0, -1);
  for (const member of standing) await watchQuorum(fixture, member);
  const running = fixture.up(host);
  const first = await Promise.race([
    fixture.sh(host, `timeout 120 bash -c '${untilChange(change)}'`).then(() => "cut" as const),
    running.then(() => "ended" as const),
  ]);
  if (first === "ended") return false;
  console.log(`== ${fault} at change ${change}: ${await lastChange(fixture, host)}`);
  await inject(fixture, trial);
  const ended = running.then(
    ({ exitCode }) => exitCode,
    () => null,
  );
  if (fault === "full disk") await endFullDisk(fixture, host, ended);
  await ended;
  await recover(fixture, trial);
  if (fault === "power cut of the accepting member") return true;
  for (const member of standing) expect(await longestWithoutQuorum(fixture, member)).toBeLessThan(15);
  return true;
}

interface Chain {
  readonly host: string;
  /** What tailmox is called with. */
  readonly argv: readonly string[];
  readonly fault: "SIGKILL" | "power cut";
  /** Only at each second change, third, ...; default: at every one. Unit tests end these commands at all of them. */
  readonly step?: number;
  /** After a power cut: until the cluster is as it was. */
  readonly settle?: () => Promise<void>;
  /** Whether a run found nothing left to do. */
  readonly isDone: (said: Said) => boolean;
}

/**
 * Runs a command again and again, and ends each run at a change that no run before had come to, until one comes to its
 * end: each run has to go on from what all the cut ones left. Gives how many were cut.
 */
export async function cutEachChangeOnce(fixture: Fixture, chain: Chain): Promise<number> {
  const { host, argv, fault, step = 1 } = chain;
  const passed: string[] = [];
  for (let cuts = 0; cuts < 80; cuts++) {
    await fixture.sh(host, `rm -f ${LOG}; cat > /root/passed <<'END'\n${passed.join("\n")}\nEND`);
    const running = fixture.tailmox(host, ...argv);
    const first = await Promise.race([
      fixture.sh(host, nextChanges(step)).then((text) => ({ changes: text.trim().split("\n") })),
      running.then((said) => ({ said })),
    ]);
    if ("said" in first && first.said.text.includes("try again in two minutes")) {
      // A killed run had one of Proxmox's locks, which are free again after that time.
      await Bun.sleep(125_000);
      continue;
    }
    if ("said" in first) {
      await fixture.sh(host, "rm -f /root/passed");
      expect([first.said.text, chain.isDone(first.said)]).toEqual([first.said.text, true]);
      return cuts;
    }
    console.log(`== ${fault} at: ${first.changes.at(-1)}`);
    passed.push(...first.changes);
    if (fault === "SIGKILL") await fixture.sh(host, "pkill -KILL -x tailmox || true");
    else {
      await crashHost(fixture.plan, fixture.host(host));
      await bootHost(fixture.plan, fixture.host(host));
      await chain.settle?.();
    }
    await running.catch(() => undefined);
  }
  throw new Error("80 changes, and no run has ended");
}

const LOG = "/var/log/tailmox.log";

/**
 * Waits for so many new changes, and names them; what moves or removes a file or ends a service within a change is one,
 * too. Times and numbers make no difference. Files under one of Proxmox's locks are left out: such a lock is free again
 * only after two minutes.
 */
function nextChanges(count: number): string {
  return String.raw`
while [ -e /root/passed ]; do
  new=$(grep -E 'event.:.change[^d]|argv.:..(mv|rm|pvecm|systemctl.,.(stop|start|restart))' ${LOG} 2>/dev/null |
    sed -E 's/.*.(what|argv).:(.[^]}]*).*/\2/; s/.,.undo.*//; s/[0-9]{2,}[0-9TZ:-]*//g; s/[^a-zA-Z0-9.\/_-]+/ /g; s/^ | $//g' |
    grep -v '[.]cfg' | grep -vxFf /root/passed | awk '!seen[$0]++' | head -n ${count})
  [ "$(grep -c . <<< "$new")" -lt ${count} ] || break
  sleep 0.03
done
echo "$new"`;
}

/** A script that waits for a change, given by its number or by the beginning of its description. */
export function untilChange(change: number | string): string {
  if (typeof change === "string")
    return `until grep -qs "event.:.change[^d].*what.:.${change}" ${LOG}; do sleep 0.05; done`;
  const count = 'grep -c "\\"event\\":\\"change\\"" /var/log/tailmox.log 2>/dev/null';
  return `until [ "$(${count})" -ge ${change} ]; do sleep 0.05; done`;
}

export async function lastChange(fixture: Fixture, host: string): Promise<string> {
  const line = await fixture.sh(host, `grep '"event":"change"' /var/log/tailmox.log | tail -n 1`);
  return /"what":"((?:[^"\\]|\\.)*)"/.exec(line)?.[1] ?? line;
}

async function inject(fixture: Fixture, { fault, host, members }: Trial): Promise<void> {
  if (fault === "SIGKILL of tailmox") {
    await fixture.sh(host, "pkill -KILL -x tailmox || true");
    return;
  }
  if (fault === "full disk") {
    await fixture.sh(host, FILL);
    return;
  }
  const cut = fault === "power cut of this host" ? host : (members[0] ?? host);
  await crashHost(fixture.plan, fixture.host(cut));
  await bootHost(fixture.plan, fixture.host(cut));
}

/** With the blocks that are reserved for root, who runs all of this. */
export const FILL = `fallocate -l "$(stat -f -c '%f * %S' / | xargs expr)" /full 2>/dev/null
for more in 1 2 3; do dd if=/dev/zero of=/full.$more bs=4k status=none 2>/dev/null; done; true`;

/** While the disk is full, the way in is open, and what tailmox claims is true. */
async function endFullDisk(fixture: Fixture, host: string, ended: Promise<number | null>): Promise<void> {
  // A run that waits for a pmxcfs which has given up says so, and cannot end before that is restarted.
  const exitCode = await withDeadline(ended, 150_000, () => new Error("it is blocked")).catch(() => null);
  if (exitCode === null) expect(await fixture.sh(host, `tail ${APPLY_LOG}`)).toContain("tailmox doctor");
  expect(await fixture.holds(host, "/usr/sbin/sshd -t")).toBe(true);
  const isMember = await fixture.holds(host, "corosync-quorumtool -s | grep -q '^Quorate: *Yes'");
  if (exitCode === 0) expect(isMember).toBe(true);
  // As doctor says where pmxcfs has given up, and the run's own message where systemd has given up on it.
  const isDown = "tailmox doctor | grep -q 'no longer accepts changes' || ! ls /etc/pve >/dev/null 2>&1";
  await fixture.sh(host, `rm -f /full*; if ${isDown}; then systemctl restart pve-cluster; fi`);
}

/** What an administrator does: runs it again, and once more where it says that the guard has to end first. */
async function recover(fixture: Fixture, { host, members }: Trial): Promise<void> {
  const again = await poll(330_000, 5_000, async () =>
    (await fixture.up(host)).exitCode === 0 ? true : undefined,
  );
  expect(again).toBe(true);
  const hosts = members.map((name) => fixture.host(name));
  await waitForVotes(fixture.plan, hosts, { quorate: true, votes: members.length });
  expect(await fixture.sh(host, "cat /etc/pve/corosync.conf")).toContain("token_coefficient: 0");
  expect(await fixture.holds(host, "test -e /var/lib/tailmox/guard")).toBe(false);
  const knowsAll = members.map((name) => `getent ahostsv4 ${name} | grep -q '^100[.]64[.]'`).join(" && ");
  if (members.length > 1) await expectGuests(fixture, host, members[0] ?? "");
  for (const member of members)
    expect([member, await fixture.holds(member, knowsAll)]).toEqual([member, true]);
}

/** All guests of the joiner are in the cluster, and the VM that starts with the host runs. */
async function expectGuests(fixture: Fixture, host: string, member: string): Promise<void> {
  const listed = await fixture.sh(member, `ls /etc/pve/nodes/${host}/qemu-server /etc/pve/nodes/${host}/lxc`);
  expect(listed.match(/\d+\.conf/g)?.sort()).toEqual(["100.conf", "101.conf", "102.conf"]);
  const runs = await poll(60_000, 2_000, async () =>
    (await fixture.holds(host, "qm status 101 | grep -q running")) ? true : undefined,
  );
  expect(runs).toBe(true);
  expect(await fixture.sh(host, "systemctl show -P FreezerState pve-firewall")).toBe("running\n");
}

/** Two members, and a third host, with guests, that is ready to join, as the snapshot "two". */
export async function startTwoMembers(name: string): Promise<Fixture> {
  const fixture = await startFixture(name);
  expect((await fixture.up("pve1")).exitCode).toBe(0);
  expect((await fixture.up("pve2")).exitCode).toBe(0);
  await fillHost(fixture, "pve3");
  // One switch for both sides: nobody has to be asked.
  await fixture.sh("pve3", "sed -i 's/^enable: 1/enable: 0/' /etc/pve/firewall/cluster.fw");
  await shortenGuard(fixture, "pve3");
  await fixture.keep("two");
  return fixture;
}

/** The third host's join, with a fault. */
export function cutJoin(fault: Fault): Trial {
  return { snapshot: "two", host: "pve3", fault, members: ["pve1", "pve2", "pve3"] };
}

/** The guard's own times are minutes; here a drop-in makes them seconds. The shipped ones are a unit test's. */
async function shortenGuard(fixture: Fixture, name: string): Promise<void> {
  const dropIn = (unit: string) => `/etc/systemd/system/${unit}.d/test.conf`;
  const armed = "[Timer]\nOnActiveSec=\nOnActiveSec=40\n";
  await writeHostFile(fixture.plan, fixture.host(name), dropIn("tailmox-guard.timer"), armed, 0o644);
  const boot = "[Timer]\nOnBootSec=\nOnBootSec=20\n";
  await writeHostFile(fixture.plan, fixture.host(name), dropIn("tailmox-guard-boot.timer"), boot, 0o644);
  await fixture.sh(name, "sync");
}

async function watchQuorum(fixture: Fixture, member: string): Promise<void> {
  const look = "corosync-quorumtool -s | grep -q '^Quorate: *Yes' && echo yes || echo no";
  const watch = `while sleep 1; do ${look}; done > /root/quorum`;
  await fixture.sh(member, `systemd-run --quiet --collect --unit=watch-quorum bash -c "${watch}"`);
}

/** In seconds. */
async function longestWithoutQuorum(fixture: Fixture, member: string): Promise<number> {
  const seconds = (await fixture.sh(member, "cat /root/quorum")).trim().split("\n");
  expect(seconds.length).toBeGreaterThan(5);
  const spans = seconds.join("").split("yes");
  return Math.max(...spans.map((span) => span.length / "no".length));
}
