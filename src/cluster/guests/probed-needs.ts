/** Takes the facts of boot-needs.ts from an inspection, for `status`, `doctor` and the monitor. */

import type { Answer, Probe } from "../../host/gather.ts";
import { parseAddresses, parseGateways, parseNeighbours, parseResolvers } from "../../host/network.ts";
import { CONTROL_ADDRESSES } from "../../host/programs.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { usableState } from "../../host/state-file.ts";
import { unitPath } from "../../host/unit.ts";
import { unix } from "../../host/unix-text.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { configFolders, setupOf } from "../../pve/guests/guest.ts";
import { parseGuestProcesses } from "../../pve/guests/processes.ts";
import { requestedState } from "../../pve/ha/resources.ts";
import { keyPattern } from "../../pve/traits/config-keys.ts";
import { NEEDED_STATE, type RecordedNeed, START_UNIT } from "../../state/records/no-quorum.ts";
import type { Settings } from "../../state/settings/settings.ts";
import { ownLoginServer } from "../../tailnet/cli/login.ts";
import { type BootNeeds, type KnownGuests, neededGuests, parseControlAddresses } from "./boot-needs.ts";

/** Its `guests` are the node's own, with only the lines that decide whether they are needed and covered. */
export interface ProbedNeeds extends BootNeeds, Omit<KnownGuests, "settings"> {
  /** It is undefined if the answer is late. */
  readonly hasStartUnit: boolean | undefined;
}

const GUEST_LINES = `^((${keyPattern("onBus", "drive", "firmware", "mount")}|net[0-9]+|name|hostname|onboot|tags|template):|\\[)`;

/** What a node is asked for this, beyond its routes, neighbours and preferences. */
export function bootNeedsProbes(node: string) {
  return {
    resolver: { argv: ["cat", "--", "/etc/resolv.conf"], seconds: 5 },
    controlAddresses: { argv: CONTROL_ADDRESSES, seconds: 3 },
    // Only these lines are read, because a configuration may contain passwords and the monitor passes on what it reads.
    guestCards: { argv: ["grep", "-E", "-r", GUEST_LINES, ...configFolders(node)], seconds: 5 },
    storageKinds: { argv: ["grep", "-E", "^(\\S+:|\\s+shared|\\s*$)", "/etc/pve/storage.cfg"], seconds: 5 },
    neededGuests: { argv: ["cat", "--", NEEDED_STATE.path], seconds: 5 },
    startUnit: { argv: ["cat", "--", unitPath(`multi-user.target.wants/${START_UNIT}`)], seconds: 5 },
  } as const satisfies Record<string, Probe>;
}

type OtherProbe = "addresses" | "routes" | "neighbours" | "ha" | "guestProcesses";
type ProbeName = keyof ReturnType<typeof bootNeedsProbes> | OtherProbe;

export function parseBootNeeds(
  node: string,
  answer: (probe: ProbeName) => Answer | undefined,
  loginServer: string | undefined,
): ProbedNeeds {
  const stdout = (probe: ProbeName) => answer(probe)?.stdout ?? "";
  const guests = guestsIn([node, stdout("guestCards"), stdout("storageKinds"), stdout("ha")].join("\0"));
  const unit = answer("startUnit");
  return {
    node,
    addresses: parseAddresses(stdout("addresses")),
    gateways: parseGateways(stdout("routes")),
    resolvers: parseResolvers(stdout("resolver")),
    neighbours: parseNeighbours(stdout("neighbours")),
    isSelfHosted: loginServer === undefined ? undefined : ownLoginServer(loginServer) !== undefined,
    controlAddresses: parseControlAddresses(stdout("controlAddresses")),
    running: parseGuestProcesses(stdout("guestProcesses")).map(({ id }) => id),
    guests,
    recorded: usableState(NEEDED_STATE, stdout("neededGuests"))?.neededGuests ?? [],
    hasStartUnit: unit && unit.exitCode === 0,
  };
}

const guestsIn = rememberLast((answers: string) => {
  const [home = "", cards = "", storageKinds = "", resources = ""] = answers.split("\0");
  const lines = cards.matchAll(unix(/^[^:\n]*\/([\w-]+)\/(\d+)\.conf:(.*)$/gm));
  const storages = parseSections(storageKinds);
  return [...Map.groupBy(lines, ([, , id = ""]) => id)].map(([id, own]) => {
    const tool = own[0]?.[1] === "lxc" ? "pct" : "qm";
    const text = own.map(([, , , line]) => `${line}\n`).join("");
    return setupOf({ id, tool, home, ha: requestedState(resources, id) }, text, storages);
  });
}, 8);

/** The needs of all nodes. For one that has not answered, the record stands. */
export function inspectedNeeds(
  nodes: readonly { readonly bootNeeds?: ProbedNeeds }[],
  settings: Settings,
): RecordedNeed[] {
  const all = nodes.flatMap(({ bootNeeds }) => bootNeeds ?? []);
  const known = {
    settings,
    guests: all.flatMap((one) => one.guests),
    recorded: all.flatMap((one) => one.recorded),
  };
  return all.flatMap((needs) => neededGuests(needs, known));
}
