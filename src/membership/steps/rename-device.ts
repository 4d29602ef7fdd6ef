import { commandFailed, poll, runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { sameName } from "../../pve/types.ts";
import { readConnection } from "../../tailnet/cli/tailnet.ts";

/**
 * Tells the control server this host's new hostname. It would otherwise learn it at the next start of tailscaled, and
 * change the DNS name for which the web interface has its certificate by then. A name that the owner has chosen stays.
 */
export function renameDevice(from: string, to: string): Step {
  return {
    name: "tailnet name",
    title: `name this host ${to} in the tailnet as well, unless you have chosen its name there`,
    plainTitle: `name this host ${to} in the tailnet, which breaks bookmarks and tailscale serve entries with the old name`,
    why: "its tailnet address stays, but bookmarks and tailscale serve entries with the old name stop working",
    usually: "usually 2 s",
    optional: "tailnet name",
    check: async (host) => !sameName((await readConnection(host))?.status.self.hostName ?? "", from),
    do: async (host) => {
      const readName = async () => (await readConnection(host))?.status.self.name;
      const before = (await readName()) ?? from;
      await host.change(
        { what: `report the hostname ${to} to the tailnet`, undo: `tailscale set --hostname=${from}` },
        (writer) =>
          runOrThrow(writer, ["tailscale", "set", `--hostname=${to}`], commandFailed(host), {
            timeoutMs: 20_000,
          }),
      );
      const isDerived = followsHostname(before, from) && !sameName(before, to);
      const after = await poll(isDerived ? 20_000 : 0, 500, async () => {
        const name = await readName();
        return name === before ? undefined : name;
      });
      return after === undefined
        ? `it is still ${before} in the tailnet`
        : `it is now ${after} in the tailnet`;
    },
  };
}

/** The control server adds a suffix to a hostname that another device has. */
export function followsHostname(device: string, hostname: string): boolean {
  return `${device}-`.startsWith(`${hostname.toLowerCase()}-`);
}
