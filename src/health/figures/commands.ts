/** The commands of an outage, in their order. The dashboard imports this too. */

import type { OutagePlan } from "./schema.ts";

export function outageCommands({ on, command }: OutagePlan) {
  return {
    login: `ssh root@${on.address}`,
    status: "tailmox status",
    failover: command,
    failback: "tailmox failback",
  };
}
