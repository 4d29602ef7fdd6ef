/** What `leave` and `undo` do about LVM-thin. Afterwards nothing would alert the owner, so no snapshot may keep growing. */

import { UserError } from "../../../errors.ts";
import { formatGuests, listed } from "../../../format.ts";
import type { Host } from "../../../host/host.ts";
import { removeService, stopService } from "../../../host/service.ts";
import type { Step } from "../../../host/step.ts";
import { unitPath } from "../../../host/unit.ts";
import { readConfigFiles } from "../../../pve/guests/guest.ts";
import { readClusterConfig } from "../../../pve/nodes.ts";
import { jobsOf } from "../../../pve/replication/jobs.ts";
import { stopRun } from "../../../pve/replication/thin-jobs.ts";
import { THIN_STATES_DIR } from "../../../pve/replication/thin-state.ts";
import { inGuestOrder } from "../../../space/decide.ts";
import { replaceState } from "../../../state/records/access.ts";
import { THIN_POOLS_STATE, THIN_UNIT } from "../../../state/records/thin-pools.ts";
import { listThin } from "../../../storage-tools/lvm/list.ts";
import { growingIn, type ThinHolding, transfersIn } from "../holdings.ts";
import { THIN_SERVICE } from "../part.ts";
import { removeNow } from "./give-up.ts";

export async function planWatchRemoval(
  here: Host,
  node: string,
): Promise<{ steps: Step[]; warnings: string[] }> {
  if (!(await here.text(unitPath(THIN_UNIT))) && !(await here.text(THIN_POOLS_STATE.path)))
    return { steps: [], warnings: [] };
  const guests = (await readConfigFiles(here, node)).map(({ id }) => id);
  const read = async () => {
    const { lvs } = await listThin(here);
    return [...transfersIn(lvs), ...inGuestOrder(growingIn(node, lvs, guests))];
  };
  const lost = formatLost(await read());
  const step: Step = {
    name: "thin pools",
    title: `delete tailmox's snapshots of this host's guests on LVM-thin, and remove ${THIN_UNIT}`,
    why: "snapshots that nobody watches can fill a thin pool, which stops its guests",
    usually: "usually 5 s",
    async do() {
      for (const name of await here.list(THIN_STATES_DIR)) {
        const path = `${THIN_STATES_DIR}/${name}`;
        await stopRun(here, name.replace(".json", ""));
        await here.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
      }
      await removeNow(
        here,
        (await read()).flatMap(({ lvs }) => lvs),
      );
      await stopService(here, THIN_SERVICE);
      await removeService(here, THIN_SERVICE);
      await replaceState(here, THIN_POOLS_STATE, undefined);
      return "done";
    },
  };
  const warning = `!! This permanently deletes ${lost}. The guests' disks and your own snapshots stay.`;
  return { steps: [step], warnings: lost === "" ? [] : [warning] };
}

/** Such as "the restore points and sync snapshots of guests 101, 103". */
function formatLost(holdings: readonly ThinHolding[]): string {
  const guestsWith = (...kinds: readonly ThinHolding["kind"][]) =>
    [...new Set(holdings.flatMap(({ kind, guest }) => (kinds.includes(kind) ? guest : [])))].sort(
      (a, b) => Number(a) - Number(b),
    );
  const parts = [
    { noun: "restore points", guests: guestsWith("point", "kept", "disputed") },
    { noun: "sync snapshots", guests: guestsWith("base") },
    { noun: "unfinished transfers", guests: guestsWith("transfer") },
  ].filter(({ guests }) => guests.length > 0);
  return [...Map.groupBy(parts, ({ guests }) => formatGuests(guests))]
    .map(([guests, same]) => `the ${listed(same.map(({ noun }) => noun))} of ${guests}`)
    .join(", and ");
}

/** Unlike Proxmox's jobs, these would silently stop without tailmox. Throws E_COPY_IN_THE_WAY. */
export async function assertNoThinJobs(here: Host, node: string): Promise<void> {
  const jobs = jobsOf(await readClusterConfig(here)).filter(
    ({ kind, source, target }) => kind === "thin" && source !== undefined && [source, target].includes(node),
  );
  if (jobs.length === 0) return;
  throw new UserError("E_COPY_IN_THE_WAY", `${node} takes part in the replication of guests on LVM-thin`, {
    likely: "only tailmox runs those jobs, and watches the space that their snapshots take",
    fix: `end them, which deletes their replicas: ${jobs.map(({ guest, target }) => `tailmox replicate --remove ${guest} ${target}`).join("; ")}`,
  });
}
