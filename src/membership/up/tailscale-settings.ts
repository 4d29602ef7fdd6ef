import { isIP, isIPv4 } from "node:net";
import { subnetRoutes } from "../../cluster/access/subnet-routes.ts";
import { resolveIn } from "../../cluster/hosts-file.ts";
import { advised } from "../../host/advised.ts";
import type { Host, Reader } from "../../host/host.ts";
import { readRoute, resolveName } from "../../host/network.ts";
import type { Step } from "../../host/step.ts";
import type { Progress } from "../../host/ui.ts";
import { unix } from "../../host/unix-text.ts";
import { isTailnetAddress } from "../../ip.ts";
import { type RemoteServer, readRemoteServers } from "../../pve/remote-servers.ts";
import { changeSetting, isMagicDnsName, offCommand } from "../../tailnet/cli/settings.ts";
import { type HurtfulSetting, hurtfulSettings, type TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import { readAdministrators } from "./lockout.ts";
import type { LocalTailnet, UpOptions } from "./types.ts";

/**
 * Plans to disable the settings of an existing login that harm a cluster. A setting on which this host depends stays
 * enabled, with a warning. Disconnecting a session requires --accept-risk.
 */
export async function planSettings(
  host: Host,
  { prefs, status, address }: LocalTailnet,
  { acceptRisks }: Pick<UpOptions, "acceptRisks">,
  progress: Pick<Progress, "note">,
): Promise<Step[]> {
  const mayLoseSsh = acceptRisks.includes("lose-ssh");
  const steps: Step[] = [];
  for (const setting of hurtfulSettings(prefs)) {
    const off = offCommand(setting);
    const cutOff = mayLoseSsh ? [] : await affectedSessions(host, setting, address);
    const needs = await dependentsOf(host, setting, status);
    if (cutOff.length + needs.length === 0) {
      steps.push(changeSetting(setting, { mayLoseSsh }));
      continue;
    }
    const fix =
      cutOff.length > 0
        ? `log in over the LAN or at the console, then run: ${off}; or accept this risk: ${advised("up")} --accept-risk lose-ssh`
        : off;
    const first =
      needs.length > 0
        ? "leave it enabled until this host uses the LAN or tailnet address of each of those servers. Only then: "
        : "";
    progress.note(
      `!! ${setting.name} stays enabled in Tailscale. Risk: ${setting.why}.`,
      ...cutOff.map((who) => `   Disabling it would disconnect ${who}.`),
      ...needs.map((what) => `   This host needs it for ${what}`),
      `   Fix: ${first}${fix}`,
    );
  }
  return steps;
}

/** Describes the sessions that disabling a setting would disconnect. Only `ssh` and `accept-routes` can do that. */
async function affectedSessions(host: Host, { name }: HurtfulSetting, address: string): Promise<string[]> {
  if (name === "ssh") return (await isTailnetSession(host, address)) ? ["your own session"] : [];
  if (name !== "accept-routes") return [];
  // Only administrators behind a subnet router depend on it.
  const sessions = (await sessionsThroughTunnel(host)).filter((from) => !isTailnetAddress(from));
  return sessions.map((from) => `the session from ${from}`);
}

/** Describes what would stop working on this host if a setting were disabled. */
async function dependentsOf(host: Host, { name }: HurtfulSetting, status: TailnetStatus): Promise<string[]> {
  if (name === "accept-routes") return throughSubnetRoute(host, status);
  if (name === "accept-dns") return throughMagicDns(host, status);
  return [];
}

/** Describes the servers outside the tailnet that are routed through the tunnel. */
async function throughSubnetRoute(host: Host, { peers }: TailnetStatus): Promise<string[]> {
  const servers = await readRemoteServers(host);
  const found = await Promise.all(
    servers.map(async (one) => {
      const addresses = isIP(one.server) ? [one.server] : await resolveName(host, one.server);
      const address = addresses.find(isIPv4) ?? addresses[0];
      if (address === undefined && subnetRoutes(peers).length > 0)
        return [formatDependency(one, "this name does not resolve now, and may be behind a subnet route")];
      if (address === undefined || isTailnetAddress(address) || !(await isThroughTunnel(host, address)))
        return [];
      return [formatDependency(one, `${address} is reached through a subnet route`)];
    }),
  );
  return found.flat();
}

/** Describes the servers whose names only MagicDNS resolves. */
async function throughMagicDns(host: Host, status: TailnetStatus): Promise<string[]> {
  const hosts = (await host.text("/etc/hosts")) ?? "";
  return (await readRemoteServers(host))
    .filter(({ server }) => !isIPv4(server) && isMagicDnsName(server, status))
    .filter(({ server }) => resolveIn(hosts, server).length === 0)
    .map((one) => formatDependency(one, "only MagicDNS resolves this name"));
}

function formatDependency({ what, server }: RemoteServer, why: string): string {
  return `${what} (${server}: ${why})`;
}

/**
 * Reports whether tailmox runs in a Tailscale SSH session, or in any SSH session to the tailnet address. Disabling
 * Tailscale SSH would end it. sudo and su remove SSH_CONNECTION, so the parent processes are checked as well.
 */
export async function isTailnetSession(
  reader: Pick<Reader, "text">,
  address: string,
  { ssh, pid }: { ssh: string | undefined; pid: number } = {
    ssh: process.env.SSH_CONNECTION,
    pid: process.ppid,
  },
): Promise<boolean> {
  // The fields of SSH_CONNECTION are the client's address and port, and the server's address and port.
  if (ssh?.split(" ")[2] === address) return true;
  let parent = pid;
  for (let depth = 0; depth < 64 && parent > 1; depth++) {
    const status = (await reader.text(`/proc/${parent}/status`)) ?? "";
    if (unix(/^Name:\s+tailscaled$/m).test(status)) return true;
    parent = Number(unix(/^PPid:\s+(\d+)$/m).exec(status)?.[1] ?? 0);
  }
  return false;
}

/** Returns the addresses of administrators who are connected through the tunnel, and depend on Tailscale. */
export async function sessionsThroughTunnel(reader: Reader): Promise<string[]> {
  const administrators = await readAdministrators(reader);
  const through = await Promise.all(administrators.map((address) => isThroughTunnel(reader, address)));
  return administrators.filter((_, index) => through[index]);
}

async function isThroughTunnel(reader: Reader, address: string): Promise<boolean> {
  return (await readRoute(reader, address))?.dev?.startsWith("tailscale") ?? false;
}
