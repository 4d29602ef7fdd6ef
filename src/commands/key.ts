import { resolve } from "node:path";
import { z } from "zod";
import { type CommandGroup, changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import type { CommandContext, Done } from "../cli/run.ts";
import { apiFlags, changeTailnet, tagFlag } from "../cli/tailnet-flags.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { keepSecret } from "../host/log.ts";
import { QDEVICE_TAG } from "../membership/qdevice/tailscale.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import { DEFAULT_TAG } from "../tailnet/cli/tailnet.ts";

const HELP = `OAuth scope: auth_keys.

Examples:
  tailmox tailnet key create --credentials token --out key
      then, on the new host: tailmox up --auth-key-file key
  tailmox tailnet key create --expiry 12h --reusable
  tailmox tailnet key revoke kXXXXXCNTRL`;

const createFlags = {
  ...tagFlag,
  expiry: [
    "--expiry <TIME>",
    "how long the key can be used to log hosts in",
    duration("1m", "90d").prefault("1h"),
  ],
  reusable: ["--reusable", "allow more than one host to use the key"],
  out: [
    "--out <FILE>",
    "write the key to FILE with mode 0600 instead of printing it",
    z
      .string()
      .transform((path) => resolve(path))
      .optional(),
  ],
  ...apiFlags,
  ...changeFlags,
} as const satisfies Flags;

/** Only the key goes to stdout, so all other output goes to stderr. */
const createCommand = defineCommand({
  name: "create",
  summary: "Create a tagged, pre-approved auth key, and print it or save it to a file.",
  flags: createFlags,
  help: HELP,
  run: (flags) =>
    changeTailnet(
      "tailmox tailnet key create",
      flags,
      (plane, context) => createKey(flags, plane, context),
      process.stderr,
    ),
});

async function createKey(
  { tag, expiry, reusable, out, json, dryRun }: Given<typeof createFlags>,
  plane: ControlPlane,
  { host }: CommandContext,
): Promise<Done> {
  const wanted = { tag, seconds: expiry / 1_000, reusable, description: "tailmox tailnet key create" };
  const change = {
    what: `create an auth key for ${tag} at ${plane.url}`,
    undo: "tailmox tailnet key revoke ID",
  };
  if (dryRun) return dryRunOf(change.what);
  const { id, key, expires } = await host.change(change, () => plane.createKey(wanted));
  keepSecret(key);
  if (out !== undefined) {
    const write = { what: `write the auth key ${id} to ${out}`, undo: `rm ${out}` };
    await host.change(write, (writer) => writer.write(out, `${key}\n`, 0o600));
  }
  // This is the only place where tailmox prints a secret, because the user has asked for it.
  else if (!json) process.stdout.write(`${key}\n`);
  const forWhom = reusable ? "any number of hosts" : "one host";
  const where = out === undefined ? "" : ` It was saved to ${out}.`;
  return {
    outcome: "created",
    result: { id, expires, tag, reusable, ...(out === undefined ? { key } : { file: out }) },
    lines: [
      ...wrap(`Created auth key ${id} for ${forWhom} with ${tag}, valid until ${expires}.${where}`, "", ""),
      nextStep(tag, out ?? "FILE"),
      `To revoke it: tailmox tailnet key revoke ${id}`,
    ],
  };
}

/** `up` expects the host to have the tag that it is given. A QDevice host has no tailmox. */
function nextStep(tag: string, file: string): string {
  if (tag === QDEVICE_TAG) return `Next, on the QDevice host: tailscale up --auth-key file:${file}`;
  return `Next: tailmox up --auth-key-file ${file}${tag === DEFAULT_TAG ? "" : ` --tag ${tag}`}`;
}

const revokeCommand = defineCommand({
  name: "revoke",
  summary: "Revoke an auth key by its ID. Hosts that have used it stay logged in.",
  args: "<ID>",
  flags: { ...apiFlags, ...changeFlags },
  help: HELP,
  run(flags, [id = ""]) {
    if (/^(?:tskey|hskey)-/.test(id)) throw keyInsteadOfId(id);
    return changeTailnet("tailmox tailnet key revoke", flags, async (plane, { host }) => {
      const change = {
        what: `revoke the auth key ${id} at ${plane.url}`,
        undo: "create a new key: tailmox tailnet key create",
      };
      if (flags.dryRun) return dryRunOf(change.what);
      await host.change(change, () => plane.revokeKey(id));
      return { outcome: "revoked", result: { id }, lines: [`Revoked auth key ${id}.`] };
    });
  },
});

export const keyCommands: CommandGroup = {
  name: "key",
  summary: "Create or revoke the auth keys with which hosts log in to the tailnet.",
  commands: [createCommand, revokeCommand],
  help: HELP,
};

function dryRunOf(what: string): Done {
  const lines = [`Dry run: nothing was changed. It would ${what}.`];
  return { outcome: "dry run", result: { outcome: "dry run", what }, lines };
}

/** A key that is given as an argument appears in the process list and in the shell's history. */
function keyInsteadOfId(key: string): UserError {
  keepSecret(key);
  return new UserError("E_USAGE", "this command takes the auth key's ID, not the key itself", {
    likely: "you pasted the key, which is now in your shell history",
    fix: "use the ID that tailmox tailnet key create printed; the admin console and headscale preauthkeys list also show it",
  });
}
