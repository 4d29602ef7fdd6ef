import { X509Certificate } from "node:crypto";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";

/** The certificate that pveproxy presents: one from Proxmox's own authority, one that tailmox set, or another one. */
export type ProxyCertificate = "own authority" | "tailmox" | "foreign";

const FOLDER = "/var/lib/tailmox/web";

/** Where tailmox stores Tailscale's newest certificate, its key, and the certificate that it last gave to pveproxy. */
export const CERTIFICATE = {
  folder: FOLDER,
  cert: `${FOLDER}/cert.pem`,
  key: `${FOLDER}/key.pem`,
  set: `${FOLDER}/set.pem`,
} as const;

/** The path of a custom certificate for pveproxy (docs/dev/facts/proxmox.md#certificates). */
export function proxyCertificatePath(node: string): string {
  return `/etc/pve/nodes/${node}/pveproxy-ssl.pem`;
}

export const AUTHORITY_PATH = "/etc/pve/pve-root-ca.pem";

/** Matches the lines of a node's configuration that make Proxmox use ACME. */
export const ACME_SETTING = "^acme(domain[0-9]+)?:";

export interface Certificate {
  readonly fingerprint: string;
  readonly fromMs: number;
  readonly untilMs: number;
  /** The DNS names for which it is valid. */
  readonly names: readonly string[];
}

/** Of a chain, it returns the first certificate, which is the server's own. */
export function parseCertificate(pem: string): Certificate | undefined {
  try {
    const { fingerprint256, validFrom, validTo, subjectAltName = "" } = new X509Certificate(pem);
    const names = subjectAltName
      .split(", ")
      .flatMap((entry) => unix(/^DNS:([\w.*-]+)$/).exec(entry)?.[1] ?? []);
    return {
      fingerprint: fingerprint256,
      fromMs: Date.parse(validFrom),
      untilMs: Date.parse(validTo),
      names,
    };
  } catch {
    return undefined;
  }
}

export async function readProxyCertificate(
  reader: Pick<Reader, "text">,
  node: string,
): Promise<ProxyCertificate> {
  const shown = await reader.text(proxyCertificatePath(node));
  if (shown === undefined) return "own authority";
  const ours = [await reader.text(CERTIFICATE.set), await reader.text(CERTIFICATE.cert)];
  return ours.includes(shown) ? "tailmox" : "foreign";
}

/** Whether Proxmox fetches certificates for this node by ACME. They would replace the one from tailmox. */
export async function hasAcme(reader: Pick<Reader, "text">, node: string): Promise<boolean> {
  return unix(new RegExp(ACME_SETTING, "m")).test((await reader.text(`/etc/pve/nodes/${node}/config`)) ?? "");
}

/** Returns for how many days a PEM certificate is still valid, or undefined if the text is not a certificate. */
export function daysLeft(pem: string): number | undefined {
  const certificate = parseCertificate(pem);
  return certificate && daysUntil(new Date(certificate.untilMs));
}

/** Whether the node's own certificate lists this address (docs/dev/facts/proxmox.md#certificates). */
export async function isCertifiedFor(
  reader: Pick<Reader, "text">,
  { node, address }: { readonly node: string; readonly address: string },
): Promise<boolean> {
  try {
    const pem = (await reader.text(`/etc/pve/nodes/${node}/pve-ssl.pem`)) ?? "";
    return new X509Certificate(pem).checkIP(address) !== undefined;
  } catch {
    return false;
  }
}

export function daysUntil(date: Date): number {
  return Math.floor((date.getTime() - clock.now()) / 86_400_000);
}
