import { messageOf, UserError } from "../errors.ts";
import { call, type News, serverOf } from "./notify.ts";
import type { ClusterView } from "./view.ts";

/**
 * Requests a URL whose service raises an alarm when the requests stop, because a site without power cannot send an
 * alert.
 */
interface Heartbeat {
  /** Whether this node's last request succeeded and it has skipped none since. */
  readonly isBeating: boolean;
  /**
   * Sends a request if one is wanted and due, and reports when requests start or stop failing. `obstacle` is a problem
   * for which the service should raise its alarm.
   */
  beat(isWanted: boolean, nowMs: number, obstacle?: string): Promise<readonly News[]>;
}

/** Takes one URL on each line. Without any it sends nothing. */
export function openHeartbeat(list: string): Heartbeat {
  const addresses = list.split("\n").filter(Boolean);
  let isBeating = false;
  let isBroken = false;
  let dueMs = 0;
  let isWithheld = false;
  return {
    get isBeating() {
      return isBeating;
    },
    async beat(isWanted, nowMs, obstacle) {
      const wasWithheld = isWithheld;
      isWithheld = obstacle !== undefined && addresses.length > 0;
      if (!isWanted || isWithheld) isBeating = false;
      if (isWithheld)
        return wasWithheld
          ? []
          : [{ ok: false, message: `The heartbeat has been stopped, because ${obstacle}` }];
      if (addresses.length === 0 || !isWanted || nowMs < dueMs) return [];
      dueMs = nowMs + LEAST_MS;
      const problems = await Promise.all(addresses.map(heartbeatProblem));
      const lastError = problems.find((problem) => problem !== undefined);
      const wasBroken = isBroken;
      isBroken = lastError !== undefined;
      isBeating = problems.includes(undefined);
      if (isBroken === wasBroken) return [];
      const message = isBroken
        ? `The heartbeat cannot be sent: ${lastError}`
        : "The heartbeat is being sent again";
      return [{ ok: !isBroken, message }];
    },
  };
}

/** Rounds come every 3 s while the cluster is changing, and healthchecks.io accepts only five requests a minute. */
const LEAST_MS = 30_000;

/** Sends one request. Returns why it failed, without the secret URL, or undefined on success. */
export async function heartbeatProblem(address: string): Promise<string | undefined> {
  try {
    // Uptime Kuma 1 accepts only GET. healthchecks.io responds with HTTP 200 even to an unknown URL.
    const answer = await call(new URL(address), { method: "GET" });
    return answer.startsWith("OK (not found)") ? "the service does not recognize this URL" : undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/** A heartbeat service alerts only after its first request, so a wrong URL would go unnoticed. Throws E_MONITOR. */
export async function testHeartbeat(address: string): Promise<string> {
  const problem = await heartbeatProblem(address);
  if (problem === undefined) return `${serverOf(address)} accepted a test request`;
  throw new UserError("E_MONITOR", `the heartbeat cannot be sent: ${problem}`, {
    likely: "the URL is wrong, or this node cannot reach the service",
    fix: "copy the URL from the service again, and test it with curl on this node",
  });
}

/**
 * Whether this node should send the heartbeat: the cluster has quorum, no node is missing, and no earlier node sends
 * it. A node that has no URL or whose requests fail thereby leaves it to the next one.
 */
export function isToBeat(
  members: readonly Pick<ClusterView["members"][number], "name" | "here" | "online" | "offOnPurpose">[],
  quorate: boolean,
  isBeating: (member: string) => boolean,
): boolean {
  const first = members.find(({ name, here }) => here || isBeating(name));
  return (
    quorate && first?.here === true && members.every(({ online, offOnPurpose }) => online || offOnPurpose)
  );
}
