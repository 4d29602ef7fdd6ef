import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import type { Path } from "./tailnet.ts";

/** One pong of `tailscale ping`. */
interface Pong {
  readonly path: Path;
  readonly ms: number;
}

/**
 * Sends up to `count` pings between the two tailscaled daemons, until the path is direct. An idle path starts out on a
 * DERP relay, which would distort a measurement. These pings bypass the policy and the firewalls.
 */
export async function wakePath(reader: Reader, address: string, count: number): Promise<readonly Pong[]> {
  const argv = ["tailscale", "ping", "-c", String(count), "--timeout=2s", address] as const;
  // A relayed path prints pongs and exits with 1, so the exit status is ignored (docs/dev/facts/tailscale.md#ping).
  const result = await reader.run(argv, { timeoutMs: count * 3_000 + 2_000 });
  return parsePongs(result.stdout);
}

/**
 * Waits up to 6 s, and usually one round trip, until the tunnel to a host carries packets in both directions. If two
 * hosts start WireGuard's handshake at the same moment, it can fail and is repeated only after 5 s. Packets sent in
 * that time must not count as packet loss.
 */
export async function wakeTunnel(reader: Reader, address: string): Promise<void> {
  const argv = ["tailscale", "ping", "--tsmp", "-c", "6", "--timeout=1s", address] as const;
  await reader.run(argv, { timeoutMs: 9_000 });
}

/** Parses the output of `tailscale ping`. Source: docs/dev/facts/tailscale.md#ping. */
export function parsePongs(text: string): Pong[] {
  return [...text.matchAll(unix(/^pong from .* via (\S+) in (\S{1,30})$/gm))].flatMap(
    ([, via = "", took = ""]) => {
      const ms = parseGoDuration(took);
      return ms === undefined ? [] : [{ path: parseVia(via), ms }];
    },
  );
}

function parseVia(via: string): Path {
  const derp = /^DERP\((.*)\)$/.exec(via);
  if (derp) return { kind: "DERP", region: derp[1] ?? "" };
  const relay = /^peer-relay\((.*)\)$/.exec(via);
  if (relay) return { kind: "peer relay", via: relay[1] ?? "" };
  return { kind: "direct", via };
}

/** Converts a Go duration, such as 12ms, 1.203s or 1m3s, to milliseconds. */
function parseGoDuration(text: string): number | undefined {
  if (!/^(?:\d+(?:\.\d+)?(?:ms|µs|s|m))+$/.test(text)) return undefined;
  const units: Record<string, number> = { m: 60_000, s: 1_000, ms: 1, µs: 0.001 };
  return [...text.matchAll(/([\d.]+)(ms|µs|s|m)/g)].reduce(
    (sum, [, number, unit = "ms"]) => sum + Number(number) * (units[unit] ?? 0),
    0,
  );
}
