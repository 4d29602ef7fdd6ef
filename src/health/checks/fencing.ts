import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { plannedOffline, qdeviceHost, votesOf } from "../../cluster/inspection/votes.ts";
import { FENCING_REASON, fencingDanger, fencingFix } from "../../cluster/votes.ts";
import type { Finding } from "../finding.ts";

/** HA is in use, and the cluster has no vote to spare. While a node has failed, that failure is the finding instead. */
export function haWithoutSpareVote(facts: InspectedCluster): Finding[] {
  const votes = votesOf(facts);
  if (!votes?.quorate || !facts.members.some(({ usesHa }) => usesHa)) return [];
  const excused = plannedOffline(facts);
  const isOnline = (id: number) => votes.presentIds.includes(id);
  if (facts.members.some((member) => !isOnline(member.id) && !excused.includes(member))) return [];
  // corosync lists the QDevice under the id 0.
  const qdevice = {
    name: "the QDevice",
    votes: votes.votes.get(0) || 1,
    online: Boolean(votes.votes.get(0)),
  };
  const voters = [
    ...facts.members.map(({ id, name }) => ({ name, votes: votes.votes.get(id) ?? 1, online: isOnline(id) })),
    ...(qdeviceHost(facts) === undefined ? [] : [qdevice]),
  ];
  const danger = fencingDanger(voters, votes.neededVotes);
  if (danger === undefined) return [];
  return [
    {
      id: "ha-no-spare-vote",
      level: "danger",
      members: [],
      what: `HA is in use without a spare vote: ${danger}`,
      why: FENCING_REASON,
      fix: fencingFix(voters),
    },
  ];
}
