import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import {
  type Port443,
  readServeStatus,
  readServicePort,
  type ServiceName,
  servicesWithWebPage,
  WEB_TARGET,
} from "../../tailnet/cli/serve.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";

/** Advertises a Tailscale Service, which gives the web interfaces of all nodes one shared name. */
export function offerService(name: ServiceName): Step {
  const { service, dnsName } = name;
  return {
    name: "Service",
    title: `advertise ${service}, and serve the web interface at https://${dnsName} (tailscale serve --service)`,
    why: "all nodes share this name; Tailscale sends each browser to a node that is available",
    usually: "usually 2 s",
    check: (host) => isOffered(host, name),
    do: async (host) => {
      const argv: Argv = ["tailscale", "serve", `--service=${service}`, "--yes", "--https=443", WEB_TARGET];
      const change = { what: `offer ${service}`, undo: `tailscale serve clear ${service}` };
      const result = await host.change(change, (writer) => writer.run(argv, { timeoutMs: LONGEST_MS }));
      // The command's message about approval is based on outdated information, and it may exit with 0 without doing
      // anything (docs/dev/facts/tailscale.md#serve).
      if (await isOffered(host, name)) return "advertised";
      const message = result.timedOut
        ? `tailscale serve did not finish within ${LONGEST_MS / 1000} s`
        : result.stderr.trim();
      throw new UserError("E_WEB_FAILED", `Tailscale is not advertising ${service}`, {
        likely: message || result.stdout.trim() || "tailscale serve gave no reason",
        fix: `check tailscale serve status --json, then run ${advised("up")} again, or omit --service`,
      });
    },
  };
}

export function withdrawService(host: Host, service: string): Promise<void> {
  const change = { what: `tailscale serve clear ${service}`, undo: `tailmox up --service ${service}` };
  return host.change(change, async (writer) => {
    await writer.run(["tailscale", "serve", "clear", service], { timeoutMs: LONGEST_MS });
  });
}

/** Returns undefined if tailscale fails or its output cannot be parsed. */
export async function askServicePort(reader: Reader, name: ServiceName): Promise<Port443 | undefined> {
  return readServicePort(await readServeStatus(reader), name);
}

/** Returns the Services under which this host serves the web interface. */
export async function askOwnServices(reader: Reader, hostDnsName: string): Promise<string[]> {
  return servicesWithWebPage(await readServeStatus(reader), hostDnsName);
}

/** A host serves a Service only if it has the handler and also advertises it (docs/dev/facts/tailscale.md#services). */
async function isOffered(host: Host, name: ServiceName): Promise<boolean> {
  const [port, facts] = await Promise.all([askServicePort(host, name), readTailnet(host)]);
  const advertises = facts.kind === "answers" && facts.prefs.advertisedServices.includes(name.service);
  return port?.kind === "web page" && advertises;
}

const LONGEST_MS = 30_000;
