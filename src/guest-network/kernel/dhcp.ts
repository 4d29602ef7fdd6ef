/** The DHCP server of a gateway. It gives each guest the address that it had at home, and nobody else any. */

import type { Reader, Writer } from "../../host/host.ts";
import { runTransient } from "../../host/transient.ts";
import { isActive } from "../../host/unit.ts";
import { networkOf, parsePrefix } from "../../ip.ts";
import type { Lan } from "../../state/records/network.ts";
import type { OffsiteGuest } from "../layout.ts";
import { failure, TIMEOUT } from "./commands.ts";
import { SPARE_RESOLVER } from "./gateway-rules.ts";
import { gatewayNames, lansNamed } from "./names.ts";

const DIRECTORY = "/run/tailmox-network";
const fileOf = (id: number) => `dhcp-${id}.conf`;
const pathOf = (id: number) => `${DIRECTORY}/${fileOf(id)}`;
const unitOf = (id: number) => `tailmox-dhcp-${id}.service`;

/** The lease is short, so that a guest soon asks its real router again after a failback. */
export function dhcpConfig({ subnet, gateway }: Lan, guests: readonly OffsiteGuest[]): string {
  const bits = parsePrefix(subnet)?.bits ?? 32;
  const [network] = networkOf(gateway, bits).split("/");
  const [mask] = networkOf("255.255.255.255", bits).split("/");
  return [
    "port=0",
    "interface=lan",
    "pid-file=",
    "leasefile-ro",
    "no-ping",
    "quiet-dhcp",
    "dhcp-authoritative",
    "dhcp-ignore=tag:!known",
    `shared-network=lan,${network}`,
    `dhcp-range=${network},static,${mask},10m`,
    `dhcp-option=option:router,${gateway}`,
    `dhcp-option=option:dns-server,${gateway},${SPARE_RESOLVER}`,
    ...guests.map(({ mac, address }) => `dhcp-host=${mac},${address}`),
    "",
  ].join("\n");
}

export function isDhcpRunning(host: Reader, id: number): Promise<boolean> {
  return isActive(host, unitOf(id), TIMEOUT.timeoutMs);
}

/** The file exists for as long as the server may be running, and never changes while it does. */
export async function serveDhcp(writer: Writer, lan: Lan, guests: readonly OffsiteGuest[]): Promise<void> {
  if (guests.length === 0) return stopDhcp(writer, lan.id);
  const config = dhcpConfig(lan, guests);
  if ((await writer.text(pathOf(lan.id))) === config && (await isDhcpRunning(writer, lan.id))) return;
  await stopDhcp(writer, lan.id);
  await writer.write(pathOf(lan.id), config, 0o644);
  await runTransient(writer, ["dnsmasq", "--keep-in-foreground", `--conf-file=${pathOf(lan.id)}`], {
    unit: unitOf(lan.id),
    description: `DHCP for offsite guests of ${lan.subnet}`,
    type: "exec",
    properties: [`NetworkNamespacePath=/run/netns/${gatewayNames(lan.id).namespace}`],
    failure: failure(writer),
  });
}

/** The exit status of `systemctl stop` for a transient unit that has ended. */
const NOT_LOADED = 5;

export async function stopDhcp(writer: Writer, id: number): Promise<void> {
  if ((await writer.text(pathOf(id))) === undefined) return;
  const result = await writer.run(["systemctl", "stop", unitOf(id)], TIMEOUT);
  if (result.exitCode !== 0 && result.exitCode !== NOT_LOADED)
    throw failure(writer)(result.argv.join(" "), result.stderr.trim() || "systemd does not answer", result);
  await writer.remove(pathOf(id));
}

export async function lansWithDhcp(host: Reader): Promise<number[]> {
  return lansNamed(await host.list(DIRECTORY), fileOf);
}
