import { expect } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { giveSecrets } from "../../lab/flows/give-secrets.ts";
import { tailmoxOn } from "../../lab/flows/tailmox-on.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { hostExec } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { restoreLab, snapshotLab } from "../../lab/machines/snapshot.ts";
import { type HostPlan, type LabPlan, planLab } from "../../lab/plan.ts";
import type { ScenarioInput } from "../../lab/scenario.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { poll } from "../../src/host/run.ts";

export interface Said {
  readonly exitCode: number | null;
  /** All lines, as one, so that a wrapped sentence can be looked for. */
  readonly text: string;
}

/** A lab whose hosts are in their tailnet, and can be brought back to that moment as often as a test wants. */
export interface Fixture {
  readonly plan: LabPlan;
  host(name: string): HostPlan;
  /** `tailmox up --yes` with the passwords of all peers, or any other command. */
  up(host: string, ...more: string[]): Promise<Said>;
  tailmox(host: string, ...argv: string[]): Promise<Said>;
  /** `tailmox admit --yes` of another host, by its address: a name proves nothing. */
  admit(member: string, joiner: string, wait: string): Promise<Said>;
  /** A bash script; throws when it ends with anything but 0, or takes more than 5 min. */
  sh(host: string, script: string, timeoutMs?: number): Promise<string>;
  /** Whether a bash script ends with 0. */
  holds(host: string, script: string): Promise<boolean>;
  /** Names and digests of all files in /etc/pve, but for what the HA services write every few seconds. */
  files(host: string): Promise<string>;
  keep(snapshot: string): Promise<void>;
  back(snapshot?: string): Promise<void>;
  close(): Promise<void>;
}

/** Sets the fixture: hosts with Tailscale logged in (`up --staging`), kept as the snapshot "staged". */
export async function startFixture(name: string, parts: Partial<ScenarioInput> = {}): Promise<Fixture> {
  const scenario = parseScenario({ ...THREE, name, summary: name, ...parts }, name);
  await takeDown(planLab(name, scenario));
  const plan = await labUp(name, scenario);
  const fixture = fixtureOf(plan);
  const flags = await giveSecrets(plan);
  const logIn = async (host: HostPlan) => {
    const said = await fixture.tailmox(host.name, "up", "--yes", "--staging", ...flags);
    if (said.exitCode !== 0) throw new Error(`${host.name} was not staged: ${said.text}`);
  };
  // The first one before the others: it gets the lowest address, and is elected.
  const hosts = plan.hosts.filter(({ plain }) => !plain);
  await Promise.all(hosts.slice(0, 1).map(logIn));
  await Promise.all(hosts.slice(1).map(logIn));
  await fixture.keep("staged");
  await Promise.all(hosts.map((host) => untilSeen(fixture, host.name, hosts.length - 1)));
  return fixture;
}

const THREE: Omit<ScenarioInput, "name" | "summary"> = {
  tailnet: "headscale",
  sites: [{ name: "a" }, { name: "b" }, { name: "c" }],
  hosts: [
    { name: "pve1", site: "a", release: "pve9", tailscale: true },
    { name: "pve2", site: "b", release: "pve8", tailscale: true },
    { name: "pve3", site: "c", release: "pve9", tailscale: true },
  ],
  defaultLink: { rttMs: 30 },
};

/** A lab as it stands. */
export function fixtureOf(plan: LabPlan): Fixture {
  const host = (wanted: string) => {
    const found = plan.hosts.find(({ name }) => name === wanted);
    if (!found) throw new Error(`no host ${wanted}`);
    return found;
  };
  const fixture: Fixture = {
    plan,
    host,
    up: (name, ...more) =>
      fixture.tailmox(name, "up", "--yes", "--password-file", "/root/passwords", ...more),
    async tailmox(name, ...argv) {
      const lines: string[] = [];
      const exitCode = await tailmoxOn(plan, host(name), argv, (line) => {
        console.log(line);
        lines.push(line.replace(/^ *\S+ \| ?/, "").trim());
      });
      return { exitCode, text: lines.join(" ") };
    },
    async admit(member, joiner, wait) {
      const address = (await fixture.sh(joiner, "tailscale ip -4")).trim();
      return fixture.tailmox(member, "admit", "--peer", address, "--yes", "--wait", wait);
    },
    async sh(name, script, timeoutMs = 300_000) {
      const result = await hostExec(plan, host(name), ["bash", "-c", script], { timeoutMs });
      if (result.exitCode !== 0) throw new Error(`${script} on ${name}: ${result.stdout}${result.stderr}`);
      return result.stdout;
    },
    holds: async (name, script) =>
      (await hostExec(plan, host(name), ["bash", "-c", script], { timeoutMs: 30_000 })).exitCode === 0,
    files: (name) => fixture.sh(name, PVE_DIGESTS),
    keep: (snapshot) => snapshotLab(plan, snapshot),
    async back(snapshot = "staged") {
      await restoreLab(plan, snapshot);
      await Promise.all(plan.hosts.map(({ name }) => untilSeen(fixture, name)));
    },
    close: () => takeDown(plan),
  };
  return fixture;
}

/**
 * A shell command. HA's services write these files by themselves, and Proxmox each file by way of `NAME.tmp.PID`
 * (docs/dev/facts/proxmox.md#high-availability). periods.pl sets its mark whenever a node is missing.
 */
export const PVE_DIGESTS =
  "find /etc/pve -path /etc/pve/priv/lock -prune -o -type f ! -name '.*' ! -name '*.tmp.*' " +
  "! -name 'tailmox-period-*' ! -name lrm_status ! -name manager_status ! -name crm_commands -print | sort | xargs -d '\\n' sha256sum";

/** For `qm create`: a VM that Proxmox's own programs can start in the lab, which has little memory and no KVM. */
export const STARTABLE = "--memory 32 --kvm 0";

/**
 * Expects that a VM which is made now on the first of these members is on its disk after a power cut of all of them:
 * whoever opens the database behind /etc/pve beside pmxcfs ends that (docs/dev/facts/proxmox.md#the-database).
 */
export async function expectOnDisk(
  { plan, host, sh }: Fixture,
  names: readonly [string, ...string[]],
  guest: number,
): Promise<void> {
  const [first, ...others] = names;
  await sh(first, `qm create ${guest} --name kept ${STARTABLE} && sync`);
  await Promise.all(names.map((name) => crashHost(plan, host(name))));
  await bootHost(plan, host(first));
  // Read-only, and before the others could give it back.
  expect(await sh(first, `cat /etc/pve/nodes/${first}/qemu-server/${guest}.conf`)).toContain("name: kept");
  await Promise.all(others.map((name) => bootHost(plan, host(name))));
  await waitForVotes(plan, names.map(host), { quorate: true, votes: names.length });
  await sh(first, `qm destroy ${guest}`);
}

/** Until a host that has just booted answers Proxmox's tools and sees all others in the tailnet. */
async function untilSeen(
  fixture: Fixture,
  name: string,
  others = fixture.plan.hosts.length - 1,
): Promise<void> {
  const script = `pvesh get /version >/dev/null && tailscale status --json | grep -c '"Online": true' | grep -qx ${others + 1}`;
  const seen = await poll(180_000, 500, async () => ((await fixture.holds(name, script)) ? true : undefined));
  if (!seen) throw new Error(`${name} does not see ${others} others in the tailnet`);
}

/**
 * A host and another one no longer hear each other in the tailnet, until what this gives is called. Not by cutting the
 * line: the tailnet would go round by its relay.
 */
export async function dropPackets(
  { sh }: Fixture,
  host: string,
  other: string,
): Promise<() => Promise<string>> {
  const address = (await sh(other, "tailscale ip -4")).trim();
  const rules = (flag: string) =>
    sh(host, `iptables ${flag} INPUT -s ${address} -j DROP; iptables ${flag} OUTPUT -d ${address} -j DROP`);
  await rules("-I");
  return () => rules("-D");
}
