/**
 * Restarts the services of unfinished work after an update, because they may wait for weeks. Each is restarted only while
 * it waits. Work can begin just after that check, which is harmless, because they all resume after a kill.
 */

import type { Cluster } from "../cluster/cluster.ts";
import type { Host } from "../host/host.ts";
import { isMasked } from "../host/mask.ts";
import { isInstalledProgram } from "../host/program.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { mayHaveChild, runsReplacedProgram } from "../host/running-unit.ts";
import { isOutdated, type Service, updateService } from "../host/service.ts";
import type { Part, PartStep } from "../parts/part.ts";
import { readMembers } from "../pve/membership.ts";
import { listLostPeriods } from "../quorum/splits/periods.ts";
import { areSyncsWaiting, SERVICE as SYNC_SERVICE } from "../replication/queue.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import { dueStart, type Failover, willBeStarted } from "../state/records/failovers.ts";
import { COMPARE_UNIT } from "../state/records/hold-units.ts";
import { HOLDS_STATE } from "../state/records/holds.ts";
import { readCommand } from "./lock.ts";
import { SERVICE as FAILOVER_SERVICE } from "./service-unit.ts";

export const servicesPart: Part = {
  id: "services",
  title: "the services of unfinished work",
  isLocal: true,
  async plan({ cluster }) {
    const steps: PartStep[] = [];
    for (const worker of WORKERS) if (await isDue(cluster, worker)) steps.push(restartStep(cluster, worker));
    return { steps: steps.length > 0 && (await isInstalledProgram(cluster.here)) ? steps : [] };
  },
};

interface Worker {
  readonly unit: string;
  isOutdated(here: Host): Promise<boolean>;
  isWaiting(cluster: Cluster): Promise<boolean>;
  restart(here: Host): Promise<unknown>;
}

const WORKERS: readonly Worker[] = [
  {
    unit: COMPARE_UNIT,
    isOutdated: (here) => runsReplacedProgram(here, COMPARE_UNIT),
    isWaiting: isComparisonWaiting,
    // protect.sh stops it while it takes holds, and it must not be started then.
    restart: (here) =>
      here.change({ what: `restart ${COMPARE_UNIT}`, undo: "nothing" }, (writer) =>
        runOrThrow(writer, ["systemctl", "try-restart", COMPARE_UNIT], commandFailed(here)),
      ),
  },
  workerOf(FAILOVER_SERVICE, areFailoversWaiting),
  workerOf(SYNC_SERVICE, areSyncsWaiting),
];

function workerOf(service: Service, isWaiting: Worker["isWaiting"]): Worker {
  return {
    unit: service.unit,
    isOutdated: (here) => isOutdated(here, service),
    isWaiting,
    restart: (here) => updateService(here, service),
  };
}

async function isDue(cluster: Cluster, worker: Worker): Promise<boolean> {
  if (!(await worker.isOutdated(cluster.here)) || (await isMasked(cluster.here, worker.unit))) return false;
  // Without /etc/pve, every node would seem to be offline and every record closed.
  return (await readMembers(cluster.here)) !== undefined && worker.isWaiting(cluster);
}

function restartStep(cluster: Cluster, worker: Worker): PartStep {
  return {
    title: `restart ${worker.unit} with the installed release of tailmox`,
    do: async () => {
      if (!(await isDue(cluster, worker)))
        return `left ${worker.unit} alone, because it is no longer waiting`;
      await worker.restart(cluster.here);
      return `restarted ${worker.unit}`;
    },
  };
}

/** Its only long work is to put back what a split has discarded. If that keeps failing, the update may be the fix. */
async function isComparisonWaiting(cluster: Cluster): Promise<boolean> {
  if ((await listLostPeriods(cluster.here)).length === 0) return true;
  return (await cluster.state(HOLDS_STATE).read())?.notPutBack !== undefined;
}

async function areFailoversWaiting(cluster: Cluster): Promise<boolean> {
  const { here } = cluster;
  if (await readCommand(here)) return false;
  const node = await cluster.ownName();
  const own = (await readOpenFailovers(here)).filter((one) => one.serviceNode === node);
  if (own.some(mayBeStarting)) return false;
  for (const { fromNode, obstacle } of own) if (!obstacle && (await cluster.isOnline(fromNode))) return false;
  // A record keeps its last error during the next attempt, whose transfer may take hours.
  return !(await mayHaveChild(here, FAILOVER_SERVICE.unit, "zfs.*(send|recv|receive)"));
}

/** The service counts an attempt before it begins. */
function mayBeStarting(failover: Failover): boolean {
  return willBeStarted(failover) && dueStart(failover)?.attempts !== undefined;
}
