import type { Reader } from "../../host/host.ts";
import { unitPath } from "../../host/unit.ts";
import { NETWORK_COPY } from "../../state/records/network.ts";
import { NETWORK_UNIT } from "../../state/records/network-status.ts";

/** A mask is an empty file that outlives the removal, so the service's copy of the table decides then. */
export async function hasNetworkService(node: Reader): Promise<boolean> {
  const unit = await node.text(unitPath(NETWORK_UNIT));
  return (unit === "" ? await node.text(NETWORK_COPY) : unit) !== undefined;
}
