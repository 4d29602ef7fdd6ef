import { type IncomingMessage, type ServerResponse, STATUS_CODES } from "node:http";
import { run } from "../../../src/host/run.ts";
import { verifyCsrfToken, verifyTicket } from "../access/tickets.ts";
import { execute, mustFindMethod } from "../api/execute.ts";
import { CSRF_KEY, TICKET_PUBLIC_KEY } from "../cluster/node-files.ts";
import { PveError, textOf } from "../errors.ts";
import { tlsFront } from "../http/tls-front.ts";
import { readText } from "../node/files.ts";
import { openNode, type PveNode } from "../node/pve-node.ts";
import { untilTerminated } from "./until-terminated.ts";

const API_ROOT = "/api2/json";
const LOGIN = "/access/ticket";
/** Every 401 waits, against guessing (docs/dev/facts/proxmox.md#tickets-and-errors). */
const DELAY_401_MS = 3_000;

/** Port 8006: a page, and the API for root with a ticket, as far as a joiner and whoever looks at a cluster need it. */
export async function pveproxyMain(): Promise<number> {
  let node = await openNode();
  const front = tlsFront((message, response) => {
    answer(node, message, response).catch((error: unknown) => {
      console.error(error);
      response.destroy();
    });
  });
  const present = async () => front.present(await servedCertificate(node));
  await present();
  await front.listen(8006, "::");
  // So that `systemctl restart` returns no earlier.
  if (process.env.NOTIFY_SOCKET) await run(["systemd-notify", "--ready"], { timeoutMs: 10_000 });
  await untilTerminated(async () => {
    // The real daemon executes itself anew, and so reads the hostname again.
    node = await openNode();
    await present();
  });
  return 0;
}

/**
 * Certificate and key that pveproxy presents: pveproxy-ssl if both files are there, else pve-ssl
 * (docs/dev/facts/proxmox.md#certificates).
 */
async function servedCertificate(node: PveNode): Promise<{ cert: string; key: string }> {
  for (const name of ["pveproxy-ssl", "pve-ssl"]) {
    const cert = await readText(node, `/etc/pve/local/${name}.pem`);
    const key = await readText(node, `/etc/pve/local/${name}.key`);
    if (cert && key) return { cert, key };
  }
  throw new PveError("unable to read '/etc/pve/local/pve-ssl.pem' - no certificate");
}

async function answer(node: PveNode, message: IncomingMessage, response: ServerResponse): Promise<void> {
  const url = new URL(message.url ?? "/", "https://pve");
  if (!url.pathname.startsWith(`${API_ROOT}/`)) {
    const found = url.pathname === "/";
    send(
      response,
      found ? 200 : 404,
      "",
      { "content-type": "text/html;charset=UTF-8" },
      found ? page(node) : "",
    );
    return;
  }
  const json = { "content-type": "application/json;charset=UTF-8" };
  const path = decodeURIComponent(url.pathname.slice(API_ROOT.length));
  try {
    const data = await callApi(node, path, url, message);
    send(response, 200, "OK", json, JSON.stringify({ data: data ?? null }));
  } catch (error) {
    const { status, errors } = error instanceof PveError ? error : new PveError("");
    const text = textOf(error).trimEnd();
    if (status === 401) await Bun.sleep(DELAY_401_MS);
    // Who is refused before the call gets no body (docs/dev/facts/proxmox.md#tickets-and-errors).
    const body = { data: null, message: `${text}\n`, ...(errors && { errors }) };
    send(response, status, text, json, status === 401 && path !== LOGIN ? "" : JSON.stringify(body));
  }
}

async function callApi(node: PveNode, path: string, url: URL, message: IncomingMessage): Promise<unknown> {
  const verb = message.method ?? "GET";
  const chunks: Buffer[] = [];
  for await (const chunk of message) chunks.push(Buffer.from(chunk));
  const form = new URLSearchParams(Buffer.concat(chunks).toString("utf8"));
  if (!(await node.pmxcfs.answers())) {
    throw new PveError(
      "RPCEnvironment init request failed: Unable to load access control list: Connection refused",
    );
  }
  if (path !== LOGIN) await assertRoot(node, message);
  const method = mustFindMethod(verb, path);
  // pvesh is there for what belongs to one node.
  if (method.proxyTo) throw new PveError(`Method '${verb} ${path}' is not played over HTTP`, { status: 501 });
  return await execute(node, method, { given: Object.fromEntries([...url.searchParams, ...form]) });
}

/**
 * Throws 401 with the words of docs/dev/facts/proxmox.md#tickets-and-errors for everybody but root with a ticket, and a
 * token for changes.
 */
async function assertRoot(node: PveNode, { headers, method }: IncomingMessage): Promise<void> {
  const now = Math.floor(Date.now() / 1000);
  const ticket = /(?:^|;\s*)PVEAuthCookie=([^;]*)/.exec(headers.cookie ?? "")?.[1];
  if (!ticket) throw new PveError("No ticket", { status: 401 });
  const key = (await readText(node, TICKET_PUBLIC_KEY)) ?? "";
  const user = key && verifyTicket(decodeURIComponent(ticket), key, now);
  if (user !== "root@pam") throw new PveError("permission denied - invalid PVE ticket", { status: 401 });
  const secret = (await readText(node, CSRF_KEY)) ?? "";
  const token = String(headers.csrfpreventiontoken ?? "");
  if (method !== "GET" && !(secret && verifyCsrfToken(token, user, secret, now)))
    throw new PveError("Permission denied - invalid csrf token", { status: 401 });
}

/** The reason phrase is the first line of the text, without what HTTP does not allow there. */
function send(
  response: ServerResponse,
  status: number,
  text: string,
  headers: Readonly<Record<string, string>>,
  body: string,
): void {
  const line = (text.split("\n")[0] ?? "").replace(/[^\x20-\x7e]/g, "");
  response.writeHead(status, line || (STATUS_CODES[status] ?? "error"), {
    ...headers,
    server: "pve-api-daemon/3.0",
    "content-length": String(Buffer.byteLength(body)),
  });
  response.end(body);
}

/** What a browser gets where Proxmox has its web interface. */
function page({ name, release }: PveNode): string {
  return `<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>${name} - Proxmox Virtual Environment</title></head>
<body><h1>${name}</h1>
<p>A lab's mock for Proxmox VE ${release.pveManager}. It has a part of the API, and no web interface.</p>
</body></html>
`;
}
