/** The part of the dashboard that runs as root. The monitor only passes requests on, and nothing here trusts it. */

import type { IncomingMessage, ServerResponse } from "node:http";
import { text as readText } from "node:stream/consumers";
import type { StreamingProcess } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import type { Login } from "../../pve/login.ts";
import { MOST_REQUEST_BYTES, runRequest } from "./protocol.ts";
import { followRun, type Run } from "./run.ts";
import { TICKET_HEADER } from "./runnable.ts";

interface Options {
  checkLogin(ticket: string): Promise<Login>;
  /** Starts tailmox with these arguments. */
  start(words: readonly string[]): StreamingProcess;
}

type Response = readonly [status: number, body: string];

const REFUSALS: Readonly<Record<Exclude<Login, "root">, Response>> = {
  invalid: [401, "You are not logged in to Proxmox, or your login has expired."],
  "other-user": [401, "Only root@pam can run commands here."],
  unknown: [503, "Proxmox does not respond on this node, so your login cannot be checked."],
};

export function openRuns({ checkLogin, start }: Options) {
  let run: Run | undefined;

  async function respond(request: IncomingMessage): Promise<Response> {
    const login = await checkLogin(String(request.headers[TICKET_HEADER] ?? ""));
    if (login !== "root") return REFUSALS[login];
    const isSmall = Number(request.headers["content-length"]) <= MOST_REQUEST_BYTES;
    const wanted = isSmall ? runRequest.safeParse(parseJson(await readText(request))).data : undefined;
    if (!wanted) return [400, "The dashboard cannot do that."];
    if (wanted.kind === "start") {
      if (run?.state.exitCode === null) return [409, "Another command is still running."];
      console.log(`root@pam has started this from the dashboard: tailmox ${wanted.words.join(" ")}`);
      run = followRun(wanted.words, start(wanted.words));
    }
    if (wanted.kind === "answer" && !run?.answer(wanted.question, wanted.text))
      return [409, "That question is no longer open, so your answer was not used."];
    if (wanted.kind === "stop" && wanted.run === run?.state.id) run.stop();
    return [200, JSON.stringify(run?.state ?? null)];
  }

  return {
    get state() {
      return run?.state;
    },
    handle(request: IncomingMessage, response: ServerResponse): void {
      respond(request).then(
        ([status, body]) => response.writeHead(status).end(body),
        (error: unknown) => {
          console.error(error);
          response.writeHead(500).end("It has failed. On the node, see journalctl -u tailmox-actions.");
        },
      );
    },
  };
}
