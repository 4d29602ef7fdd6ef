/** What `up`, `leave`, `remove` and `undo` do about the guest network. */

import { hasNetworkService } from "../cluster/guest-network/installed.ts";
import { homewardAdvice, readIsolatedGuests } from "../cluster/guest-network/isolated.ts";
import { isIsolatedBridge } from "../cluster/guests/wiring.ts";
import { UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { PROGRAM } from "../host/programs.ts";
import { runOrThrow } from "../host/run.ts";
import { usableState } from "../host/state-file.ts";
import type { Step } from "../host/step.ts";
import { readGuestNumbers } from "../pve/files/pve-files.ts";
import { openState } from "../state/records/access.ts";
import {
  isOnLan,
  NETWORK_FILE,
  NETWORK_STATE,
  type NetworkTable,
  withoutService,
} from "../state/records/network.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { planReconnection } from "./offsite-guests.ts";
import type { Parting } from "./shared-steps.ts";

export interface NetworkPlan {
  readonly steps: readonly Step[];
  readonly warnings: readonly string[];
}

/**
 * Plans the removal of this host's network service. Throws E_NETWORK_REFUSED if one of its guests needs it, unless
 * `isCutOff` says that the host has no cluster any more, in which the guest could be moved. `reconnect` then gives such
 * guests a bridge that exists, also if an interrupted run has removed the service already.
 */
export async function planServiceRemoval(
  here: Reader,
  node: string,
  isCutOff: boolean,
): Promise<NetworkPlan & { readonly reconnect: readonly Step[] }> {
  const [hasService, table] = await Promise.all([hasNetworkService(here), readTable(here)]);
  // The isolated bridges go before the service does, so one that exists without it is the owner's.
  if (!hasService && (await here.list("/sys/class/net")).some(isIsolatedBridge))
    return { steps: [], reconnect: [], warnings: [] };
  const offsite = isCutOff
    ? []
    : (await readIsolatedGuests(here, [node])).filter(({ isCurrent }) => isCurrent);
  if (hasService && offsite.length > 0) {
    const ids = formatGuests(offsite.map(({ id }) => id));
    throw new UserError("E_NETWORK_REFUSED", `${ids} on ${node} would have no network any more`, {
      likely:
        "an offsite guest is connected to an isolated bridge, which only tailmox's network service provides",
      fix: offsite.map((guest) => homewardAdvice(table, guest)).join("\n"),
    });
  }
  const { steps: reconnect, warnings } = await planReconnection(here, node, table);
  return { steps: hasService ? [REMOVE_SERVICE] : [], reconnect, warnings };
}

/** The service belongs to a feature that this one may not import, so the binary that runs the service removes it. */
const REMOVE_SERVICE: Step = {
  name: "network service",
  title: "remove the service that keeps guests' addresses, with its bridges and tailnet routes",
  usually: "usually 3 s",
  do: async (host) => {
    const failure = (_: string, likely: string) =>
      new UserError("E_NETWORK", `${NETWORK_UNIT} could not be removed`, {
        likely,
        fix: `check that ${PROGRAM} is installed and that tailscaled runs, then run the same command again`,
      });
    await host.change({ what: `remove ${NETWORK_UNIT}`, undo: "tailmox network enable" }, (writer) =>
      runOrThrow(writer, [PROGRAM, "network", "--uninstall"], failure, { timeoutMs: 300_000 }),
    );
    return "removed";
  },
};

/** Plans the removal of a node, and of the guests that go with it, from the network table. `reader` is a remaining node. */
export async function planTableRemoval(reader: Reader, parting: Parting): Promise<NetworkPlan> {
  const table = await readTable(reader);
  if (!table || Bun.deepEquals(withoutNode(table, parting), table)) return { steps: [], warnings: [] };
  const title = `remove ${parting.node} from the guest network's table`;
  const step: Step = {
    name: "network table",
    title,
    usually: "usually 1 s",
    do: async (host: Host) => {
      const change = { what: title, undo: "tailmox network enable" };
      await openState(host, NETWORK_STATE).update(change, (now) => now && withoutNode(now, parting));
      return "removed";
    },
  };
  const before = await readGuestNumbers(reader);
  const owners = new Map([...before, ...parting.homes]);
  return {
    steps: [step],
    warnings: [...homeWarnings(table, parting, owners), ...wiringWarnings(table, parting, before)],
  };
}

/** `remove` moves a guest's configuration as it is, with the bridges of the removed node. */
function wiringWarnings(
  { lans, cards }: NetworkTable,
  { node, gone, homes }: Parting,
  before: ReadonlyMap<string, string>,
): string[] {
  const ids = cards.flatMap(({ guest, lan: id }) => {
    const [lan, to = node] = [lans.find((one) => one.id === id), homes.get(guest)];
    const isMoved = before.get(guest) === node && !gone.has(guest);
    return lan && isMoved && isOnLan(lan, node) && !isOnLan(lan, to) ? guest : [];
  });
  if (ids.length === 0) return [];
  return [
    `!! After the removal, ${formatGuests([...new Set(ids)])} would start on another site's LAN. To prevent that, first run: tailmox failover ${node}`,
  ];
}

/** A damaged table must not keep a node in the cluster. `doctor` reports it. */
async function readTable(reader: Reader): Promise<NetworkTable | undefined> {
  return usableState(NETWORK_STATE, await reader.text(NETWORK_FILE));
}

/** A LAN without nodes stays while it is the home of a guest, because the guest's gateway is imitated from it. */
function withoutNode(table: NetworkTable, { node, gone }: Parting): NetworkTable | undefined {
  const cards = table.cards.filter(({ guest }) => !gone.has(guest));
  const lans = table.lans
    .map((lan) => ({
      ...lan,
      bridges: Object.fromEntries(Object.entries(lan.bridges).filter(([name]) => name !== node)),
    }))
    .filter(({ id, bridges }) => Object.keys(bridges).length > 0 || cards.some(({ lan }) => lan === id));
  return withoutService({ ...table, lans, cards }, node);
}

function homeWarnings(
  { lans, cards }: NetworkTable,
  { node, gone }: Parting,
  owners: ReadonlyMap<string, string>,
): string[] {
  return lans
    .filter((lan) => isOnLan(lan, node) && Object.keys(lan.bridges).length === 1)
    .flatMap(({ id, subnet }) => {
      const staying = cards.filter(({ lan, guest }) => lan === id && !gone.has(guest) && owners.has(guest));
      const ids = [...new Set(staying.map(({ guest }) => guest))];
      if (ids.length === 0) return [];
      return `!! ${node} is the last node on ${subnet}, the home LAN of ${formatGuests(ids)}. Afterwards, only tailnet devices can reach such a guest at its address. To connect one to the LAN of its node instead, run: tailmox network set VMID --home`;
    });
}
