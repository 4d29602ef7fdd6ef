import { messageOf } from "../../errors.ts";
import { call, type News } from "./notify.ts";
import type { ClusterView } from "./view.ts";

/** Calls an address whose owner raises the alarm when the calls stop: a house without power can tell nobody. */
interface Heartbeat {
  /** This member's last call arrived, and it has left none out since. */
  readonly isBeating: boolean;
  /** Calls where that is wanted and due. Gives what is new about it. */
  beat(isWanted: boolean, nowMs: number): Promise<readonly News[]>;
}

/** Without an address it never beats. */
export function openHeartbeat(address: string): Heartbeat {
  let isBeating = false;
  let isBroken = false;
  let dueMs = 0;
  return {
    get isBeating() {
      return isBeating;
    },
    async beat(isWanted, nowMs) {
      if (!isWanted) isBeating = false;
      if (address === "" || !isWanted || nowMs < dueMs) return [];
      dueMs = nowMs + LEAST_MS;
      const trouble = await heartbeatProblem(address);
      const wasBroken = isBroken;
      isBroken = trouble !== undefined;
      isBeating = !isBroken;
      if (isBroken === wasBroken) return [];
      const words = isBroken
        ? `The heartbeat cannot be sent: ${trouble}`
        : "The heartbeat is being sent again";
      return [{ ok: !isBroken, words }];
    },
  };
}

/** Rounds come each minute, but every 3 s while the cluster changes; healthchecks.io takes five calls a minute. */
const LEAST_MS = 30_000;

/** Calls it once. Gives why that did not count, in words without the address; undefined where it did. */
export async function heartbeatProblem(address: string): Promise<string | undefined> {
  try {
    // By GET, the only way that Uptime Kuma 1 takes. healthchecks.io answers a wrong address with HTTP 200, too.
    const answer = await call(new URL(address), { method: "GET" });
    return answer.startsWith("OK (not found)") ? "the service does not recognize this URL" : undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/**
 * Whether this member is to call: the cluster has a quorum, nobody is missing, and no member before it calls. So one that
 * has no address, or whose calls fail, leaves it to the next.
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
