/** Reads the facts of boot-needs.ts from a host, which need not be in a cluster. */

import type { Reader } from "../../host/host.ts";
import { parseGateways, parseNeighbours, pingedNeighbours, readNetwork } from "../../host/network.ts";
import { CONTROL_ADDRESSES } from "../../host/programs.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { usableState } from "../../host/state-file.ts";
import { parseGuestNumbers } from "../../pve/files/pve-files.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { readConfigFiles, setupOf } from "../../pve/guests/guest.ts";
import { HA_RESOURCES, requestedState } from "../../pve/ha/resources.ts";
import { listRunning } from "../../pve/membership.ts";
import { NEEDED_STATE, type RecordedNeed } from "../../state/records/no-quorum.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { parseSettings } from "../../state/settings/settings.ts";
import { isSameSite } from "../sites/sites.ts";
import {
  type BootNeeds,
  isOnLink,
  type KnownGuests,
  neededGuests,
  parseControlAddresses,
} from "./boot-needs.ts";

export interface NodeNeeds extends KnownGuests {
  readonly needs: readonly RecordedNeed[];
}

export async function readNeeds(host: Reader, node: string): Promise<NodeNeeds> {
  const known = await readKnownGuests(host, node);
  if (known.guests.length === 0)
    return { ...known, needs: known.recorded.filter((one) => one.node === node) };
  return { ...known, needs: neededGuests(await readBootNeeds(host, node), known) };
}

/** The guests of other sites are left out, unless a needed guest has moved there. */
async function readKnownGuests(host: Reader, node: string): Promise<KnownGuests> {
  const paths = [
    SETTINGS_STATE.path,
    NEEDED_STATE.path,
    HA_RESOURCES,
    "/etc/pve/.vmlist",
    "/etc/pve/storage.cfg",
  ];
  const [stored, record, resources = "", list = "", storage = ""] = await Promise.all(
    paths.map((path) => host.text(path)),
  );
  const [settings, storages] = [parseSettings(stored), parseSections(storage)];
  const recorded = usableState(NEEDED_STATE, record)?.neededGuests ?? [];
  const isRecorded = (id: string) => recorded.some((need) => need.guest === id && need.node === node);
  const homes = [...(parseGuestNumbers(list) ?? [])].flatMap(([id, home]) =>
    isSameSite(settings, node, home) !== false || isRecorded(id) ? home : [],
  );
  const guests = [...new Set([node, ...homes])].map(async (home) =>
    (await readConfigFiles(host, home))
      // The file of a guest that is just moving is gone.
      .filter(({ text }) => text !== "")
      .map(({ id, tool, text }) =>
        setupOf({ id, tool, home, ha: requestedState(resources, id) }, text, storages),
      ),
  );
  return { settings, recorded, guests: (await Promise.all(guests)).flat() };
}

/** For a node that is in contact with another site, and therefore has its gateway in the neighbour table. */
export async function readGatewayMacs(node: Reader): Promise<string[]> {
  const ip = async (...args: readonly string[]) =>
    (await runOrThrow(node, ["ip", "-json", ...args], commandFailed(node), { timeoutMs: 20_000 })).stdout;
  const [routes, neighbours] = await Promise.all([ip("route", "show", "default"), ip("neigh", "show")]);
  return parseGateways(routes).flatMap((address) => parseNeighbours(neighbours).get(address) ?? []);
}

/** The exit status of getent for a name that it cannot resolve. */
const UNRESOLVED = 2;

async function readBootNeeds(host: Reader, node: string): Promise<BootNeeds> {
  const [network, { exitCode, stdout }, running] = await Promise.all([
    readNetwork(host),
    host.run(CONTROL_ADDRESSES, { timeoutMs: 30_000 }),
    listRunning(host),
  ]);
  const controlAddresses = parseControlAddresses(stdout);
  const near = [...network.resolvers, ...controlAddresses].filter((one) => isOnLink(one, network) !== false);
  return {
    ...{ ...network, node, running, controlAddresses },
    neighbours: await pingedNeighbours(host, { ...network, resolvers: [] }, near),
    isSelfHosted: exitCode === 0 ? controlAddresses.length > 0 : exitCode === UNRESOLVED || undefined,
  };
}
