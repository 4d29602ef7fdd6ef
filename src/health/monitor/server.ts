import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { isIP, type Socket } from "node:net";
import { clock } from "../../host/clock.ts";
import { CLOCK_HEADER, MONITOR_PORT } from "./peers.ts";
import { SPANS, type Span } from "./view.ts";

/** What is served; made anew each round, so that a request costs next to nothing, however many come. */
export interface Served {
  /** For the other monitors alone. */
  readonly facts: Body;
  readonly view: Body;
  readonly metrics: Body;
  readonly history: (span: Span) => Body;
  /** Addresses of the members. */
  readonly members: readonly string[];
  /** By which this member is known, beside its address. */
  readonly names: readonly string[];
}

/** A text that is packed once, for the first who takes it so. */
export interface Body {
  readonly text: string;
  packed?: Uint8Array<ArrayBuffer>;
}

/** Nobody can change anything by this page, and it is nobody's frame. Scripts and styles are files of its own. */
const HEADERS = {
  "content-security-policy":
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  "x-content-type-options": "nosniff",
  "x-frame-options": "DENY",
  "referrer-policy": "no-referrer",
  "cross-origin-resource-policy": "same-origin",
};

/** Fulfilled when it listens. Rejected while the address is not there: at boot, and where tailscaled does not run. */
export function listen(
  address: string,
  port: number,
  served: () => Served | undefined,
): Promise<{ stop(): void }> {
  const server = createServer(TIMES, (request, response) => {
    answer(request, response, { address, served: served() }).catch(() =>
      say(response, 500, "The monitor could not process this request."),
    );
  });
  server.on(
    "connection",
    gate(() => served()?.members ?? []),
  );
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

/** How long a connection may take to ask, and be idle, ms. */
const TIMES = {
  headersTimeout: 5_000,
  requestTimeout: 5_000,
  keepAliveTimeout: 20_000,
  connectionsCheckingInterval: 2_000,
};

/** A browser opens six. */
const MOST_OF_ONE = 20;
const MOST_OF_OTHERS = 200;

/**
 * Whoever holds many connections must not use up the files of the monitor, which could then read nothing, and tell
 * nobody. By loopback comes `tailscale serve`, for all who use HTTPS.
 */
function gate(members: () => readonly string[]): (socket: Socket) => void {
  const open = new Map<string, number>();
  let ofOthers = 0;
  return (socket) => {
    const from = socket.remoteAddress ?? "";
    const isOther = !members().includes(from);
    const ofOne = open.get(from) ?? 0;
    const isFull = ofOne >= MOST_OF_ONE && from !== "127.0.0.1";
    if (isFull || (isOther && ofOthers >= MOST_OF_OTHERS)) {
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
  if (request.method !== "GET" && request.method !== "HEAD")
    return say(response, 405, "The dashboard is read-only.", { allow: "GET, HEAD" });
  if (!isOwnName(request.headers.host ?? "", [address, ...(served?.names ?? [])]))
    return say(
      response,
      421,
      `This node is not known by that hostname. Open the dashboard at http://${inUrl(address)}:${MONITOR_PORT}/`,
    );
  const { pathname, searchParams } = new URL(request.url ?? "/", "http://here");
  const isData = pathname.startsWith("/api/") || pathname === "/metrics";
  if (isData && !served)
    return say(response, 503, "The monitor is still collecting its first data.", { "retry-after": "5" });
  if (served) {
    if (pathname === "/api/view") return give(request, response, served.view, JSON_TYPE);
    if (pathname === "/metrics")
      return give(request, response, served.metrics, "text/plain; version=0.0.4; charset=utf-8");
    if (pathname === "/api/history") {
      const span = SPANS.find((one) => one === (searchParams.get("span") ?? "day"));
      return span
        ? give(request, response, served.history(span), JSON_TYPE)
        : say(response, 400, `span must be one of: ${SPANS.join(", ")}`);
    }
    if (pathname === "/api/facts") {
      // Within the tailnet nobody can take another one's address.
      return served.members.includes(request.socket.remoteAddress ?? "")
        ? give(request, response, served.facts, JSON_TYPE, { [CLOCK_HEADER]: String(clock.now()) })
        : say(response, 403, "Only cluster nodes can use this endpoint.");
    }
  }
  // Loaded with the first page: few members are ever asked for one.
  const file = (await import("./page-files.ts")).PAGE_FILES.get(pathname);
  if (!file) return say(response, 404, "Page not found.");
  if (request.headers["if-none-match"] === file.headers.etag) {
    response.writeHead(304, { ...HEADERS, ...file.headers }).end();
    return;
  }
  give(request, response, file, file.headers["content-type"], file.headers);
}

/**
 * A page of somebody else's can have a name that turns into this host's address (DNS rebinding), and would then read
 * what only the tailnet may.
 */
function isOwnName(host: string, names: readonly string[]): boolean {
  const asked = URL.parse(`http://${host}`)?.hostname.replace(/^\[|\]$|\.$/g, "") ?? "";
  return asked === "localhost" || isLoopback(asked) || names.some((name) => name.toLowerCase() === asked);
}

function isLoopback(address: string): boolean {
  return address === "::1" || (isIP(address) === 4 && address.startsWith("127."));
}

function inUrl(address: string): string {
  return address.includes(":") ? `[${address}]` : address;
}

const JSON_TYPE = "application/json; charset=utf-8";

type Headers = Readonly<Record<string, string>>;

function say(response: ServerResponse, status: number, words: string, more: Headers = {}): void {
  const headers = { ...HEADERS, "content-type": "text/plain; charset=utf-8", ...more };
  response.writeHead(status, headers).end(`${words}\n`);
}

function give(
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
  const isPacked = body.text.length >= 1_000 && String(request.headers["accept-encoding"]).includes("gzip");
  if (isPacked) body.packed ??= Bun.gzipSync(body.text);
  const bytes = (isPacked && body.packed) || Buffer.from(body.text);
  response.writeHead(200, {
    ...headers,
    "content-length": bytes.length,
    ...(isPacked && { "content-encoding": "gzip" }),
  });
  response.end(request.method === "HEAD" ? undefined : bytes);
}
