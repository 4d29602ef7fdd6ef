import { UserError } from "../errors.ts";
import type { Argv, Host, Reader, Writer } from "../host/host.ts";
import { poll, type RunResult } from "../host/run.ts";
import type { Step } from "../host/step.ts";
import { tryTls } from "../host/tls.ts";
import { unitArgument } from "../host/unit.ts";
import { type Port443, readPort443, WEB_TARGET } from "../tailnet/cli/serve.ts";
import { PROXMOX_MS } from "./ask.ts";
import {
  CERTIFICATE,
  daysLeft,
  daysUntil,
  proxyCertificatePath,
  readProxyCertificate,
} from "./web-certificate.ts";

interface ServeSpec {
  readonly dnsName: string;
  readonly address: string;
}

/** The web page of Proxmox at https://NAME, without a port and with a certificate that browsers know. */
export function serveWeb({ dnsName, address }: ServeSpec): Step {
  return {
    name: "web interface",
    title: `serve the web interface at https://${dnsName} (tailscale serve, port 443 to 8006)`,
    why: "it is reachable only from inside the tailnet",
    usually: "usually 2 s",
    check: async (host) => (await askPort443(host, dnsName))?.kind === "web page",
    do: async (host, doing) => {
      doing("tailscale serve");
      await host.change(
        { what: "tailscale serve 443 to 8006", undo: "tailscale serve --https=443 off" },
        (writer) => serve(writer, dnsName),
      );
      doing("testing the connection");
      // tailscaled loads the certificate with the first connection.
      const verified = await poll(45_000, 1_000, async () => {
        const answer = await tryTls({ address, port: 443, name: dnsName });
        return answer.kind === "verified" ? true : undefined;
      });
      if (!verified) throw failed("its certificate could not be verified", "check journalctl -u tailscaled");
      return `https://${dnsName}`;
    },
  };
}

/** Takes the web page away from port 443. */
export function stopServing(host: Host): Promise<void> {
  return host.change(
    { what: "tailscale serve --https=443 off", undo: "tailmox up --web serve" },
    async (writer) => {
      await writer.run(["tailscale", "serve", "--yes", "--https=443", "off"], { timeoutMs: 30_000 });
    },
  );
}

/** undefined when tailscale does not answer in a form that tailmox knows. */
export async function askPort443(reader: Reader, dnsName: string): Promise<Port443 | undefined> {
  const { exitCode, stdout } = await reader.run(["tailscale", "serve", "status", "--json"], {
    timeoutMs: 15_000,
  });
  return exitCode === 0 ? readPort443(stdout, dnsName) : undefined;
}

/**
 * Where the tailnet has no consent yet, serve shows a page and waits for ever, or ends with 0 and has done
 * nothing: so it is bounded, and what counts is the settings after it. Source: docs/facts/tailscale.md#serve.
 */
async function serve(writer: Writer, dnsName: string): Promise<void> {
  const argv: Argv = ["tailscale", "serve", "--bg", "--yes", "--https=443", WEB_TARGET];
  let result = await writer.run(argv, { timeoutMs: LONGEST_MS });
  if (result.stderr.includes("Another client is changing the serve config")) {
    result = await writer.run(argv, { timeoutMs: LONGEST_MS });
  }
  if ((await askPort443(writer, dnsName))?.kind === "web page") return;
  throw failed(
    why(result),
    consentPage(result) ?? "check tailscale serve status and journalctl -u tailscaled",
  );
}

const LONGEST_MS = 30_000;

function why(result: RunResult): string {
  if (consentPage(result)) return "a tailnet administrator must enable Tailscale Serve first";
  if (result.timedOut) return `tailscale serve did not finish within ${LONGEST_MS / 1000} s`;
  return result.stderr.trim() || result.stdout.trim() || "tailscale serve did nothing and gave no reason";
}

function consentPage({ stdout, stderr }: RunResult): string | undefined {
  const url = /https?:\/\/\S+\/f\/\S+/.exec(stdout + stderr)?.[0];
  return url === undefined ? undefined : `open ${url} and enable it`;
}

function failed(likely: string, fix: string): UserError {
  return new UserError("E_WEB_FAILED", "Tailscale is not serving the web interface", {
    likely,
    fix: `${fix}, then run tailmox up again; to skip this step: tailmox up --web none`,
  });
}

/**
 * Tailscale's certificate for this host's name. tailscaled keeps it, and renews it while `serve` uses it; `toFiles`
 * keeps certificate and key in files of root's as well, for pveproxy. Source: docs/facts/tailscale.md#certificates.
 */
export function fetchCertificate(dnsName: string, { toFiles }: { toFiles: boolean }): Step {
  return {
    name: "certificate",
    title: `fetch a certificate for ${dnsName} through Tailscale`,
    why: PUBLISHES_HOSTNAME,
    usually: "usually 5-30 s",
    // tailscaled answers from what it has kept, so asking again costs nothing.
    check: async () => false,
    do: async (host, doing) => {
      doing("waiting for the certificate authority");
      const pem = await host.change(
        { what: `fetch a certificate for ${dnsName}`, undo: `rm -r ${CERTIFICATE.folder}` },
        (writer) => (toFiles ? fetchFiles(writer, dnsName) : fetchCached(writer, dnsName)),
      );
      const days = daysLeft(pem);
      if (days === undefined) throw notIssued("the response is not a certificate");
      return `valid for ${days} days`;
    },
  };
}

/** Said before the question. */
export const PUBLISHES_HOSTNAME =
  "this publishes the hostname permanently, because every certificate is listed in Certificate Transparency logs";

/** Certificate and key that `up` keeps for pveproxy. */
export async function removeCertificate(host: Host): Promise<void> {
  await host.change(
    { what: `remove ${CERTIFICATE.folder}`, undo: "tailmox up --web cert" },
    async (writer) => {
      for (const file of [CERTIFICATE.cert, CERTIFICATE.key, CERTIFICATE.set]) await writer.remove(file);
    },
  );
}

/** Without a key file the key stays with tailscaled, and only the certificate is printed. */
async function fetchCached(writer: Writer, dnsName: string): Promise<string> {
  const text = await cert(writer, ["--cert-file=-", dnsName]);
  return text.slice(text.indexOf("-----BEGIN"));
}

async function fetchFiles(writer: Writer, dnsName: string): Promise<string> {
  await writer.run(["install", "--directory", "--mode=700", CERTIFICATE.folder]);
  await cert(writer, [`--cert-file=${CERTIFICATE.cert}`, `--key-file=${CERTIFICATE.key}`, dnsName]);
  return (await writer.text(CERTIFICATE.cert)) ?? "";
}

async function cert(writer: Writer, words: readonly string[]): Promise<string> {
  const argv: Argv = ["tailscale", "cert", ...words];
  const result = await writer.run(argv, { timeoutMs: ISSUE_MS });
  if (result.exitCode === 0) return result.stdout;
  throw notIssued(result.timedOut ? `no response within ${ISSUE_MS / 1000} s` : result.stderr.trim());
}

/** The authority asks for a DNS record, and looks for it from several places. */
const ISSUE_MS = 120_000;

function notIssued(likely: string): UserError {
  return new UserError("E_WEB_FAILED", "no certificate could be fetched through Tailscale", {
    likely: likely || "tailscale cert gave no reason",
    fix: "check journalctl -u tailscaled, then run tailmox up again; to skip this step: tailmox up --web none",
  });
}

interface SetCertificateSpec {
  readonly node: string;
  readonly dnsName: string;
  readonly address: string;
}

/**
 * Tailscale's certificate before pveproxy; after a join, since a join takes it away. Source:
 * docs/facts/proxmox.md#certificates.
 */
export function setCertificate({ node, dnsName, address }: SetCertificateSpec): Step {
  return {
    name: "pveproxy",
    title: `use that certificate for the web interface at https://${dnsName}:8006 (pvenode cert set)`,
    usually: "usually 3 s",
    check: async (host) => (await readProxyCertificate(host, node)) === "tailmox",
    do: async (host, doing) => {
      doing("pvenode cert set");
      await host.change(
        {
          what: "pvenode cert set, with Tailscale's certificate",
          undo: "delete the certificate and its key: pvenode cert delete --restart 1",
        },
        async (writer) => {
          // Without --force: somebody else's certificate is never replaced, not even one that came just now.
          const argv = [
            "pvenode",
            "cert",
            "set",
            CERTIFICATE.cert,
            CERTIFICATE.key,
            "--restart",
            "1",
          ] as const;
          const { exitCode, stderr } = await writer.run(argv, { timeoutMs: PROXMOX_MS });
          if (exitCode !== 0) throw notSet(stderr.trim());
          await writer.write(CERTIFICATE.set, (await writer.text(CERTIFICATE.cert)) ?? "", 0o600);
        },
      );
      doing("testing the connection");
      const validTo = await poll(30_000, 1_000, async () => {
        const answer = await tryTls({ address, port: 8006, name: dnsName });
        return answer.kind === "verified" ? answer.validTo : undefined;
      });
      if (!validTo) throw notSet("pveproxy still presents a different certificate after 30 s");
      return `https://${dnsName}:8006, valid for ${daysUntil(validTo)} days`;
    },
  };
}

/** pveproxy shows the certificate of its own authority again, where it shows ours. */
export async function unsetCertificate(host: Host, node: string): Promise<void> {
  if ((await readProxyCertificate(host, node)) !== "tailmox") return;
  await host.change({ what: "pvenode cert delete", undo: "tailmox up --web cert" }, async (writer) => {
    await writer.run(["pvenode", "cert", "delete", "--restart", "1"], { timeoutMs: PROXMOX_MS });
  });
}

function notSet(likely: string): UserError {
  return new UserError(
    "E_WEB_FAILED",
    "the Tailscale certificate could not be installed for the web interface",
    {
      likely: likely || "pvenode gave no reason",
      fix: "check pvenode cert info and journalctl -u pveproxy, then run tailmox up again; to skip this step: tailmox up --web none",
    },
  );
}

/**
 * Renews Tailscale's certificate before it ends. By systemd and the programs of the host alone, so that it works
 * wherever the file tailmox went. Left alone is a certificate that somebody else has set meanwhile.
 */
export function renewCertificate(spec: { node: string; dnsName: string }): Step {
  const files = renewalUnits(spec);
  return {
    name: "renewal",
    title: `renew the certificate automatically (${TIMER})`,
    why: "it is valid for 90 days",
    usually: "usually 1 s",
    check: (host) => renews(host, spec),
    do: async (host) => {
      await host.change(
        { what: `enable ${TIMER}`, undo: `systemctl disable --now ${TIMER}` },
        async (writer) => {
          for (const [path, text] of files) await writer.write(path, text, 0o644);
          await writer.run(["systemctl", "daemon-reload"]);
          const { exitCode, stderr } = await writer.run(["systemctl", "enable", "--now", TIMER]);
          if (exitCode !== 0) throw notRenewed(stderr.trim());
        },
      );
      return "checks daily, renews 30 days before expiry";
    },
  };
}

/** True when the timer runs, with what it is to do today. */
export async function renews(reader: Reader, spec: { node: string; dnsName: string }): Promise<boolean> {
  for (const [path, text] of renewalUnits(spec)) if ((await reader.text(path)) !== text) return false;
  return (await reader.run(["systemctl", "is-active", TIMER])).exitCode === 0;
}

/** True when any of its units is there. */
export async function hasRenewal(reader: Reader): Promise<boolean> {
  const texts = await Promise.all(renewalUnits({ node: "", dnsName: "" }).map(([path]) => reader.text(path)));
  return texts.some((text) => text !== undefined);
}

export async function stopRenewing(host: Host): Promise<void> {
  await host.change({ what: `remove ${TIMER}`, undo: "tailmox up --web cert" }, async (writer) => {
    await writer.run(["systemctl", "disable", "--now", TIMER]);
    for (const [path] of renewalUnits({ node: "", dnsName: "" })) await writer.remove(path);
    await writer.run(["systemctl", "daemon-reload"]);
  });
}

const TIMER = "tailmox-certificate.timer";

/** Path and text of each unit. */
function renewalUnits(spec: { node: string; dnsName: string }): (readonly [string, string])[] {
  const { cert, key, set } = CERTIFICATE;
  const node = unitArgument(spec.node);
  const dnsName = unitArgument(spec.dnsName);
  return [
    [
      `/etc/systemd/system/${TIMER}`,
      `# Written by tailmox up --web cert.
[Unit]
Description=Renew Tailscale's certificate of the Proxmox web page

[Timer]
OnCalendar=daily
RandomizedDelaySec=6h
Persistent=true

[Install]
WantedBy=timers.target
`,
    ],
    [
      "/etc/systemd/system/tailmox-certificate.service",
      `# Written by tailmox up --web cert.
[Unit]
Description=Renew Tailscale's certificate of the Proxmox web page
After=tailscaled.service pve-cluster.service

[Service]
Type=oneshot
# Only while the one before pveproxy is the one that tailmox set.
ExecCondition=cmp -s ${proxyCertificatePath(node)} ${set}
ExecStart=tailscale cert --min-validity=720h --cert-file=${cert} --key-file=${key} ${dnsName}
ExecStart=systemctl start tailmox-certificate-set.service
TimeoutStartSec=300
`,
    ],
    [
      "/etc/systemd/system/tailmox-certificate-set.service",
      `# Written by tailmox up --web cert.
[Unit]
Description=Set Tailscale's renewed certificate for the Proxmox web page

[Service]
Type=oneshot
# tailscale writes the file only when it is another one.
ExecCondition=test ${cert} -nt ${set}
ExecStart=pvenode cert set ${cert} ${key} --force 1 --restart 1
ExecStart=install --mode=600 ${cert} ${set}
TimeoutStartSec=120
`,
    ],
  ];
}

function notRenewed(likely: string): UserError {
  return new UserError("E_WEB_FAILED", "the timer that renews the certificate is not running", {
    likely: likely || "systemctl gave no reason",
    fix: `check systemctl status ${TIMER}, then run tailmox up again`,
  });
}
