/**
 * The registry declares every file and unit that tailmox leaves on a host, and what removes it. `leave`, `undo`,
 * `support`, the checks of `doctor` for damaged files, and the tables of docs/reference/host-changes.md are derived from it. The tests
 * fail if the code has a path, a unit or a state file that is missing here, or if packaging/postrm disagrees.
 */

import { CLUSTER_WIDE_FILES } from "./cluster-files.ts";
import { GUEST_FILES } from "./guest-files.ts";
import type { Installed } from "./installed.ts";
import { MEMBERSHIP_FILES } from "./membership-files.ts";
import { SERVICE_FILES } from "./service-files.ts";

export const FILES: readonly Installed[] = [
  ...CLUSTER_WIDE_FILES,
  ...MEMBERSHIP_FILES,
  ...GUEST_FILES,
  ...SERVICE_FILES,
];

export const STATE_FILES = FILES.flatMap(({ state }) => state ?? []);
