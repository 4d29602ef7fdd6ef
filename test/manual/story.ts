/** The lab in which the guide is followed, and what its pages can ask of that lab with `<!-- lab: NAME -->`. */
import { expect } from "bun:test";
import { cutRole, heal, setLink } from "../../lab/fabric/relay-control.ts";
import { bootHost, switchOn } from "../../lab/machines/boot.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { crashHost, shutdownHost } from "../../lab/machines/power.ts";
import { createAuthKey } from "../../lab/tailnet/auth-key.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { poll } from "../../src/host/run.ts";
import { type DefaultHosts, HOSTS, prepareDefaultHosts } from "../real/default-hosts.ts";
import { scriptFile } from "../real/linux-guests.ts";
import { busyBoxIn } from "../real/writing-guests.ts";
import { untilSaved } from "../scenarios/failovers.ts";
import { untilFirstTest } from "../scenarios/first-test.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { AT_HOME, AT_PARENTS, expectBelongings, runBackupJobs, STARTED_BY_HAND } from "./belongings.ts";

/** The lab's name for the host that shows this name in its prompt, once the join has renamed the second. */
export const HOST_OF_PROMPT: Readonly<Record<string, string>> = { pve: "first", pve2: "second" };

/** Starts a container with a file of so many megabytes. Guest 100 has the address .50 on the LAN of its site, and so on. */
export function container(name: string, lan: string, megabytes = 20, id = 100): string {
  const address = `${lan}.${id - 50}/24`;
  const boot = `ip link set eth0 up; ip address add ${address} dev eth0; ip route add default via ${lan}.1`;
  return `${busyBoxIn("/tmp/template")}
mkdir -p srv; ln -sf /bin/busybox sbin/init
echo ::sysinit:/etc/boot >etc/inittab
${scriptFile("etc/boot", boot)}
tar czf /tmp/template.tar.gz .
pct create ${id} /tmp/template.tar.gz --hostname ${name} --ostype unmanaged --arch amd64 --memory 64 --onboot 1 \\
  --rootfs local-lvm:${Math.ceil(megabytes / 80) / 8} --net0 name=eth0,bridge=vmbr0,ip=${address},gw=${lan}.1
echo 'lxc.signal.halt: SIGUSR2' >>/etc/pve/lxc/${id}.conf
pct start ${id}
lxc-attach ${id} -- /bin/sh -c '/bin/head -c ${megabytes}000000 /dev/urandom >/srv/photos.tar; /bin/sync'`;
}

/** Boots two default installations on the real programs. Each has the hostname pve, a guest 100 and a slow uplink. */
export async function bootStory(name: string, roots: readonly string[] = []): Promise<DefaultHosts> {
  const guests = {
    first: `${container("files", "192.168.1")}
${container("wiki", "192.168.1", 1, STARTED_BY_HAND)}
pct set ${STARTED_BY_HAND} --delete onboot
${AT_HOME}`,
    second: `${container("music", "192.168.2")}\n${AT_PARENTS}`,
  };
  const hosts = await prepareDefaultHosts(name, roots, guests);
  const { plan, host, sh } = hosts.lab;
  await limitUplinks(hosts.lab);
  // The host that receives the webhooks also stands for the owner's laptop.
  await writeHostFile(plan, host("hooks"), "/root/user.key", await createAuthKey(plan, { tags: [] }), 0o600);
  const login = `--login-server ${loginServer(plan)} --auth-key file:/root/user.key`;
  await sh("hooks", `tailscale up ${login} --hostname laptop`);
  return hosts;
}

/** The router's queue is smaller than corosync's largest message. */
const limitUplinks = ({ plan }: Fixture) =>
  setLink(plan, "router-home", "router-parents", { rateMbit: 6, queueBytes: 30_000 });

/** The lab's stand-in for the hosted service approves no routes, so the laptop cannot follow this one. */
const untilAdvertised = (lab: Fixture) =>
  until(lab, "second", "tailscale debug prefs | grep -q 192.168.1.50/32");

const inGuest = (lab: Fixture, host: string, script: string) =>
  lab.sh(host, `lxc-attach 100 -- /bin/sh -c 'PATH=/bin; ${script}'`);

export const ACTIONS: Readonly<Record<string, (hosts: DefaultHosts) => Promise<unknown>>> = {
  async "install tailmox on both hosts"({ lab, install }) {
    for (const host of HOSTS) expect(await lab.sh(host, install)).toContain("Next: tailmox setup");
  },

  "the test message has arrived": ({ lab }) =>
    lab.sh("hooks", "grep 'Test of the tailmox monitor' /root/told"),

  "the test failover has followed the initial syncs": ({ lab }) => untilFirstTest(lab, HOSTS),

  async "each node writes 1 MB to /etc/pve, and the other reads it"({ lab }) {
    for (const [writer, reader] of [HOSTS, ["second", "first"]] as const) {
      const file = `/etc/pve/large-${writer}`;
      const write = `set -o pipefail; head -c 1000000 /dev/urandom | tee ${file} | sha256sum`;
      const sum = await lab.sh(writer, write);
      await until(lab, reader, `sha256sum <${file} | grep -q ${sum.slice(0, 64)}`);
      await lab.sh(writer, `rm ${file}`);
    }
  },

  async "the backup jobs run on both nodes"({ lab }) {
    await runBackupJobs(lab, HOSTS);
    await lab.sh("first", "pvesm list local | grep -q vzdump-lxc-100-");
  },

  async "guest 100 writes a file, and pve loses power"({ lab }) {
    await inGuest(lab, "first", "echo 1001 >/srv/orders.csv; sync");
    await crashHost(lab.plan, lab.host("first"));
    await until(lab, "hooks", "grep -qE 'offline|unreachable' /root/told");
  },

  async "guest 100 writes a file, and runs again after pve2 has rebooted"({ lab }) {
    await untilAdvertised(lab);
    expect(await lab.sh("second", `pct status ${STARTED_BY_HAND}`)).toContain("running");
    await inGuest(lab, "second", "echo 1002 >/srv/outage.txt; sync");
    await shutdownHost(lab.plan, lab.host("second"), 600_000);
    await bootHost(lab.plan, lab.host("second"));
    for (const guest of [100, 101, STARTED_BY_HAND])
      await until(lab, "second", `pct status ${guest} | grep -q running`);
    await untilWritable(lab, ["second"], 1);
    await untilAdvertised(lab);
  },

  async "pve2 gets the backup job that doctor suggests, and runs it"({ lab }) {
    // The manual promises the finding within five minutes, and the node has only just booted.
    const fix = await poll(300_000, 10_000, async () => {
      const findings = await lab.sh("second", "tailmox doctor --json 2>&1; true");
      const [command] = /pvesh create \/cluster\/backup [^"\\]+/.exec(findings) ?? [];
      if (command === undefined) console.log(findings);
      return command;
    });
    if (fix === undefined) throw new Error("doctor suggests no backup job for the guests that have moved");
    // It keeps one archive of VMID 100, which the second host's old archives have too.
    expect(fix).toMatch(/--vmid 100,.*--prune-backups keep-last=1/);
    await lab.sh("second", fix);
    await runBackupJobs(lab, ["second"]);
    await lab.sh("second", "grep -q 'Finished Backup of VM 100' /var/log/vzdump/lxc-100.log");
    await lab.sh("second", "grep -q 'CT Name: files' /var/log/vzdump/lxc-100.log");
  },

  async "pve boots two minutes before its router, does not start guest 100, and saves its changes"({ lab }) {
    await cutRole(lab.plan, "router-home");
    await switchOn(lab.plan, lab.host("first"), () => undefined);
    await Bun.sleep(120_000);
    await heal(lab.plan);
    await limitUplinks(lab);
    await untilWritable(lab, HOSTS, 3);
    await until(lab, "first", "systemctl is-active pve-guests");
    console.log(await lab.sh("first", "journalctl -b -u tailmox-start-guests -o short-monotonic"));
    expect(await lab.sh("first", "journalctl -b -q -u pve-container@100")).toBe("");
    await untilSaved(lab, "second");
  },

  async "guest 100 runs on pve with what it wrote on pve2"({ lab }) {
    expect(await inGuest(lab, "first", "cat /srv/outage.txt")).toContain("1002");
    expect(await lab.sh("second", "lxc-ls --running")).not.toContain("100");
  },

  "the owner still has the running guest, the snapshot and the archives": ({ lab }) => expectBelongings(lab),

  async "guest 100 gets the snapshot before-update, and loses a file"({ lab }) {
    // A sync may hold the guest's lock for a moment.
    await until(lab, "first", "pct snapshot 100 before-update");
    await inGuest(lab, "first", "rm /srv/photos.tar");
  },

  async "guest 100 has its file again, and is deleted"({ lab }) {
    await inGuest(lab, "first", "test -s /srv/photos.tar");
    await until(lab, "first", "pct stop 100");
    await until(lab, "first", "pct destroy 100 --purge");
    await until(lab, "first", "tailmox restore 100 --list | grep -q ^deleted-");
  },
};
