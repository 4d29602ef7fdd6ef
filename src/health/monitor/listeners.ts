import { messageOf } from "../../errors.ts";
import { inTailnetRange } from "../../ip.ts";
import { MONITOR_PORT } from "./peers.ts";
import { listen, type Served } from "./server.ts";

/** Where the page can be reached. */
interface Ears {
  /** Listens as soon as the address is there: at boot it comes late, and a restart of tailscaled takes it for a while. */
  open(address: string): Promise<void>;
  close(): void;
}

export function openEars(
  onLoopback: boolean,
  served: () => Served | undefined,
  say: (ok: boolean, words: string) => void,
): Ears {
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
        say(false, `The dashboard cannot listen on ${address}:${MONITOR_PORT}: ${why}`);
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
