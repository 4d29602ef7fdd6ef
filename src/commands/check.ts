import { z } from "zod";
import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { readSecretFile } from "../cli/flags.ts";
import { assertRoot, envelope } from "../cli/report-error.ts";
import { openReadOnlyHost } from "../cli/run.ts";
import { makeScreen, silentScreen } from "../cli/screen.ts";
import { tagFlag } from "../cli/tailnet-flags.ts";
import { resolvePeer } from "../cluster/names.ts";
import { ERROR_CODES } from "../error-codes.ts";
import { checkPeers } from "../links/check/check.ts";
import type { CheckReport } from "../links/check/report.ts";
import { parsePasswords } from "../links/discovery/passwords.ts";
import { VERSION } from "../version.ts";

/**
 * `tailmox check` exits with 0 only if every check passed, and otherwise with the status of the error that it names.
 */
export const checkCommand = defineCommand({
  name: "check",
  summary: "Test whether the network to this host's peers can carry a cluster.",
  args: "[PEER...]",
  flags: {
    ...tagFlag,
    passwordFile: [
      "--password-file <FILE>",
      "file with the peers' root passwords as HOST=PASSWORD lines, used to test UDP over SSH",
      z.string().optional(),
    ],
    ...readOnlyFlags,
  },
  help: `PEER is a hostname or an address. Without PEER, all tagged hosts are tested.
Once a cluster exists, offline devices that are not its nodes are left out.

These are the checks that tailmox up runs before it changes anything: ping,
TCP 22 and 8006, UDP 5405-5412 in both directions, MTU, clocks, versions and
node names. They usually take less than 10 s for any number of hosts, and they
change nothing.

UDP can be tested only if something on the peer replies. That is the case if
tailmox up, check or admit is running there at the same time, if both hosts are
nodes of the same cluster, or if root can log in to the peer over SSH.

The exit code is 0 if all checks passed, and 4 if a check failed or could not
be completed.

Examples:
  tailmox check
  tailmox check pve2
  tailmox check --password-file peers --json`,
  async run(flags, peers) {
    const { tag, json, passwordFile } = flags;
    assertRoot();
    const text = passwordFile === undefined ? "" : await readSecretFile(passwordFile, "--password-file");
    const screen = json ? silentScreen : makeScreen(process.stdout);
    const host = openReadOnlyHost(flags);
    const named = await Promise.all(peers.map((peer) => resolvePeer(host, peer)));
    const passwords = peers.length === 1 ? parsePasswords(text, peers[0], named[0]) : parsePasswords(text);
    const options = { tag, peers: named, passwords, version: VERSION };
    const report = await checkPeers(host, options, screen);
    if (json) console.log(envelope({ ok: true, result: report }));
    else for (const line of closing(report)) screen.say(line);
    return report.code === null ? 0 : ERROR_CODES[report.code];
  },
});

function closing({ verdict, code }: CheckReport): string[] {
  if (code === null) return ["The network meets the requirements for a cluster."];
  const summary = verdict === "failed" ? "At least one check failed." : "Some checks could not be completed.";
  return [`${summary}  (error ${code}, exit ${ERROR_CODES[code]})`];
}
