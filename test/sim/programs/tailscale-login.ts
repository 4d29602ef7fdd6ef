import { UserError } from "../../../src/errors.ts";
import type { Host } from "../../../src/host/host.ts";
import { hostOf } from "../transport.ts";
import { Exit, type Program, type SimNode, type World } from "../world.ts";
import { programs as linux } from "./linux.ts";

/* Nodes that are not in the tailnet yet (docs/dev/facts/tailscale.md). The programs answer only after `logOutAll`. */

/** A test changes these at any time. */
interface Tailnet {
  readonly loggedIn: Set<SimNode>;
  /** The control server rejects the login of these nodes. */
  readonly rejected: Set<string>;
  /** Whether the tailnet issues HTTPS certificates. */
  hasCertificates: boolean;
  /** What `tailmox up --json` does when it is started over SSH. */
  readonly up: (host: Host, args: readonly string[]) => Promise<object>;
}

const tailnets = new WeakMap<World, Tailnet>();

export function logOutAll(world: World, up: Tailnet["up"]): Tailnet {
  const tailnet = { loggedIn: new Set<SimNode>(), rejected: new Set<string>(), hasCertificates: false, up };
  tailnets.set(world, tailnet);
  return tailnet;
}

export const overrides: Record<string, Program> = {
  async tailscale(call) {
    const { world, node, sleep, args } = call;
    const tailnet = tailnets.get(world);
    if (!tailnet) return undefined;
    if (args[0] === "set") return "";
    if (args[0] === "up") {
      await sleep(3_000);
      if (tailnet.rejected.has(node.name))
        throw new Exit("backend error: invalid key: unable to validate API key");
      tailnet.loggedIn.add(node);
      return "";
    }
    if (args[0] !== "status") return undefined;
    if (tailnet.loggedIn.has(node)) {
      const CertDomains = tailnet.hasCertificates ? [`${node.name}.example.ts.net`] : [];
      const status = JSON.parse((await linux.tailscale?.(call)) ?? "");
      return JSON.stringify({ ...status, Self: { ...status.Self, CapMap: { https: null } }, CertDomains });
    }
    return JSON.stringify({ Version: "1.102.3", TUN: true, BackendState: "NeedsLogin", Self: {} });
  },
  async tailmox({ world, node, process, args }) {
    const tailnet = tailnets.get(world);
    if (!tailnet || args[0] !== "up") return undefined;
    try {
      return JSON.stringify({ ok: true, result: await tailnet.up(hostOf({ node, process }), args) });
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      const { code, message: what, likely, fix } = error;
      throw new Exit("", 1, JSON.stringify({ ok: false, error: { code, what, likely, fix } }));
    }
  },
};
