/**
 * The features that `tailmox config` changes, but whose state is in a file of their own. Their own commands
 * rewrite those files, so a copy among the settings would soon disagree with them.
 */

import { z } from "zod";
import type { Cluster } from "../cluster/cluster.ts";
import { switchNetwork } from "../guest-network/index.ts";
import type { Consent, Ui } from "../host/ui.ts";
import { isShapingOn, switchShaping } from "../links/index.ts";
import { readPrimarySite, setPrimarySite } from "../membership/index.ts";
import { readNetwork } from "../state/records/network.ts";
import { onOrOff } from "../state/settings/keys.ts";
import type { Setting } from "../state/settings/settings.ts";
import { parseValue } from "./change.ts";

interface Switch extends Setting {
  /** Returns undefined for the default. Throws if the feature's file is damaged. */
  read(cluster: Cluster): Promise<string | undefined>;
  /** Runs the feature's own command, with its plan. Returns the closing lines, also those of a dry run. */
  set(cluster: Cluster, value: string, consent: Consent, ui: Ui): Promise<readonly string[]>;
}

export const SWITCHES: readonly Switch[] = [
  onOrOffSwitch(
    { key: "guest-network", meaning: "Whether guests keep their IP address at other sites: on or off." },
    async ({ here }) => (await readNetwork(here)) !== undefined,
    switchNetwork,
  ),
  onOrOffSwitch(
    {
      key: "traffic-shaping",
      meaning: "Whether corosync has priority over other traffic on the tailnet: on or off.",
    },
    isShapingOn,
    switchShaping,
  ),
  {
    key: "primary-site",
    meaning: "Which of two nodes without a QDevice keeps quorum alone: a site, a node or none.",
    byDefault: "none",
    schema: z.string(),
    read: (cluster) =>
      readPrimarySite(cluster).then((state) => (state.kind === "chosen" ? state.site : undefined)),
    async set(cluster, value, consent, ui) {
      const outcome = await setPrimarySite(
        cluster,
        /^(?:none|off)$/i.test(value) ? undefined : value,
        consent,
        ui,
      );
      return {
        "nothing to do": [`Nothing to do: primary-site is ${value}.`],
        "dry run": ["Dry run: nothing was changed."],
        changed: ["", `primary-site is now ${value}.`],
      }[outcome];
    },
  },
];

function onOrOffSwitch(
  named: Pick<Switch, "key" | "meaning">,
  isOn: (cluster: Cluster) => Promise<boolean>,
  set: (cluster: Cluster, isOn: boolean, consent: Consent, ui: Ui) => Promise<readonly string[]>,
): Switch {
  const setting = { ...named, schema: onOrOff, byDefault: "off" };
  return {
    ...setting,
    read: async (cluster) => ((await isOn(cluster)) ? "on" : undefined),
    set: (cluster, value, consent, ui) => set(cluster, parseValue(setting, value), consent, ui),
  };
}
