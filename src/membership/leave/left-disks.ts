import type { Reader } from "../../host/host.ts";
import { usableState } from "../../host/state-file.ts";
import { disksOf } from "../../model/guests/left-out.ts";
import { ADJUSTMENTS_STATE } from "../../model/records/adjustments.ts";
import type { Leaving } from "../../model/records/leave.ts";

/** Names the disks that a failover has left on the leaving node, because no failback can attach them afterwards. */
export async function leftDiskWarnings(contact: Reader, { node }: Leaving): Promise<string[]> {
  // A damaged file must not keep a node in the cluster. `doctor` reports it.
  const { records = [] } = usableState(ADJUSTMENTS_STATE, await contact.text(ADJUSTMENTS_STATE.path)) ?? {};
  return records
    .filter((one) => one.node === node)
    .flatMap((one) =>
      disksOf([one]).map(
        (volid) =>
          `!! ${volid} stays on this host, attached to no guest: guest ${one.guest} was failed over without it. ` +
          `If the guest needs that disk, first run: tailmox failback ${node} ${one.guest}`,
      ),
    );
}
