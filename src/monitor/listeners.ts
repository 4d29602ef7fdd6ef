import { messageOf } from "../errors.ts";
import { inTailnetRange } from "../ip.ts";
import { MONITOR_PORT } from "./peers.ts";
import { listen, type Served } from "./server.ts";

/** The sockets on which the dashboard listens. */
interface Listeners {
  /** Listens on the address once it exists. It appears late at boot, and disappears while tailscaled restarts. */
  open(address: string): Promise<void>;
  close(): void;
}

export function openListeners(
  onLoopback: boolean,
  served: () => Served | undefined,
  addNews: (ok: boolean, message: string) => void,
): Listeners {
  const open = new Map<string, { stop(): void }>();
  const refused = new Map<string, string>();
  const tryOne = async (address: string) => {
    try {
      open.set(address, await listen(address, MONITOR_PORT, served));
      refused.delete(address);
    } catch (error) {
      const isLate = error instanceof Error && "code" in error && error.code === "EADDRNOTAVAIL";
      const why = messageOf(error);
      if (!isLate && refused.get(address) !== why)
        addNews(false, `The dashboard cannot listen on ${address}:${MONITOR_PORT}: ${why}`);
      refused.set(address, why);
    }
  };
  return {
    async open(address) {
      const wanted = [...(inTailnetRange(address) ? [address] : []), ...(onLoopback ? ["127.0.0.1"] : [])];
      for (const [old, server] of open) {
        if (wanted.includes(old)) continue;
        server.stop();
        open.delete(old);
      }
      for (const one of wanted.filter((each) => !open.has(each))) await tryOne(one);
    },
    close() {
      for (const server of open.values()) server.stop();
    },
  };
}
