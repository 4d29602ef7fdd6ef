import { z } from "zod";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";

/** What uses port 443 of this host's tailnet name, as far as tailscaled knows. */
export type Port443 =
  | { readonly kind: "free" }
  /** The port serves only the Proxmox web interface. */
  | { readonly kind: "web page" }
  | { readonly kind: "foreign"; readonly message: string };

/**
 * The backend of `tailscale serve`. It is "insecure" because pveproxy's certificate comes from the cluster's own CA.
 */
export const WEB_TARGET = "https+insecure://127.0.0.1:8006";

/**
 * Parses `tailscale serve status --json`, and returns undefined for any other text. Source:
 * docs/dev/facts/tailscale.md#serve.
 */
export function readPort443(text: string, dnsName: string): Port443 | undefined {
  const parsed = serveJson.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const { TCP, Web, AllowFunnel, Foreground } = parsed.data;
  const name = `${dnsName}:443`;
  if (AllowFunnel?.[name]) {
    return { kind: "foreign", message: "Tailscale Funnel exposes port 443 of this host to the internet" };
  }
  const sessions = Object.values(Foreground ?? {});
  if (sessions.some((session) => session.TCP?.["443"])) {
    return { kind: "foreign", message: "a foreground tailscale serve session uses port 443" };
  }
  const handler = TCP?.["443"];
  if (!handler) return { kind: "free" };
  if (!handler.HTTPS) return { kind: "foreign", message: "tailscale serve forwards port 443 as plain TCP" };
  const handlers = Web?.[name]?.Handlers ?? {};
  const foreign = Object.entries(handlers).find(([path, to]) => path !== "/" || !isWebPage(to.Proxy));
  if (foreign) {
    const [path, to] = foreign;
    const what = to.Proxy || to.Path || "static text";
    return { kind: "foreign", message: `tailscale serve already serves ${what} at ${path}` };
  }
  // Handlers are stored by name and port, so those of the old name remain after a rename
  // (docs/dev/facts/tailscale.md#serve).
  return handlers["/"] ? { kind: "web page" } : { kind: "free" };
}

export function isWebPage(proxy: string): boolean {
  return /^https\+insecure:\/\/(?:127\.0\.0\.1|localhost):8006\/?$/.test(proxy);
}

const tcp = z.record(z.string(), z.object({ HTTPS: z.boolean().default(false) })).nullish();

const serveJson = z.object({
  TCP: tcp,
  Web: z
    .record(
      z.string(),
      z.object({
        Handlers: z
          .record(z.string(), z.object({ Proxy: z.string().default(""), Path: z.string().default("") }))
          .nullish(),
      }),
    )
    .nullish(),
  AllowFunnel: z.record(z.string(), z.boolean()).nullish(),
  Foreground: z.record(z.string(), z.object({ TCP: tcp })).nullish(),
});

/** A name under which this host proxies HTTPS to a local address. */
export interface ServedName {
  readonly name: string;
  readonly port: number;
  readonly proxy: string;
  /** It is missing for the host's own name. */
  readonly service?: string;
}

/** Lists the entries of the ports that are open, including those of former names. */
export function parseServedNames(text: string): ServedName[] {
  const json = parseJson(text);
  const services = Object.entries(servicesJson.safeParse(json).data?.Services ?? {});
  return [
    ...namesIn(json),
    ...services.flatMap(([service, config]) =>
      /^svc:[\w-]+$/.test(service) ? namesIn(config).map((one) => ({ ...one, service })) : [],
    ),
  ];
}

function namesIn(config: unknown): ServedName[] {
  const { TCP, Web } = serveJson.safeParse(config).data ?? {};
  return Object.entries(Web ?? {}).flatMap(([key, { Handlers }]) => {
    const [, name, port = ""] = /^([\w.-]+):(\d+)$/.exec(key) ?? [];
    return name && TCP?.[port]?.HTTPS
      ? { name, port: Number(port), proxy: Handlers?.["/"]?.Proxy ?? "" }
      : [];
  });
}

/** A Tailscale Service and its name in the tailnet. */
export interface ServiceName {
  /** For example "svc:tailmox". */
  readonly service: string;
  /** For example "tailmox.tail1234.ts.net". */
  readonly dnsName: string;
}

/** Derives a Service's DNS name from that of a host in the same tailnet. Source: docs/dev/facts/tailscale.md#services. */
export function serviceNameBeside(service: string, hostDnsName: string): ServiceName {
  const suffix = hostDnsName.slice(hostDnsName.indexOf("."));
  return { service, dnsName: `${service.replace(/^svc:/, "")}${suffix}` };
}

/** Returns what this host serves on port 443 of a Service, or undefined if the text cannot be parsed. */
export function readServicePort(text: string, { service, dnsName }: ServiceName): Port443 | undefined {
  const parsed = servicesJson.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const config = parsed.data.Services?.[service];
  return config === undefined ? { kind: "free" } : readPort443(JSON.stringify(config), dnsName);
}

/** Returns the Services for which this host serves the Proxmox web interface on port 443. */
export function servicesWithWebPage(text: string, hostDnsName: string): string[] {
  const services = servicesJson.safeParse(parseJson(text)).data?.Services ?? {};
  return Object.keys(services).filter(
    (service) => readServicePort(text, serviceNameBeside(service, hostDnsName))?.kind === "web page",
  );
}

/**
 * Returns the Service's addresses. The control server sends them only to approved hosts, so they are undefined until
 * then.
 */
export function approvedAddresses(
  capabilities: Readonly<Record<string, unknown>>,
  service: string,
): string[] | undefined {
  const hosted = serviceHostCapability.safeParse(capabilities["service-host"]).data ?? [];
  const found = hosted.flatMap((one) => (one[service] ? [one[service]] : []));
  return found.length > 0 ? found.flat() : undefined;
}

const servicesJson = z.object({ Services: z.record(z.string(), z.unknown()).nullish() });

const serviceHostCapability = z.array(z.record(z.string(), z.array(z.string())));

/** The text that this file parses. It is empty, and therefore not understood, if the command fails. */
export async function readServeStatus(reader: Reader): Promise<string> {
  const argv = ["tailscale", "serve", "status", "--json"] as const;
  const { exitCode, stdout } = await reader.run(argv, { timeoutMs: 15_000 });
  return exitCode === 0 ? stdout : "";
}
