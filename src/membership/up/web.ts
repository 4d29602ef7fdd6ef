import {
  askPort443,
  fetchCertificate,
  renews,
  scheduleRenewal,
  serveWeb,
  setCertificate,
} from "../../cluster/access/web-interface.ts";
import { readWebModes, recordWebMode } from "../../cluster/access/web-mode.ts";
import type { HostsEntry } from "../../cluster/hosts-file.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { tryTls, untilSteady } from "../../host/tls.ts";
import type { Phase } from "../../host/ui.ts";
import {
  daysUntil,
  hasAcme,
  type ProxyCertificate,
  readProxyCertificate,
} from "../../pve/web-certificate.ts";
import type { Port443, ServiceName } from "../../tailnet/cli/serve.ts";
import type { TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import { assertServiceCan, type OfferedService, showService } from "./service.ts";
import { type LocalTailnet, selfIn, type UpContext, type UpOptions, type WebKind } from "./types.ts";

/** How the web interface is reached, apart from port 8006 of the address. `reason` explains why that does not work. */
export interface Web {
  readonly kind: WebKind;
  readonly url?: string;
  readonly validDays?: number;
  readonly reason?: string;
}

interface PagePlan {
  /** The current state, or the state after the steps. */
  readonly web: Web;
  readonly steps: readonly Step[];
}

export interface WebPlan extends PagePlan {
  /** The Service under which this host is to offer the web interface, if any. */
  readonly service: ServiceName | undefined;
}

/**
 * Phase 3: plans how browsers will reach this host. Throws if --web or --service asks for something impossible. It
 * changes nothing.
 */
export async function planWeb(context: UpContext): Promise<WebPlan> {
  const { host, tailnet, options } = context;
  const service =
    options.service === undefined || options.staging
      ? undefined
      : await assertServiceCan(host, tailnet.status, options.service);
  return { ...(await planPage(context, selfIn(context))), service };
}

/** Plans again if the cluster that this host joins has another mode for it. `member` is a node of that cluster. */
export async function followCluster(
  context: UpContext,
  plan: WebPlan,
  member: Host | undefined,
): Promise<WebPlan> {
  if (!member || context.options.web !== undefined || plan.steps.length === 0) return plan;
  const { own, usual } = await readWebModes(context.host, context.own.node.name, member).catch(
    () => UNREADABLE,
  );
  if ((own ?? usual ?? plan.web.kind) === plan.web.kind) return plan;
  return { ...plan, ...(await planPage(context, selfIn(context), member)) };
}

/** A choice that cannot be read may have been "none". */
const UNREADABLE = { own: "none", usual: undefined } as const;

/** Remembers --web, once the plan has been accepted. The part in web-part.ts copies it to the cluster's settings. */
export async function rememberWeb({ host, own, options }: UpContext, mode = options.web): Promise<void> {
  if (mode === undefined || options.dryRun || options.webLater) return;
  const known = await readWebModes(host, own.node.name, host).catch(() => undefined);
  if (known?.own !== mode) await recordWebMode(host, mode, { isNew: true });
}

/** Remembers a default that is about to be set up. After a failure, it would otherwise look like a choice of "none". */
export async function rememberDefault(context: UpContext, { web, steps }: WebPlan): Promise<void> {
  if (steps.length > 0) await rememberWeb(context, web.kind);
}

/** Tests the web interface and the Service after their steps have run, unless those steps failed. */
export async function showWeb(
  context: UpContext,
  plan: WebPlan,
  failed: ReadonlyMap<string, UserError>,
): Promise<{ readonly web: Web; readonly service?: OfferedService }> {
  const web = await showPage(context, plan, failed);
  const service = plan.service && (await showService(context.host, plan.service, context.ui.progress));
  return { web, ...(service && { service }) };
}

/** Plans the access to the web interface under this host's own name. */
async function planPage(
  { host, tailnet, options, ui }: UpContext,
  page: HostsEntry,
  member = host,
): Promise<PagePlan> {
  const phase = ui.progress.phase("Web", "checking port 443 and the certificate");
  const facts = await readWeb(host, page.name, tailnet);
  const choice = options.web
    ? chooseWeb(facts, options.web)
    : await chooseRemembered(facts, host, page.name, member);
  if (choice.kind === "none") {
    if (options.web !== undefined && options.web !== "none") throw refused(options.web, choice);
    phase.absent(`not set up: ${choice.why}`);
    return { web: { kind: "none", reason: choice.why }, steps: [] };
  }
  const { kind } = choice;
  if (choice.isSetUp) return { web: await verified(phase, kind, page), steps: [] };
  phase.absent("not set up yet");
  // A failure is an error only with an explicit --web. The default must not keep this host out of the cluster.
  const optional = options.web === undefined ? WEB_PAGE : undefined;
  return { web: { kind }, steps: stepsFor(kind, page, options).map((step) => ({ ...step, optional })) };
}

async function chooseRemembered(facts: WebFacts, host: Host, node: string, member: Host): Promise<WebChoice> {
  const present = chooseWeb(facts, undefined);
  if (!facts.certifiable) return present;
  const modes = await readWebModes(host, node, member).catch(() => UNREADABLE);
  const isSetUp = present.kind !== "none" && present.isSetUp;
  const mode = modes.own ?? (isSetUp ? undefined : modes.usual);
  if (mode !== "none") return chooseWeb(facts, mode);
  // "none" removes nothing, so what exists is still tested and shown.
  if (isSetUp) return present;
  const why = modes === UNREADABLE ? "the remembered mode cannot be read" : "--web none is remembered";
  return { kind: "none", why: `${why}; to set it up, add --web serve` };
}

const WEB_PAGE = "web page";

export function stepsFor(
  kind: "serve" | "cert",
  { name: node, dnsName, address }: HostsEntry,
  { staging }: Pick<UpOptions, "staging">,
): Step[] {
  if (staging) return [fetchCertificate(dnsName, { toFiles: false })];
  if (kind === "serve") {
    return [fetchCertificate(dnsName, { toFiles: false }), serveWeb({ dnsName, address })];
  }
  const spec = { node, dnsName, address };
  return [fetchCertificate(dnsName, { toFiles: true }), setCertificate(spec), scheduleRenewal(spec)];
}

async function showPage(
  context: UpContext,
  { web, steps }: PagePlan,
  failed: ReadonlyMap<string, UserError>,
): Promise<Web> {
  const error = failed.get(WEB_PAGE);
  if (error) return { kind: "none", reason: `${error.message}: ${error.likely}` };
  if (steps.length === 0 || web.kind === "none") return web;
  // pveproxy's old workers present the old certificate for about 5 s (docs/dev/facts/proxmox.md#certificates).
  const steadyMs = web.kind === "cert" ? 15_000 : undefined;
  const phase = context.ui.progress.phase("Web", "testing the web interface");
  return verified(phase, web.kind, selfIn(context), steadyMs);
}

/** Ends the phase with the result of a real TLS connection. */
async function verified(
  phase: Phase,
  kind: WebKind,
  { dnsName, address }: HostsEntry,
  steadyMs?: number,
): Promise<Web> {
  const port = kind === "serve" ? 443 : 8006;
  const url = `https://${dnsName}${port === 443 ? "" : `:${port}`}`;
  const ask = () => tryTls({ address, port, name: dnsName });
  const answer = await (steadyMs === undefined ? ask() : untilSteady(ask, { ms: steadyMs }));
  if (answer.kind === "verified") {
    const validDays = daysUntil(answer.validTo);
    phase.ok(`${url}, certificate valid for ${validDays} days`);
    return { kind, url, validDays };
  }
  phase.warn(`${url} does not work yet: ${answer.reason}`);
  return { kind, url, reason: answer.reason };
}

/** Throws E_WEB_REFUSED if an explicit --web cannot work. Before the login, the tailnet's part in that is unknown. */
export async function assertWebPossible(
  host: Host,
  node: string,
  status: TailnetStatus | undefined,
  wanted: WebKind | undefined,
): Promise<void> {
  if (wanted === undefined || wanted === "none") return;
  const address = status?.self.address;
  const facts: WebFacts =
    status && address !== undefined
      ? await readWeb(host, node, { status, address })
      : {
          certifiable: true,
          port443: { kind: "free" },
          proxyCertificate: await readProxyCertificate(host, node),
          acme: await hasAcme(host, node),
          renews: false,
        };
  const choice = chooseWeb(facts, wanted);
  if (choice.kind === "none") throw refused(wanted, choice);
}

export function refused(wanted: WebKind, { why, fix }: { why: string; fix?: string }): UserError {
  return new UserError("E_WEB_REFUSED", `--web ${wanted} is not possible: ${why}`, {
    likely: "a setting of this host or its tailnet prevents it; the web interface was not changed",
    fix: fix ?? `${advised("up")} --web none`,
  });
}

/** The facts from which `chooseWeb` decides. */
export interface WebFacts {
  /** Whether the tailnet issues a certificate for this host's name. */
  readonly certifiable: boolean;
  readonly port443: Port443;
  readonly proxyCertificate: ProxyCertificate;
  readonly acme: boolean;
  /** Whether the timer that renews the certificate is active. */
  readonly renews: boolean;
}

type WebChoice =
  | { readonly kind: "serve" | "cert"; readonly isSetUp: boolean }
  | { readonly kind: "none"; readonly why: string; readonly fix?: string };

/** Chooses the access mode. Without --web, it keeps the current mode, or else uses "serve" if that is possible. */
export function chooseWeb(facts: WebFacts, wanted: WebKind | undefined): WebChoice {
  if (wanted === "none") return { kind: "none", why: "you chose --web none" };
  if (!facts.certifiable) {
    return {
      kind: "none",
      why: "this tailnet has no HTTPS certificates",
      fix: "enable HTTPS on the DNS page of the admin console; Headscale does not support certificates",
    };
  }
  const kind = wanted ?? (facts.proxyCertificate === "tailmox" ? "cert" : "serve");
  return kind === "cert" ? chooseCert(facts) : chooseServe(facts);
}

function chooseServe({ port443 }: WebFacts): WebChoice {
  if (port443.kind === "foreign") {
    return { kind: "none", why: port443.message, fix: "free port 443, or use --web cert" };
  }
  return { kind: "serve", isSetUp: port443.kind === "web page" };
}

function chooseCert({ proxyCertificate, acme, renews }: WebFacts): WebChoice {
  if (proxyCertificate === "foreign") {
    return {
      kind: "none",
      why: "pveproxy already has a custom certificate, which tailmox does not replace",
      fix: "use --web serve; or permanently delete that certificate and its private key: pvenode cert delete",
    };
  }
  if (acme) {
    return {
      kind: "none",
      why: "Proxmox is configured to get this node's certificate through ACME",
      fix: "use --web serve, or remove ACME from the node's configuration (see pvenode config get)",
    };
  }
  return { kind: "cert", isSetUp: proxyCertificate === "tailmox" && renews };
}

export async function readWeb(
  host: Host,
  node: string,
  { status, address }: Omit<LocalTailnet, "prefs">,
): Promise<WebFacts> {
  const { dnsName } = status.self;
  const certifiable = status.certifiable.includes(dnsName);
  const [port443, proxyCertificate, acme, renewing] = await Promise.all([
    certifiable ? readPort(host, dnsName, address) : ({ kind: "free" } as const),
    readProxyCertificate(host, node),
    hasAcme(host, node),
    renews(host, { node, dnsName }),
  ]);
  return { certifiable, port443, proxyCertificate, acme, renews: renewing };
}

/** Finds out who uses port 443 of the tailnet address. */
export async function readPort(host: Host, dnsName: string, address: string): Promise<Port443> {
  const port = await askPort443(host, dnsName);
  if (!port) return { kind: "foreign", message: "tailmox cannot parse the output of tailscale serve" };
  if (port.kind !== "free" || (await host.tryTcp(address, 443, 2_000)).kind !== "open") return port;
  if (await isOnlyTailscaledOn443(host)) return port;
  return { kind: "foreign", message: "another program on this host uses port 443" };
}

/** tailscaled keeps listening after a logout or a rename, although it serves nothing (docs/dev/facts/tailscale.md#logout). */
async function isOnlyTailscaledOn443(host: Host): Promise<boolean> {
  const { stdout } = await host.run(["ss", "-Hltnp", "sport = :443"], { timeoutMs: 5_000 });
  const listeners = stdout.split("\n").filter(Boolean);
  return listeners.length > 0 && listeners.every((line) => line.includes('users:(("tailscaled",'));
}
