/** The page's side of src/monitor/runs/protocol.ts. */

import { useCallback, useRef, useState } from "preact/hooks";
import type { RunRequest, RunState } from "../runs/protocol.ts";
import { TICKET_HEADER } from "../runs/runnable.ts";
import { useRepeated } from "./data.ts";

export interface Refusal {
  readonly text: string;
  /** That of HTTP. There is none if the node has not responded. */
  readonly status?: number;
}

const EVERY_MS = 1_000;

/** Follows the node's newest command, including one that another tab has started. */
export function useRun() {
  const [run, setRun] = useState<RunState | null>(null);
  const [refusal, setRefusal] = useState<Refusal>();
  const following = useRef({ isWanted: ticket() !== "", isRunning: false, sent: 0, isBusy: false });
  const send = useCallback(async (request: RunRequest) => {
    const state = following.current;
    const turn = ++state.sent;
    state.isBusy = true;
    const result = await post(request);
    // The response to an earlier request may show a question that has been answered since.
    if (turn !== state.sent) return false;
    state.isBusy = false;
    if ("refusal" in result) {
      setRefusal(result.refusal);
      // A conflict means that there is a command to follow.
      state.isWanted = state.isRunning || result.refusal.status === 409;
      return false;
    }
    setRun(result.run);
    // A refused answer has to stay readable, but a lost connection is over now.
    setRefusal((last) => (request.kind === "look" && last?.status === 409 ? last : undefined));
    state.isRunning = result.run?.exitCode === null;
    state.isWanted = state.isRunning;
    return true;
  }, []);
  const look = useCallback(async () => {
    if (following.current.isWanted && !following.current.isBusy) await send({ kind: "look" });
  }, [send]);
  useRepeated(look, EVERY_MS);
  return { run, refusal, send };
}

/** Proxmox's login page leaves its ticket in a cookie, which is shared between the ports of a host. */
function ticket(): string {
  const value = /(?:^|; )PVEAuthCookie=([^;]*)/.exec(document.cookie)?.[1];
  return new URLSearchParams(`ticket=${value?.replaceAll("+", "%2B") ?? ""}`).get("ticket") ?? "";
}

async function post(request: RunRequest): Promise<{ run: RunState | null } | { refusal: Refusal }> {
  try {
    const response = await fetch("api/run", {
      method: "POST",
      headers: { [TICKET_HEADER]: ticket() },
      body: JSON.stringify(request),
      signal: AbortSignal.timeout(20_000),
    });
    if (response.ok) return { run: await response.json() };
    return { refusal: { text: await response.text(), status: response.status } };
  } catch {
    return { refusal: { text: "The node does not respond. A command that is running there continues." } };
  }
}
