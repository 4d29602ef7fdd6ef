/** Reads which tailmox a node has, and installs another one there. */

import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { copyProgram, programFor, versionThere } from "../host/program.ts";
import { LIST_TAILMOX_VERSIONS } from "../host/programs.ts";
import { runOrThrow } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";
import { APT_SOURCES, SENT_PACKAGE } from "../state/records/upgrade.ts";
import { VERSION } from "../version.ts";
import { runApt } from "./install.ts";
import { repack } from "./repack.ts";

/** All versions are written as `tailmox --version` prints them. */
export interface Installation {
  readonly architecture: string;
  /** The version of the executable, unless there is none that runs. */
  readonly version: string | undefined;
  /** The version that dpkg has installed. It differs from `version` if the executable was copied over the package's. */
  readonly packaged: string | undefined;
  readonly isHeld: boolean;
  /** Other packages that dpkg has left half installed. */
  readonly unfinished: readonly string[];
  /** The versions in tailmox's apt repository. It is undefined if the node has that repository and cannot read it. */
  readonly offered: readonly string[] | undefined;
}

/** Changes nothing. `offered` is empty unless `asksRepository` is set. Throws E_UPGRADE_REFUSED. */
export async function readInstallation(host: Reader, asksRepository = false): Promise<Installation> {
  const failure = (_: string, likely: string) =>
    new UserError("E_UPGRADE_REFUSED", `dpkg on ${host.name} cannot say which tailmox is installed`, {
      likely,
      fix: `on ${host.name}, this shows the cause: dpkg-query -W`,
    });
  const argv = [...LIST_TAILMOX_VERSIONS, ...(asksRepository ? [APT_SOURCES] : [])] as const;
  const [{ stdout }, version] = await Promise.all([
    runOrThrow(host, argv, failure, { timeoutMs: 180_000 }),
    versionThere(host),
  ]);
  const values = (pattern: string) =>
    [...stdout.matchAll(unix(new RegExp(`^${pattern}$`, "gm")))].map(([, value = ""]) =>
      value.replace("~", "-"),
    );
  return {
    architecture: values("Architecture (\\w+)")[0] ?? "",
    version,
    packaged: values(`Package \\w+ (?:installed|triggers-\\w+) ${DEBIAN_VERSION}`)[0],
    isHeld: unix(/^Package hold /m).test(stdout),
    unfinished: values("Unfinished ([\\w.+-]+)"),
    offered: unix(/^Unreadable$/m).test(stdout) ? undefined : values(`Offered ${DEBIAN_VERSION}`),
  };
}

const DEBIAN_VERSION = String.raw`(\d+\.\d+\.\d+(?:~[\w.]{1,40})?)`;

/** Where a node gets tailmox from: its own apt repository, this node's package, or this executable without dpkg. */
export type Source = "repository" | "package" | "executable";

/** Whether a node can pass its installed package of this version on to another node. */
export function canSend(from: Installation, to: Installation, version: string): boolean {
  return from.version === version && from.packaged === version && from.architecture === to.architecture;
}

/** Gives a node the tailmox that is running, as a package if this node has one. */
export async function passOn(here: Host, host: Host, onProgress: (message: string) => void): Promise<void> {
  const [own, other] = await Promise.all([readInstallation(here), readInstallation(host)]);
  const source = canSend(own, other, VERSION) ? "package" : "executable";
  await installTailmox(here, host, { source, version: VERSION, again: "tailmox upgrade" }, onProgress);
}

/** apt does nothing for a package that has the installed version, unless it is told to reinstall. */
const INSTALL = ["install", "--reinstall", "--no-remove"];

interface Update {
  readonly source: Source;
  readonly version: string;
  /** The command that resumes after a failure. */
  readonly again: string;
}

/** Throws E_UPGRADE, or as `copyProgram` does. */
export async function installTailmox(
  here: Host,
  host: Host,
  { source, version, again }: Update,
  onProgress: (message: string) => void,
): Promise<void> {
  if (source === "executable") {
    onProgress(`copying tailmox ${version}`);
    return copyProgram(host, await programFor(host), version);
  }
  if (source === "repository") {
    const args = [...INSTALL, `tailmox=${version.replace("-", "~")}`];
    // Other repositories may fail, as Proxmox's enterprise repository does without a subscription.
    const updateFlags = [...onlySource(APT_SOURCES), "-o", "APT::Get::List-Cleanup=0"];
    await runApt(host, { args, updateFlags, again }, onProgress);
  } else {
    onProgress(`sending tailmox ${version}`);
    await send(host, await repack(here), again);
    // apt may prefer a repository's package of the same version to this file.
    await runApt(host, { args: [...INSTALL, ...onlySource("/dev/null"), SENT_PACKAGE], again }, onProgress);
    await host.change({ what: `delete ${SENT_PACKAGE}`, undo: "nothing" }, (writer) =>
      writer.remove(SENT_PACKAGE),
    );
  }
  const now = await readInstallation(host);
  if (now.version === version && now.packaged === version) return;
  throw new UserError("E_UPGRADE", `${host.name} does not have tailmox ${version} after the update`, {
    likely: `its executable is ${now.version ?? "missing"}, and dpkg has ${now.packaged ?? "no package"}`,
    fix: `on ${host.name}: journalctl -u tailmox-upgrade. Then run ${again}`,
  });
}

function onlySource(file: string): string[] {
  return ["-o", `Dir::Etc::SourceList=${file}`, "-o", "Dir::Etc::SourceParts=/dev/null"];
}

function send(host: Host, inputBytes: Uint8Array, again: string): Promise<unknown> {
  const failure = (_: string, likely: string) =>
    new UserError("E_UPGRADE", `the package could not be sent to ${host.name}`, {
      likely,
      fix: `check the connection to ${host.name} and the free space in its /var, then run ${again}`,
    });
  const argv = ["dd", `of=${SENT_PACKAGE}`, "bs=1M", "status=none"] as const;
  return host.change({ what: `write ${SENT_PACKAGE}`, undo: `rm ${SENT_PACKAGE}` }, (writer) =>
    // The time is enough for 60 MB at 1 Mbit/s.
    runOrThrow(writer, argv, failure, { inputBytes, timeoutMs: 600_000 }),
  );
}
