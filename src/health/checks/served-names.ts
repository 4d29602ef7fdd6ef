/** Finds what a node still serves under a former DNS name, after the device or the tailnet has been renamed. */

import {
  fetchCertificate,
  PUBLISHES_HOSTNAME,
  scheduleRenewal,
  serveWeb,
  setCertificate,
} from "../../cluster/access/web-interface.ts";
import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import type { Step } from "../../host/step.ts";
import { isWebPage, type ServedName, serviceNameBeside } from "../../tailnet/cli/serve.ts";
import { DASHBOARD_TARGET, MONITOR_HTTPS_PORT, serveDashboard } from "../dashboard-address.ts";
import { type Finding, repairOn } from "../finding.ts";

export function renamedInTailnet({ members }: InspectedCluster): Finding[] {
  return members.flatMap((node) => {
    const { name, tailnet } = node;
    const dnsName = tailnet?.self.dnsName;
    // Without certificates, nothing can be served under the new name either.
    if (!dnsName || !tailnet.certifiable.includes(dnsName)) return [];
    return [...ownNames(node, dnsName), ...serviceNames(name, node.served ?? [], dnsName)];
  });
}

/** Entries for a former name stay for ever, so they matter only while their port has none for the present name. */
function formerName(entries: readonly ServedName[], dnsName: string, isOurs: (proxy: string) => boolean) {
  if (entries.some(({ name }) => name === dnsName)) return undefined;
  return entries.find(({ proxy }) => isOurs(proxy))?.name;
}

function ownNames({ name, address, served = [], condition }: InspectedNode, dnsName: string): Finding[] {
  const onPort = (port: number) => served.filter((one) => one.port === port && one.service === undefined);
  const web = formerName(onPort(443), dnsName, isWebPage);
  const dashboard = formerName(onPort(MONITOR_HTTPS_PORT), dnsName, (proxy) => proxy === DASHBOARD_TARGET);
  const certificate = condition?.customCertificate;
  const isOutdated = certificate?.from === "tailmox" && !certificate.names.includes(dnsName);
  const spec = { node: name, dnsName, address };
  const steps: Step[] = [
    ...(isOutdated ? [setCertificate(spec), scheduleRenewal(spec)] : []),
    ...(web ? [serveWeb(spec)] : []),
    ...(dashboard ? [serveDashboard(dnsName)] : []),
  ];
  if (steps.length === 0) return [];
  const pages = [...(web || isOutdated ? ["web interface"] : []), ...(dashboard ? ["dashboard"] : [])];
  const former = web ?? dashboard ?? certificate?.names[0];
  const fetch = fetchCertificate(dnsName, { toFiles: isOutdated });
  return [
    {
      id: "tailnet-name-changed",
      level: "danger",
      members: [name],
      what: `${name} is now called ${dnsName} in the tailnet, but HTTPS for its ${pages.join(" and ")} is set up for ${former ?? "its former name"}`,
      why: "The former name no longer resolves, and the new one does not work yet. The cluster itself uses only addresses.",
      fix: `tailmox doctor --fix, which fetches a certificate for the new name; ${PUBLISHES_HOSTNAME}`,
      repair: { ...repairOn(name, [fetch, ...steps]), keepsHaArmed: true },
    },
  ];
}

/** A Service's name changes only with that of the tailnet. */
function serviceNames(node: string, served: readonly ServedName[], dnsName: string): Finding[] {
  return [...Map.groupBy(served, ({ service }) => service)].flatMap(([service, entries]): Finding[] => {
    const wanted = service && serviceNameBeside(service, dnsName).dnsName;
    const former = wanted && formerName(entries, wanted, isWebPage);
    if (!former) return [];
    return [
      {
        id: "service-name-changed",
        level: "danger",
        members: [node],
        subjects: [`address:${wanted}`],
        what: `${service} is now called ${wanted}, but ${node} serves it as ${former}`,
        why: "The former name no longer resolves, and the new one does not work yet.",
        fix: `on ${node}: tailmox up --service ${service}`,
      },
    ];
  });
}
