import { failoversIn } from "../../src/state/records/failover-file.ts";
import { encodeFailover, type StoredFailover } from "../../src/state/records/failover-format.ts";

/** Tests compare the records in their stored form, because other releases and scripts depend on that. */
export function storedFailovers(text: string | undefined): StoredFailover[] {
  return JSON.parse(JSON.stringify(failoversIn(text).records.map(encodeFailover)));
}
