import { readFile } from "node:fs/promises";
import { connect } from "node:tls";
import { clock } from "./clock.ts";

/** `fetch`, which by itself knows only the authorities that were built into this program. */
export async function trustedFetch(url: string | URL, options: BunFetchRequestInit): Promise<Response> {
  const ca = await authorities();
  return fetch(url, { ...options, ...(ca !== undefined && { tls: { ca } }) });
}

/**
 * The host's own list, or the one that is named as for OpenSSL: servers at home often have an authority of their own,
 * and a company's TLS gateway has one.
 */
function authorities(): Promise<string | undefined> {
  const path = process.env.SSL_CERT_FILE || "/etc/ssl/certs/ca-certificates.crt";
  return readFile(path, "utf8").catch(() => undefined);
}

/** What a TLS connection showed: a certificate that this host's own authorities vouch for, or why not. */
export type TlsAnswer =
  | { readonly kind: "verified"; readonly validTo: Date }
  | { readonly kind: "not verified"; readonly reason: string };

/** Connects to an address as a browser would by that name, and hangs up; never throws. Bounded by `timeoutMs`. */
export async function tryTls(
  { address, port, name }: { address: string; port: number; name: string },
  timeoutMs = 15_000,
): Promise<TlsAnswer> {
  const ca = await authorities();
  return new Promise((resolve) => {
    const socket = connect({ host: address, port, servername: name, ...(ca && { ca }) });
    const end = (answer: TlsAnswer) => {
      clearTimeout(timer);
      socket.destroy();
      resolve(answer);
    };
    const timer = setTimeout(
      () => end({ kind: "not verified", reason: `no response within ${timeoutMs / 1000} s` }),
      timeoutMs,
    );
    socket.once("error", (error) => end({ kind: "not verified", reason: error.message }));
    socket.once("secureConnect", () => {
      const validTo = new Date(socket.getPeerCertificate().valid_to);
      if (socket.authorized && !Number.isNaN(validTo.getTime())) return end({ kind: "verified", validTo });
      end({ kind: "not verified", reason: String(socket.authorizationError || "no certificate") });
    });
  });
}

/**
 * Asks until several connections in a row were verified, for `ms` at most: then gives the reason why one was not. A
 * server that was just reloaded presents its old certificate beside the new one for a while, by its old workers.
 */
export async function untilSteady(
  ask: () => Promise<TlsAnswer>,
  { ms, everyMs = 500 }: { ms: number; everyMs?: number },
): Promise<TlsAnswer> {
  const deadline = clock.monotonic() + ms;
  let inARow = 0;
  let refused: TlsAnswer | undefined;
  for (;;) {
    const answer = await ask();
    inARow = answer.kind === "verified" ? inARow + 1 : 0;
    if (inARow >= 4) return answer;
    if (answer.kind !== "verified") refused = answer;
    if (clock.monotonic() >= deadline) return refused ?? answer;
    await clock.sleep(everyMs);
  }
}
