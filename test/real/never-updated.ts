/** Turns a default host into one that has not been updated since its installation. */

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { putFile } from "../../lab/machines/exec.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { releaseText } from "../../lab/tailnet/repository-texts.ts";
import { ensureVendorKey } from "../../lab/tailnet/vendor-key.ts";
import { ARCH } from "../install/apt-host.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { mockBootLoader, offerPackage } from "../scenarios/packages.ts";

export const OLD_KERNEL = "6.14.8-2-pve";
export const NEW_KERNEL = "7.0.14-1-pve";

const KEYRING = "/usr/share/keyrings/proxmox-archive-keyring.gpg";

const enterprise = (path: string, component: string) => `Types: deb
URIs: https://enterprise.proxmox.com/debian/${path}
Suites: trixie
Components: ${component}
Signed-By: ${KEYRING}
`;

/**
 * The host gets the installer's repositories, a mock of the boot loader, and its own stand-in for download.proxmox.com,
 * which offers a kernel package. apt and dpkg are real. The enterprise repositories do not exist in the lab, so they fail.
 */
export async function makeNeverUpdated(lab: Fixture, host: string): Promise<void> {
  const write = (path: string, text: string) => writeHostFile(lab.plan, lab.host(host), path, text, 0o644);
  await mockBootLoader(lab, host, OLD_KERNEL);
  await lab.sh(host, "mkdir -p /srv/apt; echo 9 >/srv/apt/major");
  await offerPackage(lab, host, "proxmox-default-kernel", "1");
  await lab.sh(host, "dpkg -i /srv/apt/*.deb");
  await offerPackage(lab, host, "proxmox-kernel-7.0", "1", `touch /boot/vmlinuz-${NEW_KERNEL}`);
  await offerPackage(lab, host, "proxmox-default-kernel", "2", "", "proxmox-kernel-7.0");
  await serveAsProxmox(lab, host);
  await write("/etc/apt/sources.list.d/pve-enterprise.sources", enterprise("pve", "pve-enterprise"));
  await write("/etc/apt/sources.list.d/ceph.sources", enterprise("ceph-squid", "enterprise"));
}

/** Signs the index of /srv/apt, and serves that folder on the host as a proxy for the free repository. */
async function serveAsProxmox({ plan, host, sh }: Fixture, name: string): Promise<void> {
  const key = await ensureVendorKey();
  const index = `pve-no-subscription/binary-${ARCH}`;
  const indexes = { [`${index}/Packages`]: Buffer.from(await sh(name, "cat /srv/apt/Packages")) };
  const folder = host(name).dir;
  const release = releaseText({ codename: "trixie", architecture: ARCH, date: new Date(), indexes });
  await writeFile(join(folder, "Release"), release.replace(": main", ": pve-no-subscription"));
  await key.sign(join(folder, "Release"));
  // A proxy is asked for whole URLs, which this server takes for paths.
  const root = "/srv/proxy/http:/download.proxmox.com/debian";
  await sh(
    name,
    `set -e; mkdir -p ${root} /srv/apt/dists/trixie/${index}; ln -s /srv/apt ${root}/pve
     cp /srv/apt/Packages /srv/apt/dists/trixie/${index}
     echo 'Acquire::http::Proxy::download.proxmox.com "http://127.0.0.1:8099";' >/etc/apt/apt.conf.d/91proxy
     systemd-run --quiet python3 -m http.server --bind 127.0.0.1 --directory /srv/proxy 8099`,
  );
  await putFile(plan, host(name), join(folder, "InRelease"), "/srv/apt/dists/trixie/InRelease");
  await putFile(plan, host(name), key.keyring, KEYRING);
}
