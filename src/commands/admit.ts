import { isIPv4 } from "node:net";
import { z } from "zod";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import { changeHere, DRY_RUN } from "../cli/run.ts";
import { tagFlag } from "../cli/tailnet-flags.ts";
import { UserError } from "../errors.ts";
import { type AdmitResult, admit } from "../membership/up/admit.ts";
import { VERSION } from "../version.ts";

export const admitCommand = defineCommand({
  name: "admit",
  summary: "Authorize a new host to join the cluster without a password.",
  flags: {
    peer: [
      "--peer <NAME>",
      "authorize only the host with this tailnet name or address",
      z.string().min(1).optional(),
    ],
    fingerprint: [
      "--fingerprint <KEY>",
      "authorize only the host with this root SSH key (SHA256:..., as tailmox up shows it on that host)",
      z
        .string()
        .regex(/^SHA256:[A-Za-z0-9+/]{43}$/, "such as SHA256:..., as tailmox up shows it on the new host")
        .optional(),
    ],
    ...tagFlag,
    wait: [
      "--wait <TIME>",
      "how long to wait for a request, and then again for the join to finish",
      duration("10s", "1d").prefault("10m"),
    ],
    ...changeFlags,
  },
  help: `Run this on a cluster node while tailmox up runs on the new host. It waits for a
host to ask to join, shows who is asking, and asks you to confirm. If you
refuse, it waits for other hosts.

The host's root SSH key is accepted only while it joins, and only from its
tailnet address. The key is removed if the join fails or times out, even if this
command is killed.

With --yes nobody reviews the request, and any host can claim any name. You must
therefore give the host's address (run tailscale ip -4 on it) or its key.

Examples:
  tailmox admit
      wait for any host, and ask before authorizing it
  tailmox admit --peer 100.64.0.7 --yes
      authorize only this host, without asking
  tailmox admit --peer pve3 --wait 1h`,
  async run(flags) {
    const { peer, fingerprint, tag, wait: waitMs, yes, dryRun } = flags;
    // A tagged host can claim any name, but the tunnel proves its address, and a login proves its key.
    if (yes && fingerprint === undefined && !isIPv4(peer ?? "")) throw unproven(peer);
    return changeHere("tailmox admit", flags, async (context) => {
      const options = { tag, peer, fingerprint, waitMs, yes, dryRun, version: VERSION };
      const result = await admit(context.host, options, context);
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function closing({ outcome, admitted, cluster }: AdmitResult): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  return ["", `${admitted.node} has joined "${cluster.name}".`, "Next: tailmox status"];
}

function unproven(peer: string | undefined): UserError {
  const what = peer === undefined ? "the first host that asks" : `any host that calls itself ${peer}`;
  return new UserError("E_USAGE", `--yes would authorize ${what}`, {
    likely: "any host with the tag can ask to join, under any name",
    fix:
      "identify the host with --peer ADDRESS (on the new host: tailscale ip -4) or --fingerprint SHA256:... " +
      "(on the new host: ssh-keygen -lf /root/.ssh/id_rsa.pub)",
  });
}
