import type { Service } from "../host/service.ts";
import { FAILOVER_UNIT } from "../state/records/failovers.ts";

/** It runs src/services/takeover.ts. */
export const SERVICE: Service = {
  unit: FAILOVER_UNIT,
  command: "takeover",
  description: "finishes failovers, and saves the unreplicated changes of failed nodes",
  startsGuests: true,
};
