import { test } from "bun:test";
import {
  type FailbackOptions,
  type FailbackResult,
  failBack,
} from "../../../../src/failover/failback/failback.ts";
import { type Simulator, simulate, type Work } from "../../../sim/simulator.ts";

/** `tailmox failback --yes`, with other options on top. */
export function failback(options: Partial<FailbackOptions> = {}): Work<FailbackResult> {
  return (cluster, ui) =>
    failBack(cluster, { guests: [], command: "failback", yes: true, dryRun: false, ...options }, ui);
}

export function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, body));
}
