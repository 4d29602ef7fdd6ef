import { connect } from "node:tls";
import { clock } from "./clock.ts";
import { readLocalFile } from "./local.ts";

/** Like `fetch`, but with the host's CA certificates instead of those that are built into the executable. */
export async function trustedFetch(url: string | URL, options: BunFetchRequestInit): Promise<Response> {
  const ca = await authorities();
  return fetch(url, { ...options, ...(ca !== undefined && { tls: { ca } }) });
}

/**
 * Reads the host's CA certificates, or the file in SSL_CERT_FILE. Self-hosted servers and corporate TLS gateways often
 * use a private CA.
 */
function authorities(): Promise<string | undefined> {
  const path = process.env.SSL_CERT_FILE || "/etc/ssl/certs/ca-certificates.crt";
  return readLocalFile(path).then(String, () => undefined);
}

/** Whether a server's certificate is trusted by this host, or why not. */
export type TlsAnswer =
  | { readonly kind: "verified"; readonly validTo: Date }
  | { readonly kind: "not verified"; readonly reason: string };

/** Connects to an address and verifies its certificate for a name, as a browser would. It never throws. */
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
 * Repeats until several connections in a row are verified, and returns the last failure after `ms`. After a reload, a
 * server's old workers present the old certificate for a while.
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
