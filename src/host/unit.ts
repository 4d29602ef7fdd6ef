import { internalError } from "../errors.ts";
import type { Argv, Reader, Writer } from "./host.ts";
import { assertUnmasked, isMasked, maskedAmong } from "./mask.ts";
import { commandFailed, type Failure, runOrThrow } from "./run.ts";
import { unix } from "./unix-text.ts";

const UNIT_DIR = "/etc/systemd/system";

/** A file that tailmox installs on a host. */
export interface InstalledFile {
  /** It is set if the file is a unit. */
  readonly name?: string;
  readonly path: string;
  readonly text: string;
  /** The default is 0644. */
  readonly mode?: number;
}

export interface UnitFile extends InstalledFile {
  readonly name: string;
}

export function unitPath(name: string): string {
  return `${UNIT_DIR}/${name}`;
}

export function unitFile(name: string, text: string): UnitFile {
  return { name, path: unitPath(name), text };
}

interface Installation {
  /** Units, drop-ins and the files that they use, in the order in which they are written. */
  readonly files?: readonly InstalledFile[];
  /** The units that start at boot. */
  readonly enable?: readonly UnitFile[];
  /** The file systems of these paths are flushed too. That is needed for new directories and for copied files. */
  readonly flush?: readonly string[];
  /** The units to start. One that is already running is left alone. */
  readonly start?: readonly string[];
  readonly restart?: readonly string[];
  /** These units are left out if the owner has masked them. A mask on any other is an error, before any change. */
  readonly unlessMasked?: readonly string[];
  readonly failure?: Failure;
  /** The timeout of each command. The default is 2 minutes. */
  readonly timeoutMs?: number;
}

/**
 * Writes, enables, syncs and starts units, in that order. A unit that is running will therefore also start after a power
 * failure, and callers can take `isActive` as proof that an interrupted installation was complete.
 */
export async function installUnit(writer: Writer, installation: Installation): Promise<void> {
  const { files, enable, start, restart } = await withoutMasked(writer, installation);
  const { flush = [], timeoutMs = 120_000, failure = commandFailed(writer) } = installation;
  const run = (argv: Argv) => runOrThrow(writer, argv, failure, { timeoutMs });
  for (const { path, text, mode = 0o644 } of files) await writer.write(path, text, mode);
  // `enable` reloads systemd by itself (systemctl(1)).
  if (enable.length === 0) await run(["systemctl", "daemon-reload"]);
  else await run(["systemctl", "enable", "--quiet", ...enable.map(({ name }) => name)]);
  // `write` has synced the files, but systemd does not sync its links. A whole file system can take minutes to flush.
  if (flush.length > 0) await run(["sync", "--file-system", ...flush, UNIT_DIR]);
  else if (enable.length > 0) await run(["sync", UNIT_DIR, ...new Set(enable.flatMap(linkDirectories))]);
  if (start.length > 0) await run(["systemctl", "start", ...start]);
  if (restart.length > 0) await run(["systemctl", "restart", ...restart]);
}

async function withoutMasked(reader: Reader, installation: Installation) {
  const { files = [], enable = [], start = [], restart = [], unlessMasked = [] } = installation;
  const units = [...[...files, ...enable].flatMap(({ name }) => name ?? []), ...start, ...restart];
  await assertUnmasked(
    reader,
    units.filter((unit) => !unlessMasked.includes(unit)),
  );
  const masked = await maskedAmong(reader, unlessMasked);
  const isKept = (unit = "") => !masked.includes(unit);
  return {
    files: files.filter(({ name }) => isKept(name)),
    enable: enable.filter(({ name }) => isKept(name)),
    start: start.filter(isKept),
    restart: restart.filter(isKept),
  };
}

/** The directories in which `systemctl enable` creates links to the unit. */
function linkDirectories({ text }: UnitFile): string[] {
  return [...text.matchAll(unix(/^WantedBy=(\S+)$/gm))].map(([, target]) => `${UNIT_DIR}/${target}.wants`);
}

interface Removal {
  /** The units to stop that were never enabled. */
  readonly stop?: readonly string[];
  /** The units to disable and stop. */
  readonly disable?: readonly string[];
  /** Disables the units without stopping them, for a service that removes itself. */
  readonly keepRunning?: boolean;
  /** Runs when the units have stopped, while their files still exist. */
  readonly cleanUp?: () => Promise<unknown>;
  /** Paths in the order of removal. The file by which a later run recognizes the installation belongs last. */
  readonly files: readonly string[];
  /** The timeout of each command. The default is 1 minute. */
  readonly timeoutMs?: number;
}

/** Stops, disables and deletes units, but no masks. It ignores failures of systemctl, as an earlier run may have done a part. */
export async function removeUnit(writer: Writer, removal: Removal): Promise<void> {
  const { stop = [], disable = [], keepRunning, cleanUp, files, timeoutMs = 60_000 } = removal;
  const systemctl = (...args: string[]) => writer.run(["systemctl", ...args], { timeoutMs });
  if (stop.length > 0) await systemctl("stop", ...stop);
  // If one of several units has no file, systemctl disables none of them.
  for (const unit of disable)
    await systemctl("disable", "--quiet", keepRunning ? "--no-reload" : "--now", unit);
  await cleanUp?.();
  for (const path of files) {
    const isMask = path.startsWith(UNIT_DIR) && (await writer.text(path)) === "";
    if (!isMask) await writer.remove(path);
  }
  await systemctl("daemon-reload");
}

/** Stops a unit that may not exist, and ignores a failure. */
export async function stopUnit(writer: Pick<Writer, "run">, unit: string, timeoutMs = 20_000): Promise<void> {
  await writer.run(["systemctl", "stop", unit], { timeoutMs });
}

/** Returns false also if the host does not answer. */
export async function isActive(
  reader: Pick<Reader, "run">,
  unit: string,
  timeoutMs = 10_000,
): Promise<boolean> {
  return (await reader.run(["systemctl", "is-active", unit], { timeoutMs })).exitCode === 0;
}

/** Unlike `isActive`, this includes a oneshot unit at work, and a unit that cleans up. */
export async function isUnitBusy(reader: Reader, unit: string): Promise<boolean> {
  const { stdout } = await reader.run(["systemctl", "is-active", unit], { timeoutMs: 10_000 });
  return /^(?:de)?activ/.test(stdout);
}

/** Whether there is nothing to start. */
export async function isActiveOrMasked(reader: Reader, unit: string): Promise<boolean> {
  return (await isActive(reader, unit)) || isMasked(reader, unit);
}

/** Whether all these files exist with exactly these texts. A masked unit counts, because it is never written. */
export async function hasFiles(
  reader: Pick<Reader, "text">,
  files: readonly InstalledFile[],
): Promise<boolean> {
  const texts = await Promise.all(files.map(({ path }) => reader.text(path)));
  for (const [index, { name, text }] of files.entries())
    if (texts[index] !== text && !(name && (await isMasked(reader, name)))) return false;
  return true;
}

/**
 * Returns a value for use in a unit file. Throws E_INTERNAL if systemd would interpret it: a line break starts another
 * setting, a space another argument, and % and $ are expanded (systemd.unit(5)).
 */
export function unitArgument(value: string): string {
  if (/^[\w./:@+=-]*$/.test(value)) return value;
  throw internalError(
    `${JSON.stringify(value)} cannot be used in a systemd unit`,
    "another host or the control server reported a name with unexpected characters",
  );
}
