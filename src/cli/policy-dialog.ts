/** Shows a change of the tailnet policy on the screen, and asks for consent. */

import { diffLines } from "../diff.ts";
import { wrap } from "../format.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import type { PolicyDialog } from "../tailnet/api/change-policy.ts";
import type { CommandContext } from "./run.ts";

export function policyDialog(
  command: string,
  flags: Consent,
  context: Ui & Pick<CommandContext, "screen">,
): PolicyDialog {
  const { screen } = context;
  const plan = {
    command,
    title: "Plan",
    steps: [{ title: "write this policy to the control server" }],
    losses: [],
  };
  return {
    diff(before, after, added) {
      for (const line of diffLines(before, after)) screen.say(line);
      if (added.length > 0) screen.say("\nAdds:");
      for (const line of added.flatMap((one) => wrap(one, "  ", "    "))) screen.say(line);
    },
    note: (message) => screen.say(message),
    agree: () => agreed(plan, flags, context),
  };
}
