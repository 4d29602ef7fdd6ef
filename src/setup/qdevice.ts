/** Makes a machine outside the cluster its QDevice host, including its login to the tailnet. */

import { messageOf, UserError } from "../errors.ts";
import { counted } from "../format.ts";
import type { Host } from "../host/host.ts";
import { applySteps } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { addQdevice, parseTarget, planQdeviceTailscale, QDEVICE_TAG } from "../membership/index.ts";
import { ownLoginServer } from "../tailnet/cli/login.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import type { Setup, Stage } from "./stage.ts";

export const qdeviceStage: Stage = {
  id: "qdevice",
  title: "QDevice",
  purpose:
    "With an even number of nodes, the loss of one half also ends the quorum of the other. A small machine at a third " +
    "site, such as a VPS or a Raspberry Pi, can break the tie. It needs Debian, Ubuntu or Raspberry Pi OS, and a login over SSH.",
  async inspect({ sites: { qdevice, votes } }, { cluster }) {
    if (!qdevice) {
      return votes.size % 2 === 1
        ? { state: "not needed", detail: `${counted(votes.size, "node")} cannot tie` }
        : { state: "missing", detail: `losing ${votes.size / 2} of ${votes.size} nodes would end quorum` };
    }
    // An interrupted run leaves the QDevice in corosync.conf without its daemons.
    const { presentVotes, members } = await cluster.status();
    const ofNodes = members.reduce((sum, { online, votes }) => sum + (online ? votes : 0), 0);
    return presentVotes > ofNodes
      ? { state: "done", detail: `${qdevice.address} votes` }
      : { state: "missing", detail: `${qdevice.address} does not vote` };
  },
  async run(setup) {
    const { cluster, options, guide, ui } = setup;
    const destination =
      options.qdevice ??
      (await guide?.text("Its SSH destination, such as root@203.0.113.7 (Enter skips)", { whyNot }));
    if (!destination) return ui.progress.note("Skipped. To add it later: tailmox setup --qdevice root@HOST");
    const there = await setup.reach(destination);
    if (!(await bringIntoTailnet(setup, there))) return;
    const acceptRisks = options.acceptRisks.filter((risk) => risk === "guest");
    await addQdevice(cluster, there, { ...options, address: undefined, acceptRisks }, ui);
  },
};

function whyNot(destination: string): string | undefined {
  try {
    if (destination !== "") parseTarget(destination);
    return undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/** Returns false if a dry run ends here. */
async function bringIntoTailnet({ cluster, options, tailnet, ui }: Setup, there: Host): Promise<boolean> {
  const own = await readTailnet(cluster.here);
  if (own.kind !== "answers") {
    throw new UserError("E_TAILSCALE_DOWN", "tailscaled does not respond on this node", {
      likely: "its service has stopped",
      fix: "check systemctl status tailscaled",
    });
  }
  const timeouts = { personMs: options.loginTimeoutMs, visit: ui.progress.visit };
  const spec = { loginServer: ownLoginServer(own.prefs.loginServer), timeouts };
  const keys = tailnet.keysFor(QDEVICE_TAG);
  const steps = await planQdeviceTailscale(there, spec, keys);
  if (!steps) return true;
  if (
    !(await agreed(
      { command: "setup", title: `Plan for ${there.name}: Tailscale`, steps, losses: [] },
      options,
      ui,
    ))
  )
    return false;
  const allow = () => tailnet.allow({ qdevice: QDEVICE_TAG });
  // Without the API, only the login shows whether the policy has the tag. It does if setup has prepared the tailnet.
  if (keys) await allow();
  try {
    await applySteps(there, steps, ui.progress);
  } catch (error) {
    const lacksTag = error instanceof UserError && error.likely.includes("requested tags");
    if (keys || !lacksTag) throw error;
    ui.progress.note(`!! The tailnet policy does not define ${QDEVICE_TAG} yet.`);
    if (!(await allow())) throw error;
    await applySteps(there, steps.slice(-1), ui.progress, steps);
  }
  return true;
}
