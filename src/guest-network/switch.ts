/** What `tailmox network` and `tailmox config set guest-network` share. */

import type { Cluster } from "../cluster/cluster.ts";
import { wrap } from "../format.ts";
import type { Consent, Ui } from "../host/ui.ts";
import { type DisableResult, disableNetwork } from "./disable.ts";
import { type EnableResult, enableNetwork } from "./enable.ts";

const DRY_RUN = "Dry run: nothing was changed.";

export async function switchNetwork(
  cluster: Cluster,
  isOn: boolean,
  consent: Consent,
  ui: Ui,
): Promise<string[]> {
  return isOn
    ? enabledLines(await enableNetwork(cluster, consent, ui))
    : disabledLines(await disableNetwork(cluster, consent, ui));
}

export function enabledLines({ outcome, warnings }: EnableResult): string[] {
  return {
    "dry run": [DRY_RUN],
    "nothing to do": [...warningLines(warnings), "Nothing to do: the guest network is already enabled."],
    enabled: [
      "The guest network is enabled.",
      "If you have not done so yet, add the tailnet policy's rules for the guests:",
      "  tailmox tailnet policy apply --credentials FILE",
      "Next: tailmox network     To undo: tailmox network disable",
    ],
  }[outcome];
}

export function disabledLines({ outcome, warnings }: DisableResult): string[] {
  return {
    "dry run": [DRY_RUN],
    "nothing to do": [...warningLines(warnings), "Nothing to do."],
    disabled: ["The guest network is disabled.", "To undo: tailmox network enable"],
  }[outcome];
}

function warningLines(warnings: readonly string[]): string[] {
  return warnings.flatMap((warning) => [...wrap(warning, "!! ", "   "), ""]);
}
