import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { clock } from "../host/clock.ts";
import { isFromTailnet, isLoopback } from "./clients.ts";
import { CLOCK_HEADER, MONITOR_PORT } from "./peers.ts";
import { relay } from "./runs/relay.ts";
import { SPANS, type Span } from "./view.ts";

/** The responses, which are prepared at most once per round so that requests cost almost nothing. */
export interface Served {
  /** Only the other monitors may fetch this. */
  readonly facts: Body;
  readonly view: Body;
  /** The present age of the facts behind the view. It grows if the reader or the monitor's rounds hang. */
  readonly ageMs: () => number;
  readonly metrics: Body;
  readonly history: (span: Span) => Body;
  /** The addresses of the cluster's nodes. */
  readonly members: readonly string[];
  /** The host names under which this node may be requested, besides its address. */
  readonly names: readonly string[];
  /** The state as an image, for the notes in Proxmox's interface. */
  readonly badge: () => string;
  /** The path of tailmox-actions.socket. Without HTTPS there is none, because the browser would send no ticket. */
  readonly runsSocket: string | undefined;
}

/** A response body. It is compressed once, for the first client that accepts gzip. */
export interface Body {
  readonly text: string;
  gzipped?: Uint8Array<ArrayBuffer>;
}

/** The dashboard has no forms, cannot be framed, and loads scripts and styles only from its own files. */
const HEADERS = {
  "content-security-policy":
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  "x-content-type-options": "nosniff",
  "x-frame-options": "DENY",
  "referrer-policy": "no-referrer",
  "cross-origin-resource-policy": "same-origin",
};

/** Resolves once it is listening. Rejects while the address does not exist, as at boot or without tailscaled. */
export function listen(
  address: string,
  port: number,
  served: () => Served | undefined,
): Promise<{ stop(): void }> {
  const deadlines = new WeakMap<Socket, () => void>();
  const closeAfter = (socket: Socket, ms: number) => {
    deadlines.get(socket)?.();
    deadlines.set(
      socket,
      clock.after(ms, () => socket.destroy()),
    );
  };
  const server = createServer(TIMES, (request, response) => {
    closeAfter(request.socket, TIMES.keepAliveTimeout + REQUEST_MS);
    answer(request, response, { address, served: served() }).catch(() =>
      sendText(response, 500, "The monitor could not process this request."),
    );
  });
  server.on(
    "connection",
    connectionLimit(() => served()?.members ?? []),
  );
  server.on("connection", (socket) => {
    closeAfter(socket, REQUEST_MS);
    socket.once("close", () => deadlines.get(socket)?.());
  });
  return new Promise((resolve, reject) => {
    server.once("error", reject);
    server.listen(port, address, () => {
      resolve({
        stop() {
          server.close();
          server.closeAllConnections();
        },
      });
    });
  });
}

/** The time that a connection may take to send its request. */
const REQUEST_MS = 5_000;
/** The server's own check for slow requests would wake the process all day, so each connection has a deadline instead. */
const TIMES = { keepAliveTimeout: 20_000, connectionsCheckingInterval: 3_600_000 };

/** A browser opens up to six connections. */
const MAX_PER_ADDRESS = 20;
const MAX_OF_NON_NODES = 200;

/**
 * Limits the number of connections, so that a client cannot use up the monitor's file descriptors and thereby stop its
 * alerts. Loopback has no limit per address, because all HTTPS clients arrive there through `tailscale serve`.
 */
function connectionLimit(members: () => readonly string[]): (socket: Socket) => void {
  const open = new Map<string, number>();
  let ofOthers = 0;
  return (socket) => {
    const from = socket.remoteAddress ?? "";
    const isOther = !members().includes(from);
    const ofOne = open.get(from) ?? 0;
    const isFull = ofOne >= MAX_PER_ADDRESS && from !== "127.0.0.1";
    if (isFull || (isOther && ofOthers >= MAX_OF_NON_NODES)) {
      socket.destroy();
      return;
    }
    open.set(from, ofOne + 1);
    if (isOther) ofOthers += 1;
    socket.once("close", () => {
      const left = (open.get(from) ?? 1) - 1;
      if (left > 0) open.set(from, left);
      else open.delete(from);
      if (isOther) ofOthers -= 1;
    });
  };
}

async function answer(
  request: IncomingMessage,
  response: ServerResponse,
  { address, served }: { readonly address: string; readonly served: Served | undefined },
): Promise<void> {
  if (!(await isFromTailnet(request, [address, ...(served?.members ?? [])])))
    return sendText(response, 403, "Only devices in the tailnet can use this port.", { connection: "close" });
  const isRun = request.method === "POST" && request.url === "/api/run";
  if (request.method !== "GET" && request.method !== "HEAD" && !isRun)
    return sendText(response, 405, "This part of the dashboard is read-only.", { allow: "GET, HEAD" });
  if (!isOwnName(request.headers.host ?? "", [address, ...(served?.names ?? [])]))
    return sendText(
      response,
      421,
      `This node is not known by that hostname. Open the dashboard at http://${inUrl(address)}:${MONITOR_PORT}/`,
    );
  const { pathname, searchParams } = new URL(request.url ?? "/", "http://here");
  const isData = pathname.startsWith("/api/") || pathname === "/metrics";
  if (isData && !served)
    return sendText(response, 503, "The monitor is still collecting its first data.", { "retry-after": "5" });
  if (served) {
    if (isRun)
      return sendText(response, ...(await relay(request, served.runsSocket)), {
        "cache-control": "no-store",
      });
    if (pathname === "/status.svg")
      return sendBody(request, response, { text: served.badge() }, "image/svg+xml", {
        "cross-origin-resource-policy": "cross-origin",
      });
    if (pathname === "/api/view")
      return sendBody(request, response, served.view, JSON_TYPE, {
        age: String(Math.round(served.ageMs() / 1000)),
      });
    if (pathname === "/metrics")
      return sendBody(request, response, served.metrics, "text/plain; version=0.0.4; charset=utf-8");
    if (pathname === "/api/history") {
      const span = SPANS.find((one) => one === (searchParams.get("span") ?? "day"));
      return span
        ? sendBody(request, response, served.history(span), JSON_TYPE)
        : sendText(response, 400, `span must be one of: ${SPANS.join(", ")}`);
    }
    if (pathname === "/api/facts") {
      // A source address cannot be forged within the tailnet.
      return served.members.includes(request.socket.remoteAddress ?? "")
        ? sendBody(request, response, served.facts, JSON_TYPE, { [CLOCK_HEADER]: String(clock.now()) })
        : sendText(response, 403, "Only cluster nodes can use this endpoint.");
    }
  }
  // The files are loaded on first use, because most nodes never serve the dashboard.
  const file = (await import("./page-files.ts")).PAGE_FILES.get(pathname);
  if (!file) return sendText(response, 404, "Page not found.");
  if (request.headers["if-none-match"] === file.headers.etag) {
    response.writeHead(304, { ...HEADERS, ...file.headers }).end();
    return;
  }
  sendBody(request, response, file, file.headers["content-type"], file.headers);
}

/**
 * Rejects unknown host names. Another site could make its name resolve to this node (DNS rebinding), and then read what
 * only the tailnet may see.
 */
function isOwnName(host: string, names: readonly string[]): boolean {
  const asked = URL.parse(`http://${host}`)?.hostname.replace(/^\[|\]$|\.$/g, "") ?? "";
  return asked === "localhost" || isLoopback(asked) || names.some((name) => name.toLowerCase() === asked);
}

function inUrl(address: string): string {
  return address.includes(":") ? `[${address}]` : address;
}

const JSON_TYPE = "application/json; charset=utf-8";

type Headers = Readonly<Record<string, string>>;

function sendText(response: ServerResponse, status: number, message: string, more: Headers = {}): void {
  const headers = { ...HEADERS, "content-type": "text/plain; charset=utf-8", ...more };
  response.writeHead(status, headers).end(`${message}\n`);
}

function sendBody(
  request: IncomingMessage,
  response: ServerResponse,
  body: Body,
  type: string,
  more: Headers = {},
): void {
  const headers = {
    ...HEADERS,
    "content-type": type,
    "cache-control": "no-store",
    vary: "accept-encoding",
    ...more,
  };
  const isGzipped = body.text.length >= 1_000 && String(request.headers["accept-encoding"]).includes("gzip");
  if (isGzipped) body.gzipped ??= Bun.gzipSync(body.text);
  const bytes = (isGzipped && body.gzipped) || Buffer.from(body.text);
  response.writeHead(200, {
    ...headers,
    "content-length": bytes.length,
    ...(isGzipped && { "content-encoding": "gzip" }),
  });
  response.end(request.method === "HEAD" ? undefined : bytes);
}
