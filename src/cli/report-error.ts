import { detailsOf, type ErrorCode, problemsOf, UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { plain, redact } from "../host/log.ts";
import type { planJson } from "../host/plan.ts";

interface Circumstances {
  /** The number of changes that were made, or undefined if they are not counted. */
  readonly changes?: number | undefined;
  readonly logPath?: string | undefined;
}

/** Prints an error on stderr, or as JSON on stdout, and returns the exit status. */
export function reportError(error: unknown, json: boolean, circumstances: Circumstances = {}): number {
  if (json) process.stdout.write(`${errorEnvelope(error)}\n`);
  else process.stderr.write(`${errorLines(error, circumstances).join("\n")}\n`);
  return asUserError(error).exitCode;
}

/** Formats an error as redacted JSON, together with any partial result. */
export function errorEnvelope(error: unknown, result?: unknown): string {
  const known = asUserError(error);
  const details = { ...detailsOf(known), problems: problemsOf(known).map(detailsOf) };
  return redact(envelope({ ok: false, error: details, ...(result !== undefined && { result }) }));
}

/** Formats an error as redacted lines of text. */
export function errorLines(error: unknown, { changes, logPath }: Circumstances = {}): string[] {
  const known = asUserError(error);
  const { code, exitCode } = known;
  const problems = problemsOf(known);
  const isList = problems.length > 1;
  const log = logPath === undefined ? "" : `    Log: ${logPath}`;
  return [
    ...(isList ? ["", `Found ${problems.length} problems:`] : []),
    ...problems.flatMap((one) => [
      "",
      ...wrap(isList ? `${one.message} (${one.code})` : one.message, "  !!  ", "      "),
      ...wrap(one.likely, "      Likely: ", "              "),
      ...wrap(one.fix, "      Fix: ", "            "),
    ]),
    ...(isList ? [""] : []),
    `${changes === 0 ? "Nothing was changed on this host.  " : ""}(error ${code}, exit ${exitCode})${log}`,
  ].map(redact);
}

/** Turns any other error into one with a cause and a fix. */
function asUserError(error: unknown): UserError {
  if (error instanceof UserError) return error;
  const cause = error instanceof Error ? error : new Error(String(error));
  const code = "code" in cause ? String(cause.code) : "";
  const advice = ADVICE[code];
  return new UserError(advice?.[0] ?? "E_INTERNAL", cause.message, {
    likely: advice?.[1] ?? "a bug in tailmox, or unexpected output from another program",
    fix: advice?.[2] ?? "please report this, and attach the file that tailmox support creates",
    cause,
  });
}

const ADVICE: Readonly<Record<string, readonly [code: ErrorCode, likely: string, fix: string]>> = {
  EACCES: [
    "E_INTERNAL",
    "the file's permissions deny access, or /etc/pve is read-only because quorum was lost",
    "run the command as root, and check quorum on this node with: pvecm status",
  ],
  EROFS: [
    "E_INTERNAL",
    "the file system is mounted read-only",
    "check dmesg on this host for disk errors, then remount the file system read-write",
  ],
  ENOSPC: [
    "E_DISK_FULL",
    "the disk is full",
    "find the full file system with df -h, free some space, and run the command again",
  ],
  ENOTCONN: [
    "E_PVE_DOWN",
    "pve-cluster has stopped, so /etc/pve does not respond. It does not restart by itself after the disk was full",
    "on this host, run: systemctl restart pve-cluster. If it stops again, see: journalctl -u pve-cluster",
  ],
};

/** What a dry run has shown, for `--json`. */
interface DryRun {
  readonly plans: readonly ReturnType<typeof planJson>[];
  /** The notes that begin with "!!". */
  readonly warnings: readonly string[];
}

/** Prints what a read-only command has found, as JSON or as lines of text. */
export function printResult(json: boolean, result: unknown, lines: readonly string[]): void {
  console.log(json ? envelope({ ok: true, result }) : plain(lines.join("\n")));
}

/** What `--json` prints, for every command. */
export function envelope(
  answer:
    | { readonly ok: true; readonly result: unknown; readonly dryRun?: DryRun }
    | { readonly ok: false; readonly error: unknown; readonly result?: unknown },
): string {
  // JSON.stringify escapes only the first 32 control characters.
  return plain(JSON.stringify({ schemaVersion: 1, ...answer }, null, 2));
}

/** Throws E_NOT_ROOT early, because each of Proxmox's tools would otherwise fail on its own. */
export function assertRoot(): void {
  if (process.getuid?.() === 0) return;
  throw new UserError("E_NOT_ROOT", "this command must run as root", {
    likely: "it was started as an ordinary user",
    fix: "log in as root, or use sudo",
  });
}
