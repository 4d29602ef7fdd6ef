import { createHash } from "node:crypto";
import { z } from "zod";
import { UserError } from "../../errors.ts";
import { wrap } from "../../format.ts";
import { isoNow } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseState, stateError } from "../../host/state-file.ts";
import { type EditOptions, editPolicy } from "../policy/edit.ts";
import type { Features } from "../policy/needs.ts";
import { readPolicy } from "../policy/read-policy.ts";
import { describeGuestAccess, formatRoutes, keptOpen, newlyOpened } from "../policy/subnet-routers.ts";
import { parsePolicyText } from "../policy/text.ts";
import type { ControlPlane, StoredPolicy } from "./server.ts";

/** Shows a change of the policy to the user, and asks for consent. */
export interface PolicyDialog {
  /** Shows the difference between two complete policies. */
  diff(before: string, after: string, added: readonly string[]): void;
  note(message: string): void;
  /** Throws E_NOT_AGREED if the user declines, or if there is no terminal to ask on. */
  agree(): Promise<unknown>;
}

interface ApplyOptions extends Omit<EditOptions, "dialect"> {
  readonly backupDir: string;
  readonly dryRun: boolean;
  /** Whether the rules for guests may also open a LAN that a subnet router serves. */
  readonly mayOpenLans?: boolean;
}

export type ApplyOutcome =
  | { readonly kind: "nothing to do" | "dry run"; readonly added: readonly string[] }
  | { readonly kind: "written"; readonly added: readonly string[]; readonly backup: string };

/**
 * Adds what a cluster needs to the tailnet policy. It edits the text, shows and validates the result, asks, backs up
 * the old text, and writes the new one on condition that the policy has not changed since it was read. If it has, it
 * starts again, up to three attempts in all. Throws E_POLICY_*, E_API_*.
 */
export async function applyPolicy(
  plane: ControlPlane,
  host: Host,
  options: ApplyOptions,
  dialog: PolicyDialog,
): Promise<ApplyOutcome> {
  for (let attempt = 1; attempt <= 3; attempt++) {
    const stored = await plane.policy();
    assertUtf8(stored);
    const { text, added, shown } = await editFor(plane, stored.text, options, dialog);
    if (text === stored.text) return { kind: "nothing to do", added };
    await assertNotManagedElsewhere(plane, stored.text);
    dialog.diff(stored.text, text, shown);
    await explainGuestRules(plane, stored.text, options.features, options.mayOpenLans === true, dialog);
    noteWarnings(await plane.validatePolicy(text), dialog);
    if (options.dryRun) return { kind: "dry run", added };
    await dialog.agree();
    const backup = await backUpPolicy(host, options.backupDir, {
      url: plane.url,
      before: stored.text,
      after: text,
    });
    if (await write(plane, host, text, stored, () => deleteBackup(host, backup))) {
      return { kind: "written", added, backup: backup.path };
    }
    dialog.note("Someone else changed the policy in the meantime. Starting again.");
  }
  throw raced();
}

/**
 * Only the server knows whether it can run the tests, for example while no device has the tag
 * (docs/dev/facts/tailscale.md#policy-tests). The cluster works without them, so they never stand in the way of its rules.
 */
async function editFor(plane: ControlPlane, text: string, options: ApplyOptions, { note }: PolicyDialog) {
  const how = { ...options, dialect: plane.kind, hasGrants: plane.hasGrants, isOauth: plane.isOauth };
  const withTests = editPolicy(text, how);
  const without = editPolicy(text, { ...how, tests: false });
  if (withTests.text === without.text) return without;
  // Where tailmox may not write, missing tests alone are no reason to fail.
  if (without.text === text && (await plane.policyObjection(text)) !== undefined) return without;
  try {
    await plane.validatePolicy(withTests.text);
    return withTests;
  } catch (error) {
    if (!(error instanceof UserError) || error.code !== "E_POLICY_REFUSED") throw error;
    note("The server rejects the policy with the optional tests, so they are left out.");
    return without;
  }
}

/** Throws E_POLICY_OPENS_LAN if the new rules would open more than guests, unless the user has accepted that. */
async function explainGuestRules(
  plane: ControlPlane,
  before: string,
  features: Features,
  mayOpenLans: boolean,
  { note }: PolicyDialog,
): Promise<void> {
  if (!features.guests) return;
  for (const line of ["", ...wrap(describeGuestAccess(features.guests), "", "")]) note(line);
  const policy = readPolicy(parsePolicyText(before), plane.kind);
  const routes = await plane.routes();
  const kept = keptOpen(policy, features, routes);
  if (kept.length > 0) {
    const warning = `The new rules keep ${formatRoutes(kept)} open even if you remove your catch-all rule. To avoid that, name only the guests with --guest-subnet ADDRESS...`;
    for (const line of wrap(warning, "!! ", "   ")) note(line);
  }
  const opened = newlyOpened(policy, features, routes);
  if (opened.length === 0) return;
  const what = `the new rules would also open ${formatRoutes(opened)}`;
  if (!mayOpenLans) {
    throw new UserError("E_POLICY_OPENS_LAN", what, {
      likely:
        "a rule for a subnet applies to every route in it, so all devices on that LAN would become reachable",
      fix: "nothing was written; name only the guests with --guest-subnet ADDRESS..., or add --accept-risk subnet-router",
    });
  }
  for (const line of wrap(`As you have accepted, ${what}.`, "!! ", "   ")) note(line);
}

function noteWarnings(warnings: readonly string[] | undefined, { note }: PolicyDialog): void {
  if (!warnings) note("This version of Headscale checks a policy only when it is written.");
  else if (warnings.length > 0)
    note(`The control server accepts the policy, with these warnings:\n${warnings.join("\n")}`);
}

/** Writes a policy if the server still has the one that was read. Returns whether it was written. */
async function write(
  plane: ControlPlane,
  host: Host,
  text: string,
  stored: StoredPolicy,
  onNotWritten: () => Promise<void>,
): Promise<boolean> {
  const change = {
    what: `write the policy of the tailnet at ${plane.url}`,
    undo: "tailmox tailnet policy undo",
  };
  try {
    const written = await host.change(change, () => plane.writePolicy(text, stored));
    if (!written) await onNotWritten();
    return written;
  } catch (error) {
    // A refusal proves that nothing was written. A broken connection does not, so the backup stays in that case.
    if (error instanceof UserError && error.code !== "E_API_UNREACHABLE") await onNotWritten();
    throw error;
  }
}

function raced(): UserError {
  return new UserError("E_POLICY_RACE", "someone else changed the policy three times in a row", {
    likely: "another administrator or an automated job is editing the policy",
    fix: "nothing was written; try again later",
  });
}

async function assertNotManagedElsewhere(plane: ControlPlane, text: string): Promise<void> {
  const objection = await plane.policyObjection(text);
  if (objection === undefined) return;
  throw new UserError("E_POLICY_EXTERNAL", "the policy of this tailnet is managed somewhere else", {
    likely: objection,
    fix: "run tailmox tailnet policy print FILE on the policy file where it is managed, and save the output there",
  });
}

/** Bytes that are not UTF-8 could not be written back unchanged. */
function assertUtf8({ text }: StoredPolicy): void {
  if (!text.includes("\uFFFD")) return;
  throw new UserError("E_POLICY_SYNTAX", "the policy contains characters that are not valid UTF-8", {
    likely: "a comment was pasted from a file with a different encoding",
    fix: "correct them in the admin console, then try again",
  });
}

interface UndoOutcome {
  readonly kind: "written" | "dry run";
  /** The backup file from which the policy was restored. */
  readonly backup: string;
}

/**
 * Restores the policy from before `policy apply`, byte for byte. It refuses if someone has edited the policy since,
 * because those edits would be lost. Throws E_POLICY_NO_BACKUP, E_POLICY_CHANGED, E_POLICY_RACE, E_STATE_FILE, E_API_*.
 */
export async function undoPolicy(
  plane: ControlPlane,
  host: Host,
  options: { readonly backupDir: string; readonly dryRun: boolean },
  dialog: PolicyDialog,
): Promise<UndoOutcome> {
  const { backups, unreadable } = await policyBackups(host, options.backupDir, plane.url);
  for (let attempt = 1; attempt <= 3; attempt++) {
    const stored = await plane.policy();
    const backup = backups.find(({ after }) => after === digestOf(stored.text));
    if (!backup) throw unreadable ?? nothingToUndo(backups, options.backupDir, plane.url);
    const old = await host.text(backup.path);
    if (old === undefined) throw nothingToUndo([], options.backupDir, plane.url);
    dialog.diff(stored.text, old, []);
    noteWarnings(await plane.validatePolicy(old), dialog);
    if (options.dryRun) return { kind: "dry run", backup: backup.path };
    await dialog.agree();
    if (await write(plane, host, old, stored, async () => undefined)) {
      return { kind: "written", backup: backup.path };
    }
    dialog.note("Someone else changed the policy in the meantime. Starting again.");
  }
  throw raced();
}

function nothingToUndo(backups: readonly PolicyBackup[], dir: string, url: string): UserError {
  const [newest] = backups;
  if (newest) {
    return new UserError("E_POLICY_CHANGED", "the policy was changed after `policy apply`", {
      likely: "someone edited it, or the change has already been undone",
      fix: `nothing was written; restore what you need manually from the previous policy in ${newest.path}`,
    });
  }
  return new UserError("E_POLICY_NO_BACKUP", `there is no saved policy of ${url} in ${dir}`, {
    likely: "tailmox tailnet policy apply was run on another machine, or with another --backup-dir",
    fix: "run this command on that machine, or pass the directory with --backup-dir DIR",
  });
}

/** A policy that `policy apply` replaced: `path` has its text, and `after` is the digest of its successor. */
type PolicyBackup = z.output<typeof recordJson>;

/** Saves the old policy and a record with the digest of the new one, both with mode 0600. */
async function backUpPolicy(
  host: Host,
  dir: string,
  { url, before, after }: { url: string; before: string; after: string },
): Promise<PolicyBackup> {
  const time = isoNow().replace(/[-:]|\.\d+/g, "");
  const name = `${dir}/policy-${time}-${digestOf(after).slice(0, 8)}`;
  const backup = { path: `${name}.hujson`, record: `${name}.json`, url, after: digestOf(after) };
  const change = {
    what: `save the tailnet's policy in ${backup.path}`,
    undo: `rm ${backup.path} ${backup.record}`,
  };
  await host.change(change, async (writer) => {
    await writer.write(backup.path, before, 0o600);
    await writer.write(
      backup.record,
      `${JSON.stringify({ ...backup, before: digestOf(before) }, null, 2)}\n`,
      0o600,
    );
  });
  return backup;
}

async function deleteBackup(host: Host, { path, record }: PolicyBackup): Promise<void> {
  const change = { what: `remove ${path}, because the policy was not written`, undo: "not needed" };
  await host.change(change, async (writer) => {
    await writer.remove(path);
    await writer.remove(record);
  });
}

/** Returns a control server's backups, newest first. An unreadable record matters only if no other one matches. */
async function policyBackups(reader: Reader, dir: string, url: string) {
  const names = (await reader.list(dir)).filter((name) => /^policy-.*\.json$/.test(name));
  const backups: PolicyBackup[] = [];
  let unreadable: UserError | undefined;
  for (const name of names.sort().reverse()) {
    const path = `${dir}/${name}`;
    const fix = `compare ${path.replace(/\.json$/, ".hujson")} with the current policy, and restore it by hand`;
    const file = { path, schema: recordJson, records: "which policy a backup was replaced with", fix };
    const text = await reader.text(path);
    const error = stateError(file, text);
    unreadable ??= error;
    const backup = error ? undefined : parseState(file, text);
    if (backup?.url === url) backups.push(backup);
  }
  return { backups, unreadable };
}

function digestOf(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

const recordJson = z.object({ path: z.string(), record: z.string(), url: z.string(), after: z.string() });
