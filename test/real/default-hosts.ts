/** Two hosts as a typical owner has them before tailmox. To try it by hand: docs/dev/lab.md#two-default-hosts. */

import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { takeDown } from "../../lab/down.ts";
import { onRoots } from "../../lab/images/roots.ts";
import { putFile } from "../../lab/machines/exec.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { loadLab } from "../../lab/store.ts";
import { createAuthKey } from "../../lab/tailnet/auth-key.ts";
import { tagHostedNode } from "../../lab/tailnet/hosted.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { readPolicy, setPolicy } from "../../lab/tailnet/policy.ts";
import { labUp } from "../../lab/up.ts";
import { ensureExecutable, writeSums } from "../../scripts/build.ts";
import { makePackage } from "../../scripts/package.ts";
import { INSTALLER, sign } from "../../scripts/release.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { PROGRAM } from "../../src/host/programs.ts";
import { DEFAULT_TAG } from "../../src/tailnet/cli/tailnet.ts";
import { VERSION } from "../../src/version.ts";
import { ARCH } from "../install/apt-host.ts";
import { type Fixture, fixtureOf } from "../scenarios/fixture.ts";
import { until } from "../scenarios/lan-site.ts";
import { WEBHOOK_SERVER } from "../scenarios/webhook-server.ts";
import { CONTAINER_TEMPLATE, VM_IMAGE } from "./writing-guests.ts";

/** Their names in the lab. Both have the hostname pve. */
export const HOSTS = ["first", "second"] as const;
export type HostName = (typeof HOSTS)[number];

/** What the installer has made of a host's disk. */
export type Installed = "lvm" | "zfs" | "both";
const DISKS = {
  lvm: { lvm: true },
  zfs: { zfs: true, realZvols: true },
  both: { lvm: true, zfs: true, realZvols: true },
} as const;

export interface DefaultHosts {
  readonly lab: Fixture;
  /** The command that installs tailmox on either host. */
  readonly install: string;
  /** The host "hooks" appends what this URL receives to /root/told. */
  readonly webhook: string;
}

const RELEASE_KEY = "release-key";

const ADD_ZFS = "pvesm add zfspool local-zfs --pool rpool/data --sparse 1 --content images,rootdir";

const CONTAINER = `${CONTAINER_TEMPLATE}
pct create 100 /tmp/template.tar.gz --hostname files --ostype unmanaged --arch amd64 --memory 64 --onboot 1 \\
  --rootfs local-lvm:0.03125 --mp0 local-lvm:0.03125,mp=/data,backup=1 --net0 name=eth0,bridge=vmbr0
pct start 100`;

/** It waits for the VM's first number, because the VM hears its power button only from then on. */
const VM = `qm create 100 --name web --memory 192 --kvm 0 --onboot 1 --tablet 0 --boot order=virtio0 \\
  --virtio0 local-lvm:0.03125 --virtio1 local-lvm:0.03125 --net0 virtio,bridge=vmbr0
disk() { pvesm path $(qm config 100 | sed -n "s/^$1: \\([^,]*\\).*/\\1/p"); }
${VM_IMAGE}
dd if=/tmp/image of=$(disk virtio0) bs=1M conv=sparse,fsync
data=$(disk virtio1)
qm start 100
until dd if=$data bs=1M skip=24 count=1 iflag=direct | grep -qa 1; do sleep 3; done`;

/**
 * `guests` has a script for each host. By default, guest 100 is a container on the first host, and a VM on the second.
 * The lab keeps running until it is closed.
 */
export async function prepareDefaultHosts(
  name: string,
  roots: readonly string[] = [],
  guests: Readonly<Record<HostName, string>> = { first: CONTAINER, second: VM },
  installed: Readonly<Record<HostName, Installed>> = { first: "lvm", second: "lvm" },
): Promise<DefaultHosts> {
  const common = { hostname: "pve", release: "pve9", tailscale: true };
  const written = {
    name,
    summary: "two default installations",
    tailnet: "hosted",
    sites: [
      { name: "home", nat: true, lan: { subnet: "192.168.1.0/24" } },
      { name: "parents", nat: true, lan: { subnet: "192.168.2.0/24" } },
      { name: "rented" },
    ],
    hosts: [
      { ...common, ...DISKS[installed.first], name: "first", site: "home" },
      { ...common, ...DISKS[installed.second], name: "second", site: "parents" },
      { name: "hooks", site: "rented", release: "pve9", plain: true, tailscale: true },
    ],
  };
  const scenario = onRoots(parseScenario(written, name), roots);
  await takeDown(planLab(name, scenario));
  const lab = fixtureOf(await labUp(name, scenario));
  try {
    const key = await createAuthKey(lab.plan, { tags: [] });
    // One after the other, because the order decides their addresses, and which is called pve-1 in the tailnet.
    for (const host of HOSTS) {
      await writeHostFile(lab.plan, lab.host(host), "/root/user.key", key, 0o600);
      await lab.sh(
        host,
        `tailscale up --login-server ${loginServer(lab.plan)} --auth-key file:/root/user.key`,
      );
      await lab.sh(host, `rm /root/user.key ${PROGRAM}`);
    }
    const prepare = async (host: HostName) => {
      await until(lab, host, "pvesh get /version");
      if (lab.host(host).zfs) await until(lab, host, ADD_ZFS);
      await until(lab, host, "pvesm status | grep 'local-.* active'");
      await lab.sh(host, `set -e; ${guests[host]}`, 900_000);
    };
    await Promise.all([...HOSTS.map(prepare), lab.sh("hooks", WEBHOOK_SERVER), giveRelease(lab)]);
    return await defaultHostsOf(lab);
  } catch (error) {
    await lab.close();
    throw error;
  }
}

/** The hosts of a lab that `prepareDefaultHosts` has started. */
export async function defaultHostsOf(lab: Fixture): Promise<DefaultHosts> {
  const key = await readFile(join(lab.plan.dir, `${RELEASE_KEY}.pub`), "utf8");
  return {
    lab,
    install: `TAILMOX_KEY='${key.trim()}' sh /root/install.sh /root/release`,
    webhook: `http://${lab.host("hooks").wan?.address}:9000/topic`,
  };
}

async function giveRelease({ plan, host, sh }: Fixture): Promise<void> {
  const [into, key] = [join(plan.dir, "release"), join(plan.dir, RELEASE_KEY)];
  await runOk(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", key]);
  const executable = await ensureExecutable();
  const deb = await makePackage({ arch: ARCH, version: VERSION, into, executable, date: new Date() });
  await sign(await writeSums([deb], into), key);
  for (const name of HOSTS) {
    await sh(name, "mkdir /root/release");
    await putFile(plan, host(name), INSTALLER, "/root/install.sh");
    for (const file of await readdir(into))
      await putFile(plan, host(name), join(into, file), `/root/release/${file}`);
  }
}

/** Does what setup asks the owner to do in the admin console. */
export async function tagHost(lab: Fixture, host: string): Promise<void> {
  const { Self } = JSON.parse(await lab.sh(host, "tailscale status --json"));
  await tagHostedNode(lab.plan, Self.ID, [DEFAULT_TAG]);
}

if (import.meta.main) {
  const [action, name = "", value] = process.argv.slice(2);
  if (action === "up" && value) {
    const { lab, install, webhook } = await prepareDefaultHosts(name, [value]);
    console.log(`On the hosts ${HOSTS.join(" and ")}: ${install}
Then, on the first: tailmox setup --login-server ${loginServer(lab.plan)}
Its root password: ${lab.host("first").password}
Webhook: ${webhook}`);
  } else if (action === "tag" && value) await tagHost(fixtureOf(await loadLab(name)), value);
  else if (action === "policy" && value) await setPolicy(await loadLab(name), await readFile(value, "utf8"));
  else if (action === "policy") console.log(await readPolicy(await loadLab(name)));
  else throw new Error("expected: up NAME ROOTFS, policy NAME [FILE], or tag NAME HOST");
}
