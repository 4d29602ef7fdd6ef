import { randomUUID } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import type { Lowers } from "../images/image.ts";
import type { ImageFile } from "../images/recipe.ts";
import { interfacesFiles } from "../lan/host.ts";
import type { HostPlan, LabPlan } from "../plan.ts";
import { DEBIAN_NAME } from "../tailnet/addresses.ts";

/** What makes a root this host's: its name, addresses, password, machine id, certificate authorities. */
export async function identityFiles(
  plan: LabPlan,
  host: HostPlan,
  lowers: Lowers,
  given: readonly ImageFile[],
): Promise<ImageFile[]> {
  const nameServer = host.networks?.[0]?.gateway ?? plan.internet.address;
  const name = plan.scenario.hosts.find((one) => one.name === host.name)?.hostname ?? host.name;
  return [
    { path: "/etc/hostname", content: `${name}\n` },
    { path: "/etc/hosts", content: hostsFile({ ...host, name }) },
    { path: "/etc/machine-id", content: `${randomUUID().replaceAll("-", "")}\n`, mode: 0o444 },
    { path: "/etc/resolv.conf", content: `search ${DOMAIN}\nnameserver ${nameServer}\n` },
    ...interfacesFiles(host),
    {
      path: "/etc/shadow",
      content: await shadowFile(host, await inLowers(lowers, "etc/shadow")),
      mode: 0o640,
    },
    // Debian's own mirror by its official name, which the lab's internet has; other roots bring their own,
    // unless the host has bridges and will need packages for them.
    ...(host.rootfs === undefined || host.networks
      ? [{ path: "/etc/apt/sources.list", content: sourcesList(host) }]
      : []),
    // Bun's HTTPS server stalls in the middle of a large file if further requests are already waiting.
    { path: "/etc/apt/apt.conf.d/90lab", content: 'Acquire::https::Pipeline-Depth "0";\n' },
    ...(await trustFile(lowers, given)),
  ];
}

/**
 * As Proxmox's installer writes it: the name means the LAN address, in one line
 * (docs/dev/facts/proxmox.md#name-and-address).
 */
export function hostsFile(host: Pick<HostPlan, "name" | "lan">): string {
  return `127.0.0.1 localhost.localdomain localhost
${host.lan.address} ${host.name}.${DOMAIN} ${host.name}

# The following lines are desirable for IPv6 capable hosts

::1     ip6-localhost ip6-loopback
fe00::0 ip6-localnet
ff00::0 ip6-mcastprefix
ff02::1 ip6-allnodes
ff02::2 ip6-allrouters
ff02::3 ip6-allhosts
`;
}

function sourcesList({ release }: Pick<HostPlan, "release">): string {
  return `deb http://${DEBIAN_NAME}/debian ${release === "pve8" ? "bookworm" : "trixie"} main\n`;
}

const DOMAIN = "example.lan";

/** The image's shadow file with a hash of the host's password for root. */
async function shadowFile(host: HostPlan, text: string): Promise<string> {
  const hash = (await runOk(["openssl", "passwd", "-6", "-stdin"], { input: `${host.password}\n` })).trim();
  return text.replace(/^root:[^:]*:/m, () => `root:${hash}:`);
}

/** The bundle that update-ca-certificates would make: Debian's authorities and those among the given files. */
async function trustFile(lowers: Lowers, given: readonly ImageFile[]): Promise<ImageFile[]> {
  const authorities = given.filter(({ path }) => path.startsWith("/usr/local/share/ca-certificates/"));
  if (authorities.length === 0) return [];
  const texts = await Promise.all(
    authorities.map(({ content, from }) => content ?? (from ? readFile(from, "utf8") : "")),
  );
  const debian = await inLowers(lowers, "etc/ssl/certs/ca-certificates.crt");
  return [{ path: "/etc/ssl/certs/ca-certificates.crt", content: [debian, ...texts].join("") }];
}

/** A file as the overlay of `lowers` shows it. */
async function inLowers([first, ...rest]: readonly string[], path: string): Promise<string> {
  if (first === undefined) throw new Error(`the image has no /${path}`);
  return readFile(join(first, path), "utf8").catch(() => inLowers(rest, path));
}
