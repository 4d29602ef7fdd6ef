import { isIPv4 } from "node:net";
import { z } from "zod";
import { typedCommand } from "../cli/argv.ts";
import { type CommandGroup, changeFlags, defineCommand, readOnlyFlags } from "../cli/command.ts";
import { assertRoot, printResult } from "../cli/report-error.ts";
import { changeHere, type Done, DRY_RUN, openOwnCluster, openOwnClusterReadOnly } from "../cli/run.ts";
import { resolveGuest, resolveNode } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import { disableNetwork } from "../guest-network/disable.ts";
import { enableNetwork } from "../guest-network/enable.ts";
import { parseGivenLan } from "../guest-network/lans.ts";
import { listNetwork } from "../guest-network/list.ts";
import { networkLines } from "../guest-network/list-lines.ts";
import { setAddress, setHome } from "../guest-network/set.ts";
import { disabledLines, enabledLines } from "../guest-network/switch.ts";

const listCommand = defineCommand({
  name: "list",
  summary: "List each guest's address, its home, and from where it is reachable.",
  flags: readOnlyFlags,
  help: `Run this on any node. It reports what the nodes' services see, and does not
connect to the guests.

Examples:
  tailmox network
  tailmox network --json`,
  async run(flags) {
    assertRoot();
    const list = await listNetwork(await openOwnClusterReadOnly(flags));
    printResult(flags.json, list, networkLines(list));
    return 0;
  },
});

const enableCommand = defineCommand({
  name: "enable",
  summary: "Let guests keep their address when they fail over or migrate.",
  flags: {
    lan: [
      "--lan <LAN...>",
      "a LAN that cannot be discovered, as NODE:BRIDGE[.VLAN]=GATEWAY/BITS",
      z.array(z.string()).default([]),
    ],
    ...changeFlags,
  },
  help: `Run this once on any node, while the guests are running at their own sites. It
records each site's LANs and the guests' addresses, and starts a service on all
nodes. No guest is changed or interrupted. New nodes and guests are included
automatically. Run it again to record a new bridge or VLAN.

Examples:
  tailmox network enable --dry-run
  tailmox network enable
  tailmox network enable --lan pve1:vmbr0.20=192.168.20.1/24
      VLAN 20 of pve1's bridge vmbr0 has the gateway 192.168.20.1`,
  async run(flags) {
    const given = flags.lan.map(parseGivenLan);
    return changeHere("tailmox network enable", flags, async (context) => {
      const lans = await Promise.all(
        given.map(async (lan) => ({ ...lan, node: await resolveNode(context.host, lan.node) })),
      );
      const cluster = await openOwnCluster(context);
      return done(await enableNetwork(cluster, { ...flags, lans }, context), enabledLines);
    });
  },
});

const setCommand = defineCommand({
  name: "set",
  summary: "Give a guest's address by hand, or make its present site its home.",
  args: "<VMID>",
  flags: {
    address: [
      "--address <ADDRESS>",
      'its IPv4 address on its home LAN, or "auto" to learn it again',
      z
        .string()
        .refine((text) => text === "auto" || isIPv4(text), 'expected an IPv4 address or "auto"')
        .optional(),
    ],
    card: [
      "--card <CARD>",
      "the network card, if the guest has several",
      z
        .string()
        .regex(/^net\d{1,2}$/, "expected a name such as net1")
        .optional(),
    ],
    home: ["--home", "make the LAN of the guest's present node its home"],
    bridge: [
      "--bridge <BRIDGE>",
      "with --home: the LAN, such as vmbr0 or vmbr0.20 for a VLAN, if the node has several",
      z.string().optional(),
    ],
    ...changeFlags,
  },
  help: `--address only tells tailmox which address the guest uses. It changes nothing
inside the guest.

With --home, the guest stops keeping its old address, and is connected to the
LAN of its present node. It needs an address of that LAN afterwards.

Examples:
  tailmox network set 104 --address 192.168.1.61
  tailmox network set 104 --card net1 --address auto
  tailmox network set 104 --home`,
  async run(flags, [guest = ""]) {
    const { address, bridge, home } = flags;
    if (home === (address !== undefined)) throw usage("give either --address or --home");
    if (!home && bridge !== undefined) throw usage("--bridge needs --home");
    return changeHere("tailmox network set", flags, async (context) => {
      const cluster = await openOwnCluster(context);
      const options = { ...flags, guest: await resolveGuest(cluster.here, guest), command: typedCommand() };
      const result = await (home
        ? setHome(cluster, options, context)
        : setAddress(cluster, { ...options, address: address === "auto" ? undefined : address }, context));
      const line = { "dry run": DRY_RUN, "nothing to do": "Nothing to do.", set: "Next: tailmox network" };
      return { outcome: result.outcome, result, lines: ["", line[result.outcome]] };
    });
  },
});

const disableCommand = defineCommand({
  name: "disable",
  summary: "Remove the service, bridges and routes from all nodes.",
  flags: changeFlags,
  help: `Run this on any node, after all guests have returned to their home site. A node
that is offline removes its part when it is back.

Examples:
  tailmox network disable --dry-run
  tailmox network disable`,
  async run(flags) {
    return changeHere("tailmox network disable", flags, async (context) =>
      done(await disableNetwork(await openOwnCluster(context), flags, context), disabledLines),
    );
  },
});

export const networkCommands: CommandGroup = {
  name: "network",
  summary: "Let guests keep their IP address at other sites.",
  commands: [listCommand, enableCommand, setCommand, disableCommand],
  usual: "list",
  help: `A guest that fails over or migrates to another site keeps its address and its
gateway, without any change inside the guest. Tailnet devices reach it under
that address, and so does its home LAN while a node there is running. It is
isolated from the other site's LAN. More: tailmox help guest-network

Examples:
  tailmox network enable
  tailmox tailnet policy apply --credentials token
  tailmox network`,
};

function done<T extends { readonly outcome: string }>(result: T, linesOf: (result: T) => string[]): Done {
  return { outcome: result.outcome, result, lines: ["", ...linesOf(result)] };
}

function usage(what: string): UserError {
  return new UserError("E_USAGE", what, {
    likely: "the usual form is: tailmox network set 104 --address 192.168.1.61",
    fix: "tailmox network set --help",
  });
}
