/** The monitor's part of `tailmox network`. */

import { hasService, networkFactsOf } from "../cluster/guest-network/facts.ts";
import { parseGuestConfigs } from "../cluster/guests/guest-configs.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { networkFindings } from "../health/checks/network.ts";
import type { Finding } from "../health/finding.ts";
import type { Answer } from "../host/gather.ts";
import { rememberLast } from "../host/remember-last.ts";

/** The reader renews the answer "networkGuests" only while this node has the service. Otherwise it may be old. */
export function networkFindingsOf(facts: InspectedCluster, own: ReadonlyMap<string, Answer>): Finding[] {
  const plain = networkFactsOf(facts, undefined);
  const here = facts.members.find((member) => member.here)?.name;
  const answer = own.get("networkGuests");
  if (!answer || !plain?.nodes.some((node) => node.name === here && hasService(node)))
    return networkFindings(plain);
  return networkFindings(networkFactsOf(facts, configsOf(answer)));
}

/** The answers "guestConfigs" and "networkGuests" usually have the same text. */
export function configsOf(answer: Answer | undefined) {
  return answer?.exitCode === 0 ? configsIn(answer.stdout) : undefined;
}

const configsIn = rememberLast((stdout: string) =>
  parseGuestConfigs(new Map([["guestConfigs", { exitCode: 0, stdout }]])),
);
