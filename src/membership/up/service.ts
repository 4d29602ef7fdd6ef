import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { tryTls } from "../../host/tls.ts";
import type { Progress } from "../../host/ui.ts";
import { daysUntil } from "../../pve/web-certificate.ts";
import { approvedAddresses, type ServiceName, serviceNameBeside } from "../../tailnet/cli/serve.ts";
import { readTailnet, type TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import { isTooOldForServices } from "../../tailnet/services.ts";
import { askServicePort } from "../steps/offer-service.ts";

/** The state of a Service after `up`. It is part of the output of --json. */
export interface OfferedService extends ServiceName {
  /** Whether the control server has approved this host, and therefore sends browsers to it. */
  readonly approved: boolean;
  /** Whether a connection to the Service's address succeeded. It is absent if none was tried. */
  readonly answers?: boolean;
}

/**
 * Checks that this host can advertise the Service, before anything is changed. Throws E_NO_SUCH_FEATURE if the tailnet
 * or the client does not support Services, and E_WEB_REFUSED if the Service's port 443 is in use.
 */
export async function assertServiceCan(
  reader: Reader,
  status: TailnetStatus,
  service: string,
): Promise<ServiceName> {
  if (status.certifiable.length === 0) {
    throw lacks("Tailscale Services need HTTPS certificates, which are not enabled in this tailnet", {
      likely: "HTTPS is disabled on the DNS page of the admin console; Headscale supports neither feature",
      fix: "enable HTTPS certificates, or omit --service",
    });
  }
  if (isTooOldForServices(status.version)) {
    throw lacks(`Tailscale ${status.version} on this host is too old for Services`, {
      likely: "Services require Tailscale 1.86 or later",
      fix: "update Tailscale on this host (apt-get install tailscale), or omit --service",
    });
  }
  const name = serviceNameBeside(service, status.self.dnsName);
  const port = await askServicePort(reader, name);
  if (port?.kind === "free" || port?.kind === "web page") return name;
  throw new UserError("E_WEB_REFUSED", `${service} cannot be advertised: its port 443 is in use`, {
    likely: port?.message ?? "tailmox cannot parse the output of tailscale serve",
    fix: `check tailscale serve status --json; then choose another name with --service, or free the port: tailscale serve clear ${service}`,
  });
}

/** Checks that the advertised Service is approved and responds, and tells the user what is still missing. */
export async function showService(
  host: Host,
  name: ServiceName,
  progress: Progress,
  approvalMs = 10_000,
): Promise<OfferedService> {
  const phase = progress.phase("Service", `waiting until ${name.service} is approved (usually 1-5 s)`);
  const addresses = await poll(approvalMs, 1_000, () => approved(host, name.service));
  if (!addresses) {
    phase.warn(`this host is not approved for ${name.service} yet`);
    progress.note(...MISSING(name.service));
    return { ...name, approved: false };
  }
  const address = addresses.find((one) => one.includes("."));
  if (address === undefined) {
    phase.ok(`${name.service} is approved; it has no IPv4 address to test`);
    return { ...name, approved: true };
  }
  // tailscaled fetches the Service's certificate during the first connection.
  const answer = await tryTls({ address, port: 443, name: name.dnsName }, 30_000);
  if (answer.kind === "verified") {
    phase.ok(`https://${name.dnsName}, certificate valid for ${daysUntil(answer.validTo)} days`);
  } else {
    phase.warn(`https://${name.dnsName} is approved, but does not respond yet: ${answer.reason}`);
    progress.note(
      `If this persists, run: tailscale serve drain ${name.service}; tailscale serve advertise ${name.service}`,
    );
  }
  return { ...name, approved: true, answers: answer.kind === "verified" };
}

const MISSING = (service: string) => [
  `The Service is unreachable until a tailnet administrator defines ${service} and approves this host:`,
  `  tailmox tailnet service define --name ${service}      once per tailnet`,
  `  tailmox tailnet policy apply --service ${service}     auto-approves all nodes`,
  `  tailmox tailnet service status --name ${service}      shows what each node lacks`,
];

async function approved(host: Host, service: string): Promise<string[] | undefined> {
  const facts = await readTailnet(host);
  return facts.kind === "answers" ? approvedAddresses(facts.status.capabilities, service) : undefined;
}

function lacks(what: string, about: { likely: string; fix: string }): UserError {
  return new UserError("E_NO_SUCH_FEATURE", what, about);
}
