import { createPrivateKey, X509Certificate } from "node:crypto";
import { rm } from "node:fs/promises";
import { runOk } from "../../../scripts/run-ok.ts";
import { PveError, parameterError, textOf } from "../errors.ts";
import { readText, setContents } from "../node/files.ts";
import { at, type PveNode } from "../node/pve-node.ts";

interface Chosen {
  readonly restart: boolean;
  readonly print: (line: string) => void;
}

/** Puts a certificate and its key before pveproxy; words and refusals of docs/dev/facts/proxmox.md#certificates. */
export async function setCustomCertificate(
  node: PveNode,
  given: Chosen & { chain: string; key: string | undefined; force: boolean },
): Promise<void> {
  const { certPath, keyPath } = paths(node);
  const old = { cert: await readText(node, certPath), key: await readText(node, keyPath) };
  const key = given.key ?? old.key;
  if (key === undefined) {
    throw parameterError({ key: "Attempted to upload custom certificate without (existing) key." });
  }
  if (!given.force && old.cert !== undefined) {
    throw new PveError("Custom certificate file exists but force flag is not set.");
  }
  given.print("Setting custom certificate files\n");
  const mismatch = whyNot(given.chain, key);
  if (mismatch) throw new PveError(`Setting certificate files failed - ${mismatch}`);
  await setContents(node, certPath, given.chain, 0o640);
  if (given.key !== undefined) await setContents(node, keyPath, given.key, 0o640);
  if (given.restart) await reloadProxy(given.print);
}

/** Back to the certificate of the cluster's own authority. */
export async function removeCustomCertificate(node: PveNode, { restart, print }: Chosen): Promise<void> {
  print("Deleting custom certificate files\n");
  const { certPath, keyPath } = paths(node);
  for (const path of [certPath, keyPath]) await rm(at(node, path), { force: true });
  if (restart) await reloadProxy(print);
}

async function reloadProxy(print: Chosen["print"]): Promise<void> {
  print("Restarting pveproxy\n");
  await runOk(["systemctl", "reload-or-restart", "pveproxy"], { timeoutMs: 120_000 });
}

function whyNot(chain: string, key: string): string | undefined {
  try {
    const matches = new X509Certificate(chain).checkPrivateKey(createPrivateKey(key));
    return matches ? undefined : "key does not match the certificate (chain) (key values mismatch)";
  } catch (error) {
    return `key does not match the certificate (chain) (${textOf(error)})`;
  }
}

function paths(node: PveNode): { certPath: `/${string}`; keyPath: `/${string}` } {
  const base = `/etc/pve/nodes/${node.name}/pveproxy-ssl` as const;
  return { certPath: `${base}.pem`, keyPath: `${base}.key` };
}

/**
 * A certificate as `pvenode cert info` and the API show it (docs/dev/facts/proxmox.md#certificates); times in epoch
 * seconds.
 */
export function certificateInfo(filename: string, pem: string): Record<string, unknown> {
  const certificate = new X509Certificate(pem);
  const { asymmetricKeyType, asymmetricKeyDetails } = certificate.publicKey;
  const key = asymmetricKeyType === "rsa" ? "rsaEncryption" : "id-ecPublicKey";
  const bits =
    asymmetricKeyDetails?.modulusLength ?? CURVE_BITS[asymmetricKeyDetails?.namedCurve ?? ""] ?? 256;
  return {
    filename,
    fingerprint: certificate.fingerprint256,
    subject: slashes(certificate.subject),
    issuer: slashes(certificate.issuer),
    notbefore: Date.parse(certificate.validFrom) / 1000,
    notafter: Date.parse(certificate.validTo) / 1000,
    san: names(certificate.subjectAltName),
    pem: `${/-----BEGIN CERTIFICATE-----[\s\S]+?-----END CERTIFICATE-----/.exec(pem)?.[0] ?? pem}\n`,
    "public-key-type": key,
    "public-key-bits": bits,
  };
}

const CURVE_BITS: Readonly<Record<string, number>> = { prime256v1: 256, secp384r1: 384, secp521r1: 521 };

/** OpenSSL's one-line form, `/OU=.../CN=...`; an empty subject, as certificates by ACME have, is undefined in Bun. */
function slashes(name: string | undefined): string {
  if (!name) return "";
  return name
    .split("\n")
    .map((part) => `/${part}`)
    .join("");
}

function names(text: string | undefined): string[] {
  return (text ?? "")
    .split(", ")
    .filter((entry) => entry !== "")
    .map((entry) => entry.replace(/^[^:]+:/, ""));
}
