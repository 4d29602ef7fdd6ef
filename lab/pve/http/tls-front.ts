import { once } from "node:events";
import type http from "node:http";
import https from "node:https";
import net from "node:net";

export interface TlsFront {
  /** The old workers go on for a while beside those with this certificate. */
  present(certificate: { cert: string; key: string }): Promise<void>;
  listen(port: number, address: string): Promise<void>;
}

/** How long after a reload old workers of pveproxy still take connections (docs/dev/facts/proxmox.md#certificates). */
const OLD_WORKERS_MS = 5_000;

/**
 * A TLS port whose certificate changes while it listens, as pveproxy's does: by new workers, beside which the old ones
 * take every other connection for some seconds, the first one after the reload included. The runtime cannot change the
 * certificate of a listening server, so there is one for each certificate, on a port of its own.
 */
export function tlsFront(handler: http.RequestListener, oldWorkersMs = OLD_WORKERS_MS): TlsFront {
  let workers: readonly https.Server[] = [];
  let turn = 0;
  const front = net.createServer((client) => {
    const address = workers[turn++ % workers.length]?.address();
    if (typeof address !== "object" || !address) return client.destroy();
    const inner = net.connect(address.port, address.address);
    client.on("error", () => inner.destroy()).on("close", () => inner.destroy());
    inner.on("error", () => client.destroy()).on("close", () => client.destroy());
    client.pipe(inner).pipe(client);
  });
  return {
    async present(certificate) {
      const worker = https.createServer(certificate, handler).listen(0, "127.0.0.1");
      await once(worker, "listening");
      const old = workers;
      workers = [...old, worker];
      turn = 0;
      if (old.length > 0) {
        setTimeout(() => {
          workers = workers.filter((each) => !old.includes(each));
          for (const each of old) each.close();
        }, oldWorkersMs);
      }
    },
    async listen(port, address) {
      front.listen(port, address);
      await once(front, "listening");
    },
  };
}
