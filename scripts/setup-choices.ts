/**
 * What `tailmox setup` chooses for an owner who presses Enter, for the table of settings.
 * test/unit/setup/choices.test.ts compares it with a simulated setup.
 */

interface Choice {
  /** The stored value. It is absent if that depends on the hosts or on an answer. */
  readonly value?: string;
  readonly remark?: string;
}

export const SETUP_CHOICES: Readonly<Record<string, Choice>> = {
  "site.NODE": { remark: "site1, site2 and so on" },
  "start-without-quorum": { value: "all" },
  monitor: { value: "on" },
  webhooks: { remark: "the URL that you enter" },
  heartbeat: { remark: "the URL that you enter" },
  "heartbeat-covers": { value: "protection", remark: "with a new heartbeat" },
  "replicate-auto": { value: "on" },
  "replicate-thin": { value: "on" },
  "replicate-rate": { remark: "half of the slowest link, only without traffic shaping" },
  "replicate-directories": { value: "on" },
  "backup-copies": { value: "on" },
  "transfer-limit.NODE": { remark: "half of an uplink below 100 Mbit/s, from 07:00 to 23:00" },
  "test-failover": { value: "sun 03:00" },
  "restore-points": { value: "keep-daily=7,keep-weekly=4" },
  "guest-network": { value: "on", remark: "unless that takes a second paste of the policy" },
  "traffic-shaping": { value: "on" },
  "primary-site": { remark: "the first host's site" },
};

export function describeChoice(key: string): string {
  const { value, remark } = SETUP_CHOICES[key] ?? {};
  return [value && `\`${value}\``, remark].filter(Boolean).join(", ");
}
