/** What distinguishes a Proxmox host at a site that has `lan`: it has bridges, and its guests have a network. */

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import type { ImageFile } from "../images/recipe.ts";
import { machinePrograms } from "../machines/programs.ts";
import type { HostPlan, LabPlan } from "../plan.ts";
import { DEVICE_PROGRAM, GUESTS_DIR } from "../pve/guests/lab-paths.ts";

/** All hosts see this directory as `GUESTS_DIR`. */
export function guestsDir(plan: LabPlan): string {
  return join(plan.dir, "guests");
}

/** The arguments that a host with bridges adds to those of `hold`, and of systemd-nspawn. */
export async function bootArguments(
  plan: LabPlan,
  host: HostPlan,
): Promise<{ readonly hold: readonly string[]; readonly nspawn: readonly string[] }> {
  if (!host.networks) return { hold: [], nspawn: [] };
  const script = join(host.dir, "network.sh");
  await writeFile(script, networkScript(host));
  const { device } = await machinePrograms();
  return {
    hold: ["-network", script],
    nspawn: [`--bind=${guestsDir(plan)}:${GUESTS_DIR}`, `--bind-ro=${device}:${DEVICE_PROGRAM}`],
  };
}

/**
 * It runs before each boot, because a host's network namespace outlives the host. A new namespace supplies the kernel's
 * defaults, of which some cannot be written.
 */
function networkScript({ networks = [], lan }: HostPlan): string {
  const ports = networks.map(({ port }) => port);
  const [untagged] = networks;
  return `for name in $(ip -brief link | sed 's/[@ ].*//'); do
  case $name in ${["lo", ...ports].join("|")}) ;; *) ip link delete "$name" 2>/dev/null ;; esac
done
unshare --net sysctl --all --pattern '^net[.]ipv[46][.](ip_forward|conf[.](all|default)[.])' 2>/dev/null |
  sysctl --quiet --load=- 2>/dev/null
# Proxmox's defaults. Its firewall switches them on.
sysctl --quiet --ignore net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
set -e
${networks
  .map(({ bridge, port }) => `ip link add ${bridge} up type bridge\nip link set ${port} master ${bridge} up`)
  .join("\n")}
ip address add ${lan.address}/${lan.prefix} dev ${untagged?.bridge}
ip route add default via ${untagged?.gateway}
`;
}

/** Without power, neither the host nor its guests send another frame. */
export async function unplugHost({ namespace, networks = [] }: HostPlan): Promise<void> {
  for (const { port } of networks) await runOk(["ip", "-n", namespace, "link", "set", port, "down"]);
}

/** As Proxmox's installer writes it. The bridges of VLANs are not in it, because Proxmox creates them for its guests. */
export function interfacesFiles({ networks: [untagged] = [], lan }: HostPlan): ImageFile[] {
  if (!untagged) return [];
  const content = `auto lo
iface lo inet loopback

iface ${untagged.port} inet manual

auto ${untagged.bridge}
iface ${untagged.bridge} inet static
\taddress ${lan.address}/${lan.prefix}
\tgateway ${untagged.gateway}
\tbridge-ports ${untagged.port}
\tbridge-stp off
\tbridge-fd 0

source /etc/network/interfaces.d/*
`;
  return [{ path: "/etc/network/interfaces", content }];
}
