/** The entry point of a tailmox whose date a test can change. All hosts of a lab share the kernel's clock, so that cannot be set. */

import { readFileSync } from "node:fs";
import { clock, useClock } from "../../src/host/clock.ts";

// small-pools.ts writes this file. It is read each time, so that running services follow.
const shiftMs = () => 86_400_000 * Number(readFileSync("/etc/lab-shifted-days", "utf8"));
useClock({ ...clock, now: () => Date.now() + shiftMs() });
await import("../../src/main.ts");
