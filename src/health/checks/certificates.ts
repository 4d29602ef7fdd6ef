/** Finds the certificates whose renewal has failed. Each comes from another place, and has advice of its own. */

import { RENEWAL_TIMER, RENEWAL_UNIT } from "../../cluster/access/web-interface.ts";
import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { counted } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { AUTHORITY_PATH, type Certificate } from "../../pve/web-certificate.ts";
import type { Finding } from "../finding.ts";
import { ownClockErrorMs } from "./clocks.ts";

const DAY_MS = 86_400_000;

/** Proxmox renews its own certificate two weeks before it expires, and all others renew earlier. */
const WARNING_DAYS = 7;

const RENEW_OWN = "pvecm updatecerts --force; systemctl restart pveproxy";

export function certificates(facts: InspectedCluster): Finding[] {
  const errorMs = ownClockErrorMs(facts);
  const nowMs = clock.now() - errorMs;
  const daysOf = (certificate: Certificate | undefined) => {
    if (!certificate) return undefined;
    // One that is valid for only days or hours is renewed when a third of that is left.
    const warningMs = Math.min(WARNING_DAYS * DAY_MS, (certificate.untilMs - certificate.fromMs) / 6);
    const leftMs = certificate.untilMs - nowMs;
    return leftMs < warningMs ? Math.floor(leftMs / DAY_MS) : undefined;
  };
  const authority = daysOf(facts.members.find(({ condition }) => condition?.authority)?.condition?.authority);
  const ofNodes = facts.members.flatMap((node): Finding[] => {
    const { name, certificateDays = Infinity, condition } = node;
    const { customCertificate: custom, presentedCertificate: presented = custom } = condition ?? {};
    const own = certificateDays + Math.round(errorMs / DAY_MS);
    const [shown, stored] = [daysOf(presented), daysOf(custom)];
    if (shown !== undefined && stored !== undefined) return [webFinding(name, shown, renewalOf(node))];
    if (own < WARNING_DAYS) return [ownFinding(name, own, custom !== undefined)];
    return shown === undefined ? [] : [webFinding(name, shown, `it has been renewed, so ${restartOn(name)}`)];
  });
  return [...ofNodes, ...(authority === undefined ? [] : [authorityFinding(authority)])];
}

function restartOn(name: string): string {
  return `make pveproxy load the new one. On ${name}: systemctl restart pveproxy`;
}

function renewalOf({ name, condition }: InspectedNode): string {
  switch (condition?.customCertificate?.from) {
    case "tailmox":
      return (
        `on ${name}: systemctl enable --now ${RENEWAL_TIMER}; systemctl start ${RENEWAL_UNIT}. ` +
        `If that fails, journalctl -u ${RENEWAL_UNIT} says why`
      );
    case "acme":
      return `on ${name}: pvenode acme cert order --force 1. Its output says why the renewal fails`;
    default:
      return (
        `renew it where you got it, and upload it under ${name}, System, Certificates. ` +
        `Or delete it, to go back to Proxmox's own. On ${name}: pvenode cert delete --restart 1`
      );
  }
}

function formatExpiry(days: number): string {
  if (days < 0) return "has expired";
  return days === 0 ? "expires within a day" : `expires in ${counted(days, "day")}`;
}

function webFinding(name: string, days: number, fix: string): Finding {
  return {
    id: "certificate",
    level: days < 0 ? "broken" : "danger",
    members: [name],
    what: `the web interface certificate of ${name} ${formatExpiry(days)}`,
    why: "With an expired certificate, browsers show a warning and API clients stop working.",
    fix,
  };
}

function ownFinding(name: string, days: number, hasCustom: boolean): Finding {
  const finding = webFinding(name, days, `on ${name}: ${RENEW_OWN}`);
  if (!hasCustom) return finding;
  return {
    ...finding,
    level: "danger",
    what: `Proxmox's own certificate for ${name} ${formatExpiry(days)}`,
    why: "The web interface presents another one, but SPICE consoles need this one.",
  };
}

/** Nothing renews it (docs/dev/facts/proxmox.md#certificates). */
function authorityFinding(days: number): Finding {
  return {
    id: "certificate",
    level: "danger",
    members: [],
    what: `the certificate of the cluster's certificate authority ${formatExpiry(days)}`,
    why: "It signs Proxmox's own certificate for each node. Clients that verify those will refuse them.",
    fix: `on one node: rm ${AUTHORITY_PATH}. Then, on one node after the other: ${RENEW_OWN}`,
  };
}
