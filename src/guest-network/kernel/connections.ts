/**
 * A node that still tracks a connection when its guest returns takes the packets for invalid, and Proxmox's firewall
 * drops them. A connection that it does not know is picked up again (docs/dev/facts/guest-network.md#kernel).
 */

import type { Host } from "../../host/host.ts";
import { readDevices } from "../learn/devices.ts";
import { failure, TIMEOUT } from "./commands.ts";

/** Makes a node stop tracking the TCP connections of guests that have left it. */
export async function forgetConnections(host: Host, departed: readonly string[]): Promise<void> {
  if (departed.length === 0) return;
  // With equal subnets the node may have a guest's address, and its own connections must not be disturbed.
  const own = (await readDevices(host)).flatMap(({ addresses }) => addresses.map(({ address }) => address));
  for (const address of departed.filter((one) => !own.includes(one))) {
    await host.change(
      { what: `forget the TCP connections of ${address}`, undo: "nothing" },
      async (writer) => {
        for (const side of ["--orig-src", "--orig-dst"]) {
          const result = await writer.run(
            ["conntrack", "--delete", "--proto", "tcp", side, address],
            TIMEOUT,
          );
          // It also exits with 1 if there was nothing to delete.
          if (result.exitCode !== 0 && !result.stderr.includes(" 0 flow entries"))
            throw failure(writer)("conntrack --delete", result.stderr.trim(), result);
        }
      },
    );
  }
}
