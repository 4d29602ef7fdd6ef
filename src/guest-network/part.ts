/** Makes a node catch up with the network table. unit.ts has the part for its service. */

import type { Host } from "../host/host.ts";
import { missingOn, SYNC_PACKAGES } from "../host/packages.ts";
import { commandFailed } from "../host/run.ts";
import { runTransient } from "../host/transient.ts";
import { isActive, isUnitBusy, unitPath } from "../host/unit.ts";
import type { Part, PartContext, PartPlan } from "../parts/part.ts";
import { attempt, countAttempt, readAttempts } from "../parts/runner.ts";
import type { Problem } from "../state/problem.ts";
import { isOnLan, NETWORK_STATE, type NetworkTable } from "../state/records/network.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { addNode } from "./add-node.ts";
import { uninstallHere } from "./disable.ts";
import { PACKAGES } from "./enable-facts.ts";
import { planRefresh } from "./refresh.ts";

const NOTHING: PartPlan = { steps: [] };

export const networkPart: Part = { id: "guest-network", title: "the guest network", plan };

async function plan({ cluster, node }: PartContext): Promise<PartPlan> {
  const { here } = cluster;
  const table = await cluster.state(NETWORK_STATE).read();
  // A missing table may have been deleted by accident, so an installed service stays.
  if (!table) return NOTHING;
  const isListed = Object.hasOwn(table.nodes, node);
  const isInstalled = (await here.text(unitPath(NETWORK_UNIT))) !== undefined;
  if (table.disabled) {
    // A service that is running removes itself.
    if (!(isListed || isInstalled) || (await isActive(here, NETWORK_UNIT))) return NOTHING;
    const title = `remove the guest network from ${node}, because it has been disabled`;
    return { steps: [{ title, do: () => uninstallHere(cluster) }] };
  }
  const { count, isDue, error } = await readAttempts(here, "joining the network");
  if (isListed && isInstalled && (count === 0 || (await isActive(here, NETWORK_UNIT)))) {
    const { problems = [], ...refresh } = await planRefresh(cluster, table, node);
    return { ...refresh, problems: [...problems, ...unapprovedSubnets(table, node)] };
  }
  const missing = await missingOn(here, PACKAGES);
  if (missing.length > 0) return planPackages(here, node, missing);
  const add = () => attempt(here, "joining the network", () => addNode(cluster, node));
  if (isDue) return { steps: [{ title: `record the LANs of ${node}, and start ${NETWORK_UNIT}`, do: add }] };
  const fix = "remove the cause, and tailmox tries again later. To add the node now: tailmox network enable";
  return { steps: [], problems: error === undefined ? [] : [blocked(node, error, fix)] };
}

const APT_UNIT = "tailmox-network-packages.service";

/** apt can take minutes, and may have to wait for the dpkg that is installing tailmox, so it gets a unit of its own. */
async function planPackages(here: Host, node: string, missing: readonly string[]): Promise<PartPlan> {
  const { count, isDue } = await readAttempts(here, "network packages");
  const isRunning = await isUnitBusy(here, APT_UNIT);
  const names = missing.join(" ");
  const install = async () => {
    await countAttempt(here, "network packages");
    const flags = ["-y", "--no-install-recommends", "--no-remove"];
    await here.change({ what: `install ${names}`, undo: `apt-get purge ${names}` }, (writer) =>
      runTransient(writer, ["apt-get", "-o", "DPkg::Lock::Timeout=600", "install", ...flags, ...missing], {
        unit: APT_UNIT,
        mode: "no-block",
        type: "oneshot",
        properties: [
          "Environment=DEBIAN_FRONTEND=noninteractive",
          "TimeoutStartSec=3600",
          // Proxmox's enterprise repository fails without a subscription.
          "ExecStartPre=-/usr/bin/apt-get update",
          `ExecStartPost=-${SYNC_PACKAGES.join(" ")}`,
          "ExecStartPost=-/usr/bin/systemctl start --no-block tailmox-config.service",
        ],
        failure: commandFailed(writer),
      }),
    );
    return `apt runs in the background; ${node} joins the guest network afterwards`;
  };
  const fix = `on ${node}: apt-get update; apt-get install ${names}`;
  return {
    steps:
      isDue && !isRunning ? [{ title: `install with apt, in the background: ${names}`, do: install }] : [],
    problems: count > Number(isRunning) ? [blocked(node, `apt could not install ${names}`, fix)] : [],
  };
}

/** Without credentials, a missing approval would show only after a failover (docs/dev/facts/guest-network.md#routes). */
function unapprovedSubnets({ lans, cards, newSubnets = [] }: NetworkTable, node: string): Problem[] {
  const own = newSubnets.filter((subnet) => lans.some((lan) => lan.subnet === subnet && isOnLan(lan, node)));
  if (own.length === 0) return [];
  const homes = lans.filter((lan) => own.includes(lan.subnet) && isOnLan(lan, node));
  return [
    {
      id: "network-new-subnet",
      level: cards.some((card) => homes.some(({ id }) => id === card.lan)) ? "danger" : "advice",
      // Every node of the LAN reports the same problem.
      members: [...new Set(homes.flatMap(({ bridges }) => Object.keys(bridges)))].sort(),
      subjects: own.map((subnet) => `address:${subnet}` as const),
      what: `the tailnet policy may not cover the new subnet ${own.join(", ")} of the guest network`,
      why: "Tailnet devices reach an offsite guest only if the policy approves its route.",
      fix: "tailmox tailnet policy apply --credentials FILE; then confirm the new LAN: tailmox network enable",
    },
  ];
}

function blocked(node: string, reason: string, fix: string): Problem {
  const what = `${node} cannot set up the guest network: ${reason}`;
  const why = "No guest keeps its address when it moves to or from that node.";
  return { id: "network-setup-failed", level: "danger", members: [node], what, why, fix };
}
