/**
 * The features that `tailmox config` turns on and off, but whose state is in a file of their own. Older releases read and
 * rewrite those files, so a copy among the settings would soon disagree with them.
 */

import { switchNetwork } from "../guests/index.ts";
import type { Consent, Ui } from "../host/ui.ts";
import { isShapingOn, switchShaping } from "../links/index.ts";
import type { Cluster } from "../model/cluster.ts";
import { readNetwork } from "../model/records/network.ts";

interface Switch {
  readonly key: string;
  readonly meaning: string;
  /** Throws if the feature's file is damaged. */
  isOn(cluster: Cluster): Promise<boolean>;
  /** Runs the feature's own command, with its plan. Returns the closing lines, also those of a dry run. */
  set(cluster: Cluster, isOn: boolean, consent: Consent, ui: Ui): Promise<readonly string[]>;
}

/** Each is off by default. */
export const SWITCHES: readonly Switch[] = [
  {
    key: "guest-network",
    meaning: "Whether guests keep their IP address at other sites: on or off.",
    isOn: async ({ here }) => (await readNetwork(here)) !== undefined,
    set: switchNetwork,
  },
  {
    key: "traffic-shaping",
    meaning: "Whether corosync has priority over other traffic on the tailnet: on or off.",
    isOn: isShapingOn,
    set: switchShaping,
  },
];
