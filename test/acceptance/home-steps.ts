/** What the owner of the lived-in home does. thin.test.ts and zfs.test.ts put these steps in order. */

import { expect } from "bun:test";
import { z } from "zod";
import { changeSubnet } from "../../lab/lan/start.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { shutdownHost } from "../../lab/machines/power.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { waitFor } from "../../src/host/run.ts";
import { type DefaultHosts, HOSTS, type HostName } from "../real/default-hosts.ts";
import { bringBack, cutPower, otherThan, sh, show } from "../real/on-default-hosts.ts";
import { setUpWithEnter } from "../real/setup-with-enter.ts";
import { recall, remember } from "../real/story.ts";
import { CONTAINER_TEMPLATE } from "../real/writing-guests.ts";
import { allFindingsOn } from "../scenarios/findings.ts";
import { readdress, siteOf } from "../scenarios/guest-lans.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { thinSyncScript } from "../scenarios/thin-vm.ts";
import {
  AT_HOME,
  CONTAINER,
  expectCounting,
  expectData,
  FILES,
  isOnZfs,
  MEDIA,
  MUSIC,
  WEB,
  WIKI,
  write,
} from "./home.ts";

/** The VM's kernel alone has more than this, and cannot be compressed. A live migration also sends the VM's memory. */
const WHOLE_DISK_BYTES = 10e6;
/** An idle node receives more than this from corosync and the monitor, so a slow lab must not count it as the failback's. */
const IDLE_BYTES_PER_S = 4_000;

const OTHER_ROUTER = "02:00:00:00:01:78";
const RUN_TIMER = "systemctl start tailmox-config.service";
const SETTINGS =
  "cd /etc/pve/local; grep -E '^(rootfs|mp|virtio|efi|unused|net|onboot|lxc)' lxc/* qemu-server/*";

const storageOf = (hosts: DefaultHosts) => (isOnZfs(hosts) ? "local-zfs" : "local-lvm");

const pointsJson = z.object({
  result: z.object({ points: z.array(z.object({ name: z.string(), kind: z.string() })) }),
});

/** The names of a guest's points of one kind, newest first. */
async function pointsOf(hosts: DefaultHosts, guest: number, wanted: string): Promise<string[]> {
  const text = await sh(hosts, "first", `tailmox restore ${guest} --list --json`);
  return pointsJson
    .parse(JSON.parse(text))
    .result.points.flatMap(({ name, kind }) => (kind === wanted ? name : []));
}

/** Runs the jobs of these guests at home now. */
async function sync(hosts: DefaultHosts, guests = AT_HOME): Promise<string> {
  if (isOnZfs(hosts))
    return show(hosts, "first", `for id in ${guests.join(" ")}; do settle pvesr run --id $id-0; done`);
  const runs = guests.map((guest) => show(hosts, "first", thinSyncScript(guest)));
  return (await Promise.all(runs)).join("");
}

async function expectProtected(hosts: DefaultHosts, count: number): Promise<void> {
  const said = `All ${count} guests are protected`;
  const isSaid = async () => (await show(hosts, "first", "tailmox status || true")).includes(said);
  expect(await waitFor(120_000, 10_000, isSaid)).toBe(true);
}

export async function setUp(hosts: DefaultHosts): Promise<void> {
  for (const guest of AT_HOME) await expectCounting(hosts, "first", guest);
  await write(hosts, "first", "before");
  await write(hosts, "second", "music", [100]);
  const pid = () => sh(hosts, "first", `cat /run/qemu-server/${WEB}.pid`);
  const before = await pid();

  const { second, asked } = await setUpWithEnter(hosts);

  expect(second).toMatch(/The setup of "tailmox" \(pve, pve2\) (?:finishes by itself|is complete)/);
  expect(await sh(hosts, "first", "tailmox status")).toMatch(/Last test failover: .*, 4 of 4 guests started/);
  expect(asked.length).toBeLessThanOrEqual(14);
  const told = await hosts.lab.sh("hooks", "cat /root/told");
  for (const node of ["pve", "pve2"]) expect(told).toContain(`"Test of the tailmox monitor on ${node}"`);
  expect(second).not.toMatch(/cannot\s+report/);
  expect(await pid()).toBe(before);
  await expectProtected(hosts, 4);
  await expectData(hosts, "first", "before");
  await expectData(hosts, "second", "music", [MUSIC], 100);
}

export async function changeGuests(hosts: DefaultHosts): Promise<void> {
  // A later step goes back to this point.
  await show(
    hosts,
    "first",
    `until tailmox restore ${WEB} --list | grep -w scheduled; do ${RUN_TIMER}; sleep 5; done`,
  );
  await write(hosts, "first", "snapshot", [FILES]);
  await show(hosts, "first", `settle pct snapshot ${FILES} own`);
  await write(hosts, "first", "discarded", [FILES]);
  await sync(hosts, [FILES]);
  // A host of the lab can neither mount a ZFS snapshot, nor grow the zvol of a running VM.
  const [mode, resize] = isOnZfs(hosts)
    ? ["suspend", `pct resize ${FILES} mp0`]
    : ["snapshot", `qm resize ${WEB} virtio1`];
  // Proxmox would wait 45 s for each disk, whose snapshot is marked as mounted.
  const unmark = isOnZfs(hosts)
    ? ""
    : `for slot in rootfs mp0; do tune2fs -f -E clear_mmp $(disk ${FILES} $slot); done`;

  await show(
    hosts,
    "first",
    `settle pct rollback ${FILES} own
    ${unmark}
    start ${FILES}
    settle ${resize} 40M
    settle qm set ${WEB} --virtio2 ${storageOf(hosts)}:0.015625
    settle vzdump ${FILES} --storage local --compress zstd --mode ${mode}`,
  );

  await expectData(hosts, "first", "snapshot", [FILES]);
  expect(await sh(hosts, "first", SETTINGS)).toContain("size=40M");
  await sync(hosts, [WEB, FILES]);
  await expectProtected(hosts, 4);
}

export async function syncUnderStaleLock(hosts: DefaultHosts): Promise<void> {
  await sh(hosts, "first", `settle pct set ${FILES} --lock backup`);

  await sync(hosts, [FILES]);

  const { fix } = (await allFindingsOn(hosts.lab, "first")).find(({ id }) => id === "lock-left") ?? {};
  await show(hosts, "first", /pct unlock \d+/.exec(fix ?? "")?.[0] ?? "false");
  expect(await sh(hosts, "first", `pct config ${FILES}`)).not.toContain("lock:");
}

export async function recoverNewGuest(hosts: DefaultHosts): Promise<void> {
  await sh(
    hosts,
    "first",
    `${CONTAINER_TEMPLATE}
    pct create ${WIKI} ${CONTAINER} --hostname wiki --unprivileged 1 --rootfs ${storageOf(hosts)}:0.03125; start ${WIKI}`,
  );
  await write(hosts, "first", "new", [WIKI]);
  await show(
    hosts,
    "first",
    `until tailmox restore ${WIKI} --list | grep ^replica; do ${RUN_TIMER}; sleep 5; done`,
  );
  await sync(hosts, [WIKI]);
  await sh(hosts, "first", `settle pct stop ${WIKI}; settle pct destroy ${WIKI} --purge`);
  await until(hosts.lab, "first", `tailmox restore ${WIKI} --list | grep -q ^deleted-`);

  await show(hosts, "second", `tailmox restore ${WIKI} --yes; start ${WIKI}`);

  await expectData(hosts, "second", "new", [WIKI]);
  await sh(hosts, "second", `settle pct set ${WIKI} --tags tailmox-no-replica; settle pct stop ${WIKI}`);
}

export async function rebootAlone(hosts: DefaultHosts): Promise<void> {
  const { lab } = hosts;
  await write(hosts, "first", "alone");
  await sh(hosts, "first", "tailmox config set alert-after 10s --yes");
  await lab.sh("hooks", ": >/root/told");
  await shutdownHost(lab.plan, lab.host("second"), 600_000);
  await until(lab, "hooks", "grep pve2 /root/told | grep -qE 'offline|unreachable'");

  await shutdownHost(lab.plan, lab.host("first"), 600_000);
  await bootHost(lab.plan, lab.host("first"));

  await until(lab, "first", `qm status ${WEB} | grep -q running && pct status ${FILES} | grep -q running`);
  await sh(hosts, "first", `settle pct set ${FILES} --description changed; start ${MEDIA}`);
  await expectData(hosts, "first", "alone");
}

/** The lab's internet has only private addresses, so tailmox tells the move by the router and the subnet. */
export async function returnElsewhere(hosts: DefaultHosts): Promise<void> {
  const { lab } = hosts;
  const site = siteOf(lab, "second");
  await runOk([
    "ip",
    "-n",
    site.namespace,
    "link",
    "set",
    site.networks?.[0]?.switch ?? "",
    "address",
    OTHER_ROUTER,
  ]);
  await changeSubnet(lab.plan, site, "192.168.178");
  await bootHost(lab.plan, lab.host("second"));
  await readdress(lab, "second", "192.168.178", 20);
  await untilWritable(lab, HOSTS, 3);
  // Its start replaces root's authorized keys, and a login in that moment is refused.
  await until(lab, "second", "systemctl -q is-active pveproxy");

  const volumes = () => sh(hosts, "second", "lvs -o name");
  const before = await volumes();
  expect(await sync(hosts, [FILES])).toContain("another location");
  expect(await volumes()).toBe(before);
  // The monitor would read the finding only within ten minutes.
  await sh(hosts, "first", `${RUN_TIMER}; systemctl restart tailmox-monitor-reader`);
  await until(lab, "hooks", "grep -q 'another location' /root/told");

  await show(hosts, "first", "tailmox back pve2 --yes");
  await sync(hosts, [FILES]);
  expect(await volumes()).not.toBe(before);
  await until(lab, "second", `pct status ${MUSIC} | grep -q running`);
}

export async function failOver(hosts: DefaultHosts): Promise<void> {
  await remember(hosts.lab, "settings", await sh(hosts, "first", SETTINGS));
  await write(hosts, "first", "synced");
  await sync(hosts);
  await write(hosts, "first", "lost");
  await cutPower(hosts, "first");

  // The tailnet lists the node as online for some minutes more.
  await show(hosts, "second", "tailmox failover pve --yes --accept-risk node-is-off alive second-start");

  await expectData(hosts, "second", "synced");
  expect(await sh(hosts, "second", `pct config ${MEDIA}`)).not.toMatch(/\/srv\/media|only-at-home/);
  expect(await sh(hosts, "second", `inside ${MEDIA} 'cat /media/film; stat -c %u /media/film'`)).toBe(
    "film\n1000\n",
  );
  expect(await sh(hosts, "second", `cat /proc/$(lxc-info -Hp ${MEDIA})/uid_map`)).toMatch(/ 1000 +1000 +1\n/);
  await write(hosts, "second", "away");
}

export async function failBack(hosts: DefaultHosts): Promise<void> {
  await bringBack(hosts, "first");
  const sinceMs = performance.now();
  expect(await sh(hosts, "first", "lxc-ls --running; ls /run/qemu-server | grep pid || true")).toBe("");

  await show(hosts, "second", `tailmox failback ${MEDIA} --undo --yes`);
  await show(hosts, "second", "tailmox failback --yes");

  await expectData(hosts, "first", "away", [WEB, FILES]);
  await expectData(hosts, "first", "lost", [MEDIA]);
  expect(await sh(hosts, "first", SETTINGS)).toBe(await recall(hosts.lab, "settings"));
  expect(await sh(hosts, "first", `inside ${MEDIA} 'cat /media/film'`)).toBe("film\n");
  const received = await sh(hosts, "first", "awk '/tailscale0/ { print $2 }' /proc/net/dev");
  const idleBytes = (IDLE_BYTES_PER_S * (performance.now() - sinceMs)) / 1_000;
  if (!isOnZfs(hosts)) expect(Number(received) - idleBytes).toBeLessThan(WHOLE_DISK_BYTES);
}

export async function readUnreplicated(hosts: DefaultHosts): Promise<void> {
  const said = await show(hosts, "second", `tailmox failover --unreplicated ${FILES} --yes`);

  expect(said).toMatch(/^ +photo$/m);
  const directory = /\/mnt\/tailmox\/\S+-disk-0/.exec(said)?.[0];
  expect(await sh(hosts, "first", `cd ${directory}; md5sum photo`)).toBe(
    await recall(hosts.lab, `lost-${FILES}`),
  );
  await show(hosts, "second", `tailmox failover --unreplicated ${FILES} --delete --yes`);
  expect(await sh(hosts, "first", `pct listsnapshot ${FILES}`)).toContain("own");
}

export async function restore(hosts: DefaultHosts): Promise<void> {
  const point = (await pointsOf(hosts, WEB, "scheduled")).at(-1);

  await show(hosts, "second", `tailmox restore ${WEB} ${point} --yes`);
  await expectData(hosts, "first", "before", [WEB]);
  await show(hosts, "first", `tailmox restore ${FILES} own --yes`);
  await expectData(hosts, "first", "snapshot", [FILES]);
}

export async function migrate(hosts: DefaultHosts): Promise<void> {
  await write(hosts, "first", "last");
  await show(hosts, "first", `tailmox migrate ${FILES} pve2 --yes`);
  await expectData(hosts, "second", "last", [FILES]);
  expect(await sh(hosts, "second", `pct config ${FILES} --current`)).toMatch(/bridge=tmx\d/);
}

/** Follows docs/guide/uninstall.md, beginning on this host. */
export async function leave(hosts: DefaultHosts, earlier: HostName): Promise<void> {
  const running = () =>
    Promise.all(HOSTS.map((host) => sh(hosts, host, "pgrep -P 1 -f '^/usr/bin/(kvm|lxc-start)'")));
  const before = await running();

  for (const host of [earlier, otherThan(earlier)]) {
    await leaveAsAdvised(hosts, host);
    await show(hosts, host, "tailmox undo --yes; apt-get purge --yes --quiet tailmox");
  }

  expect(await running()).toEqual(before);
  for (const host of HOSTS) {
    expect(await sh(hosts, host, "ls /etc/pve /etc/systemd/system /usr/bin")).not.toMatch(
      /corosync\.conf|tailmox/,
    );
    expect(await sh(hosts, host, isOnZfs(hosts) ? "zfs list -Ho name" : "lvs -o name")).not.toMatch(
      host === "first" ? /kept-|tmx_|-103-/ : /kept-|tmx_|-10[02]-/,
    );
  }
  await sh(hosts, "second", `pct stop ${FILES}; start ${FILES}`);
  await expectData(hosts, "first", "last", [WEB, MEDIA]);
  await expectData(hosts, "second", "last", [FILES]);
  await expectData(hosts, "second", "music", [MUSIC], 100);
}

/** `leave` needs consent to delete saved data, and refuses while an offsite guest would lose its network. */
async function leaveAsAdvised(hosts: DefaultHosts, host: HostName): Promise<void> {
  const command = "tailmox leave --accept-risk saved-data whole-disk";
  // The first refusal has to name every obstacle.
  const hasLeft = await runOrFollowAdvice(hosts, host, command);
  if (!hasLeft) await show(hosts, host, `${command} --yes`);
}

/** Returns false if the command was refused. A deletion that would take the owner's snapshot has advice of its own. */
async function runOrFollowAdvice(hosts: DefaultHosts, host: HostName, command: string): Promise<boolean> {
  const said = await show(hosts, host, `${command} --yes || echo refused`);
  if (!said.endsWith("refused\n")) return true;
  const advice = said.match(/tailmox (?:.* --delete.*|network set \d+ --home)/g) ?? [];
  expect(advice).not.toBeEmpty();
  expect(advice).not.toContain(command);
  for (const next of advice) await runOrFollowAdvice(hosts, host, next);
  return false;
}
