import { expect } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { giveSecrets } from "../../lab/flows/give-secrets.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { poll } from "../../src/host/run.ts";
import { type Fixture, fixtureOf } from "./fixture.ts";

export interface LanSite extends Fixture {
  /** What leads `tailmox up` into the tailnet, and to the passwords. */
  readonly flags: readonly string[];
  readonly home: readonly string[];
}

/**
 * Boots these hosts behind one router and, unless `far` is false, the host "far" at another site. None is logged in to
 * the tailnet. The second host has Proxmox VE 8, unless `mixed` is false. `witness` adds a Debian host to the LAN.
 */
export async function startLanSite(
  name: string,
  home: readonly string[],
  { tailscale = true, far = true, zfs = false, mixed = true, witness = false, tailnet = "headscale" } = {},
): Promise<LanSite> {
  const hosts = (far ? [...home, "far"] : home).map((host, index) => ({
    name: host,
    site: host === "far" ? "rented" : "home",
    release: mixed && index === 1 ? "pve8" : "pve9",
    tailscale,
    zfs,
  }));
  const sites = [{ name: "home", nat: true }, ...(far ? [{ name: "rented" }] : [])];
  const input = {
    name,
    summary: name,
    tailnet,
    sites,
    hosts: [...hosts, ...(witness ? [WITNESS] : [])],
    defaultLink: { rttMs: 30 },
  };
  const scenario = parseScenario(input, name);
  await takeDown(planLab(name, scenario));
  const plan = await labUp(name, scenario);
  return { ...fixtureOf(plan), home, flags: await giveSecrets(plan) };
}

const WITNESS = { name: "witness", site: "home", release: "pve9", plain: true, tailscale: false };

/** The cluster "office" of the hosts at home, as people make it with Proxmox's own tools. */
export async function clusterOnLan(
  site: LanSite,
  links = (name: string) => `--link0 ${site.host(name).lan.address}`,
): Promise<void> {
  const [first = "", ...others] = site.home;
  const address = (name: string) => site.host(name).lan.address;
  await site.sh(first, `pvecm create office ${links(first)}`);
  for (const [index, name] of others.entries()) {
    await untilWritable(site, [first], index + 1);
    const key = (await site.sh(name, "cat /root/.ssh/id_rsa.pub")).trim();
    await site.sh(first, `echo '${key}' >> /root/.ssh/authorized_keys`);
    await site.sh(name, `ssh-keyscan ${address(first)} >> /root/.ssh/known_hosts`);
    await site.sh(name, `HOME=/root pvecm add ${address(first)} --use_ssh ${links(name)}`);
  }
  await untilWritable(site, site.home);
  for (const name of site.home) await site.sh(name, "sync");
}

export async function cutPower({ plan, host }: Fixture, names: readonly string[]): Promise<void> {
  await Promise.all(names.map((name) => crashHost(plan, host(name))));
}

export async function switchOn({ plan, host }: Fixture, names: readonly string[]): Promise<void> {
  await Promise.all(names.map((name) => bootHost(plan, host(name))));
}

/** Until each of them sees so many votes, and can write to /etc/pve. */
export async function untilWritable(
  lab: Fixture,
  names: readonly string[],
  votes = names.length,
): Promise<void> {
  const script = `corosync-quorumtool -s | grep -q '^Total votes: *${votes}$' &&
    timeout 10 touch /etc/pve/seen-$HOSTNAME && timeout 10 rm /etc/pve/seen-$HOSTNAME`;
  try {
    for (const name of names) await until(lab, name, script);
  } catch (error) {
    // The lab is gone by the time that somebody reads the failure.
    for (const name of names) console.error(name, await lab.sh(name, VOTE_EVIDENCE).catch(String));
    throw error;
  }
}

const VOTE_EVIDENCE = `corosync-quorumtool -s; corosync-cmapctl quorum.; corosync-qdevice-tool -sv; tailscale status
  journalctl --boot --no-pager --lines 40 --unit corosync --unit corosync-qdevice --unit pve-cluster`;

export async function until(lab: Fixture, name: string, script: string): Promise<void> {
  const holds = await poll(240_000, 1_000, async () => (await lab.holds(name, script)) || undefined);
  expect([name, script, holds]).toEqual([name, script, true]);
}
