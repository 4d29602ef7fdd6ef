import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { maskedAmong } from "../../host/mask.ts";
import { poll, type RunResult } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { tryTls } from "../../host/tls.ts";
import {
  hasFiles,
  installUnit,
  isActive,
  removeUnit,
  type UnitFile,
  unitArgument,
  unitFile,
} from "../../host/unit.ts";
import { unix } from "../../host/unix-text.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import {
  CERTIFICATE,
  daysLeft,
  daysUntil,
  parseCertificate,
  proxyCertificatePath,
  readProxyCertificate,
} from "../../pve/web-certificate.ts";
import { type Port443, readPort443, readServeStatus, WEB_TARGET } from "../../tailnet/cli/serve.ts";

interface ServeSpec {
  readonly dnsName: string;
  readonly address: string;
}

/** Serves the Proxmox web interface at https://NAME, without a port and with a certificate that browsers trust. */
export function serveWeb({ dnsName, address }: ServeSpec): Step {
  return {
    name: "web interface",
    title: `serve the web interface at https://${dnsName} (tailscale serve, port 443 to 8006)`,
    plainTitle: `serve the web interface in the tailnet, at https://${dnsName}`,
    why: "it is reachable only from inside the tailnet",
    usually: "usually 2 s",
    check: async (host) => (await askPort443(host, dnsName))?.kind === "web page",
    do: async (host, onProgress) => {
      onProgress("tailscale serve");
      await host.change(
        { what: "tailscale serve 443 to 8006", undo: "tailscale serve --https=443 off" },
        (writer) => serve(writer, dnsName),
      );
      onProgress("testing the connection");
      // tailscaled loads the certificate with the first connection.
      const verified = await untilVerified(45_000, { address, port: 443, name: dnsName });
      if (!verified) throw failed("its certificate could not be verified", "check journalctl -u tailscaled");
      return `https://${dnsName}`;
    },
  };
}

/** Returns when the certificate expires, or undefined if it could not be verified in time. */
function untilVerified(ms: number, server: Parameters<typeof tryTls>[0]): Promise<Date | undefined> {
  return poll(ms, 1_000, async () => {
    const answer = await tryTls(server);
    return answer.kind === "verified" ? answer.validTo : undefined;
  });
}

/** Stops serving the web interface on port 443. */
export function stopServing(host: Host): Promise<void> {
  return host.change(
    { what: "tailscale serve --https=443 off", undo: "tailmox up --web serve" },
    async (writer) => {
      await writer.run(["tailscale", "serve", "--yes", "--https=443", "off"], { timeoutMs: 30_000 });
    },
  );
}

/** Returns undefined if tailscale fails, or answers in a format that tailmox does not know. */
export async function askPort443(reader: Reader, dnsName: string): Promise<Port443 | undefined> {
  return readPort443(await readServeStatus(reader), dnsName);
}

/**
 * If Serve is not yet enabled for the tailnet, the command prints a URL and waits forever, or exits with 0 without
 * doing anything. It therefore has a timeout, and only the resulting settings count (docs/dev/facts/tailscale.md#serve).
 */
async function serve(writer: Writer, dnsName: string): Promise<void> {
  const argv: Argv = ["tailscale", "serve", "--bg", "--yes", "--https=443", WEB_TARGET];
  let result = await writer.run(argv, { timeoutMs: SERVE_MS });
  if (result.stderr.includes("Another client is changing the serve config")) {
    result = await writer.run(argv, { timeoutMs: SERVE_MS });
  }
  if ((await askPort443(writer, dnsName))?.kind === "web page") return;
  throw failed(
    why(result),
    consentPage(result) ?? "check tailscale serve status and journalctl -u tailscaled",
  );
}

const SERVE_MS = 30_000;

function why(result: RunResult): string {
  if (consentPage(result)) return "a tailnet administrator must enable Tailscale Serve first";
  if (result.timedOut) return `tailscale serve did not finish within ${SERVE_MS / 1000} s`;
  return result.stderr.trim() || result.stdout.trim() || "tailscale serve did nothing and gave no reason";
}

function consentPage({ stdout, stderr }: RunResult): string | undefined {
  const url = unix(/https?:\/\/\S+\/f\/\S+/).exec(stdout + stderr)?.[0];
  return url === undefined ? undefined : `open ${url} and enable it`;
}

function failed(likely: string, fix: string): UserError {
  return new UserError("E_WEB_FAILED", "Tailscale is not serving the web interface", {
    likely,
    fix: `${fix}, then run ${advised("up")} again; to skip this step: ${advised("up")} --web none`,
  });
}

/**
 * Fetches Tailscale's certificate for this host. tailscaled caches it, and renews it while `serve` uses it. With
 * `toFiles`, the certificate and its key are also stored for pveproxy (docs/dev/facts/tailscale.md#certificates).
 */
export function fetchCertificate(dnsName: string, { toFiles }: { toFiles: boolean }): Step {
  return {
    name: "certificate",
    code: "certificate",
    title: `fetch a certificate for ${dnsName} through Tailscale`,
    why: PUBLISHES_HOSTNAME,
    usually: "usually 5-30 s",
    // tailscaled answers from its cache, so asking again costs nothing.
    do: async (host, onProgress) => {
      onProgress("waiting for the certificate authority");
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

/** The warning that is shown before the user is asked. */
export const PUBLISHES_HOSTNAME =
  "this publishes the hostname permanently, because every certificate is listed in Certificate Transparency logs";

/** Deletes the certificate and the key that `up` has stored for pveproxy. */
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

async function cert(writer: Writer, args: readonly string[]): Promise<string> {
  const argv: Argv = ["tailscale", "cert", ...args];
  const result = await writer.run(argv, { timeoutMs: ISSUE_MS });
  if (result.exitCode === 0) return result.stdout;
  throw notIssued(result.timedOut ? `no response within ${ISSUE_MS / 1000} s` : result.stderr.trim());
}

/** The certificate authority verifies a DNS record from several locations, which takes time. */
const ISSUE_MS = 120_000;

function notIssued(likely: string): UserError {
  return new UserError("E_WEB_FAILED", "no certificate could be fetched through Tailscale", {
    likely: likely || "tailscale cert gave no reason",
    fix: `check journalctl -u tailscaled, then run ${advised("up")} again; to skip this step: ${advised("up")} --web none`,
  });
}

/**
 * Installs Tailscale's certificate in pveproxy. This must come after a join, which removes it
 * (docs/dev/facts/proxmox.md#certificates).
 */
export function setCertificate({ node, dnsName, address }: ServeSpec & { readonly node: string }): Step {
  return {
    name: "pveproxy",
    title: `use that certificate for the web interface at https://${dnsName}:8006 (pvenode cert set)`,
    usually: "usually 3 s",
    check: async (host) =>
      (await readProxyCertificate(host, node)) === "tailmox" &&
      parseCertificate((await host.text(proxyCertificatePath(node))) ?? "")?.names.includes(dnsName) !==
        false,
    do: async (host, onProgress) => {
      onProgress("pvenode cert set");
      await host.change(
        {
          what: "pvenode cert set, with Tailscale's certificate",
          undo: "delete the certificate and its key: pvenode cert delete --restart 1",
        },
        async (writer) => {
          // Only tailmox's own certificate, for a former name, is replaced. Somebody else's may have been set just now.
          const force = (await readProxyCertificate(writer, node)) === "tailmox" ? ["--force", "1"] : [];
          const argv: Argv = [
            "pvenode",
            "cert",
            "set",
            CERTIFICATE.cert,
            CERTIFICATE.key,
            ...force,
            "--restart",
            "1",
          ];
          const { exitCode, stderr } = await writer.run(argv, { timeoutMs: PROXMOX_MS });
          if (exitCode !== 0) throw notSet(stderr.trim());
          await writer.write(CERTIFICATE.set, (await writer.text(CERTIFICATE.cert)) ?? "", 0o600);
        },
      );
      onProgress("testing the connection");
      const validTo = await untilVerified(30_000, { address, port: 8006, name: dnsName });
      if (!validTo) throw notSet("pveproxy still presents a different certificate after 30 s");
      return `https://${dnsName}:8006, valid for ${daysUntil(validTo)} days`;
    },
  };
}

/** Reverts pveproxy to the certificate of Proxmox's own authority, if it presents the one from tailmox. */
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
      fix: `check pvenode cert info and journalctl -u pveproxy, then run ${advised("up")} again; to skip this step: ${advised("up")} --web none`,
    },
  );
}

/**
 * Installs a timer that renews Tailscale's certificate. It uses only systemd and the host's own programs, so it keeps
 * working without the tailmox binary. It leaves a certificate alone that somebody else has set meanwhile.
 */
export function scheduleRenewal(spec: { node: string; dnsName: string }): Step {
  const files = renewalUnits(spec);
  return {
    name: "renewal",
    isSupporting: true,
    title: `renew the certificate automatically (${RENEWAL_TIMER})`,
    why: "it is valid for 90 days",
    usually: "usually 1 s",
    check: (host) => renews(host, spec),
    do: (host) =>
      installRenewal(host, files, [files[0]]).then(() => "checks daily, renews 30 days before expiry"),
  };
}

/** An update names no `timers`, so that one which the owner has stopped stays stopped. */
function installRenewal(host: Host, files: readonly UnitFile[], timers: readonly UnitFile[]): Promise<void> {
  return host.change(
    { what: `install ${RENEWAL_TIMER}`, undo: `systemctl disable --now ${RENEWAL_TIMER}` },
    (writer) =>
      installUnit(writer, {
        files,
        enable: timers,
        start: timers.map(({ name }) => name),
        failure: (_command, _likely, { stderr }) => notRenewed(stderr.trim()),
      }),
  );
}

/** Whether the timer is active and its units have the current texts, or the owner has masked one of them. */
export async function renews(reader: Reader, spec: { node: string; dnsName: string }): Promise<boolean> {
  const files = renewalUnits(spec);
  if ((await hasFiles(reader, files)) && (await isActive(reader, RENEWAL_TIMER, 60_000))) return true;
  return (
    (
      await maskedAmong(
        reader,
        files.map(({ name }) => name),
      )
    ).length > 0
  );
}

/** Brings installed units up to this release. It keeps their hostname, because a certificate would publish another one. */
export async function planRenewalUpdate(reader: Reader, node: string): Promise<Step[]> {
  const texts = await Promise.all(renewalPaths().map((path) => reader.text(path)));
  const dnsName = unix(/^ExecStart=tailscale cert .* (\S+)$/m).exec(texts.join("\n"))?.[1];
  if (dnsName === undefined) return [];
  const files: UnitFile[] = [];
  for (const file of renewalUnits({ node, dnsName })) if (!(await hasFiles(reader, [file]))) files.push(file);
  if (files.length === 0) return [];
  const title = `update ${RENEWAL_TIMER} and its services to this release`;
  const update = (host: Host) => installRenewal(host, files, []).then(() => "updated");
  return [{ name: "renewal", isSupporting: true, title, usually: "usually 1 s", do: update }];
}

/** Whether any of the renewal units is installed. */
export async function hasRenewal(reader: Reader): Promise<boolean> {
  const texts = await Promise.all(renewalPaths().map((path) => reader.text(path)));
  return texts.some(Boolean);
}

export async function stopRenewing(host: Host): Promise<void> {
  await host.change({ what: `remove ${RENEWAL_TIMER}`, undo: "tailmox up --web cert" }, (writer) =>
    removeUnit(writer, { disable: [RENEWAL_TIMER], files: renewalPaths() }),
  );
}

export const RENEWAL_TIMER = "tailmox-certificate.timer";
export const RENEWAL_UNIT = "tailmox-certificate.service";
const renewalPaths = () => renewalUnits({ node: "", dnsName: "" }).map(({ path }) => path);

function renewalUnits(spec: { node: string; dnsName: string }): [timer: UnitFile, ...UnitFile[]] {
  const { cert, key, set } = CERTIFICATE;
  const node = unitArgument(spec.node);
  const dnsName = unitArgument(spec.dnsName);
  return [
    unitFile(
      RENEWAL_TIMER,
      `# Written by tailmox up --web cert.
[Unit]
Description=Renew Tailscale's certificate of the Proxmox web interface

[Timer]
OnCalendar=daily
RandomizedDelaySec=6h
Persistent=true

[Install]
WantedBy=timers.target
`,
    ),
    unitFile(
      RENEWAL_UNIT,
      `# Written by tailmox up --web cert.
[Unit]
Description=Renew Tailscale's certificate of the Proxmox web interface
After=tailscaled.service pve-cluster.service

[Service]
Type=oneshot
# Only while the one before pveproxy is the one that tailmox set.
ExecCondition=cmp -s ${proxyCertificatePath(node)} ${set}
ExecStart=tailscale cert --min-validity=720h --cert-file=${cert} --key-file=${key} ${dnsName}
ExecStart=systemctl start tailmox-certificate-set.service
TimeoutStartSec=300
`,
    ),
    unitFile(
      "tailmox-certificate-set.service",
      `# Written by tailmox up --web cert.
[Unit]
Description=Set Tailscale's renewed certificate for the Proxmox web interface

[Service]
Type=oneshot
# tailscale writes the file only when it is another one.
ExecCondition=test ${cert} -nt ${set}
ExecStart=pvenode cert set ${cert} ${key} --force 1 --restart 1
ExecStart=install --mode=600 ${cert} ${set}
TimeoutStartSec=120
`,
    ),
  ];
}

function notRenewed(likely: string): UserError {
  return new UserError("E_WEB_FAILED", "the timer that renews the certificate is not running", {
    likely: likely || "systemctl gave no reason",
    fix: `check systemctl status ${RENEWAL_TIMER}, then run ${advised("up")} again`,
  });
}
