/** The monitor's part in running a command. It has no privileges, and only passes the request on. */

import type { IncomingMessage } from "node:http";
import { text as readText } from "node:stream/consumers";
import { MOST_REQUEST_BYTES } from "./protocol.ts";
import { TICKET_HEADER } from "./runnable.ts";

export async function relay(
  request: IncomingMessage,
  socket: string | undefined,
): Promise<[status: number, body: string]> {
  const { headers } = request;
  // The cookie is never used, because the browser also sends it with the requests of Proxmox's own pages.
  const ticket = headers[TICKET_HEADER];
  if (typeof ticket !== "string") return [401, "You are not logged in to Proxmox."];
  if ((headers["sec-fetch-site"] ?? "same-origin") !== "same-origin")
    return [403, "Only the dashboard itself can run commands."];
  if (!(Number(headers["content-length"]) <= MOST_REQUEST_BYTES)) return [413, "The request is too large."];
  if (socket === undefined) return [403, "Without HTTPS, the dashboard cannot run commands."];
  const response = await fetch("http://localhost/", {
    method: "POST",
    unix: socket,
    proxy: false,
    headers: { [TICKET_HEADER]: ticket },
    body: await readText(request),
    signal: AbortSignal.timeout(15_000),
  }).catch(() => undefined);
  return response
    ? [response.status, await response.text()]
    : [503, "tailmox-actions.socket does not respond on this node."];
}
