/** Installs Debian packages that a feature needs, as one step of its plan. */

import { type ErrorCode, UserError } from "../errors.ts";
import { lastLines, listed } from "../format.ts";
import type { Host, Reader, Writer } from "./host.ts";
import { assertNotStopped } from "./interrupt.ts";
import { pollUntil, type RunResult, SYNC_MS } from "./run.ts";
import { unreached } from "./ssh.ts";
import type { Step } from "./step.ts";
import { unix } from "./unix-text.ts";

/** The names of packages for each host. */
type Packages = ReadonlyMap<Host, readonly string[]>;

/** Returns a step for the packages that are missing, or none. It throws an error with `code` if apt fails. */
export async function packageSteps(wanted: Packages, code: ErrorCode): Promise<Step[]> {
  const found = [...wanted].map(async ([host, names]) => [host, await missingOn(host, names)] as const);
  const missing = (await Promise.all(found)).filter(([, names]) => names.length > 0);
  if (missing.length === 0) return [];
  const groups = [...Map.groupBy(missing, ([, names]) => listed(names))];
  const phrases = groups.map(([names, hosts]) => `${names} on ${hosts.map(([{ name }]) => name).join(", ")}`);
  const step: Step = {
    name: "packages",
    title: `install with apt: ${phrases.join("; ")}`,
    usually: "usually 10-40 s",
    do: async (_, onProgress) => {
      onProgress(`apt-get on ${missing.map(([{ name }]) => name).join(", ")}`);
      await Promise.all(missing.map(([host, names]) => install(host, names, code, onProgress)));
      return "installed";
    },
  };
  return [step];
}

export async function missingOn(host: Reader, names: readonly string[]): Promise<string[]> {
  // biome-ignore lint/suspicious/noTemplateCurlyInString: dpkg-query's own format, not a template of ours.
  const format = "--showformat=${db:Status-Status}";
  const lacking = names.map(async (name) => {
    const { stdout } = await host.run(["dpkg-query", "-W", format, name], { timeoutMs: 10_000 });
    return stdout.trim() === "installed" ? [] : [name];
  });
  return (await Promise.all(lacking)).flat();
}

async function install(
  host: Host,
  names: readonly string[],
  code: ErrorCode,
  onProgress: (message: string) => void,
): Promise<void> {
  const list = names.join(" ");
  await host.change({ what: `install ${list}`, undo: `apt-get purge ${list}` }, async (writer) => {
    // The variables are passed as arguments, because SSH does not forward the environment.
    const quietly = ["env", "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C"] as const;
    const apt = (...args: readonly string[]) =>
      writer.run([...quietly, "apt-get", "-o", "DPkg::Lock::Timeout=120", ...args], { timeoutMs: 420_000 });
    // Proxmox's enterprise repository fails without a subscription, so only the result of the installation counts.
    const updated = await updateLists(writer, [], onProgress);
    const argv = ["install", "-y", "--no-install-recommends", ...names] as const;
    let done = await apt(...argv);
    if (/dpkg --configure -a/.test(`${done.stdout}${done.stderr}`)) {
      // An earlier run was interrupted while dpkg was working.
      await writer.run([...quietly, "dpkg", "--configure", "-a"], { timeoutMs: 420_000 });
      done = await apt(...argv);
    }
    const { exitCode, stdout, stderr } = done;
    if (exitCode === 0) return syncPackages(writer);
    // apt-get fails with 100, and ssh with 255.
    if (exitCode === 255) throw unreached(host.name, lastLines(stderr) || "the SSH connection was lost");
    const reasons = `${stdout}${stderr}`.split("\n").filter((line) => /^(?:E|W|Err)[: ]/.test(line));
    if (isLocked(updated)) reasons.push(updated.stderr.trim());
    throw new UserError(code, `${listed(names)} could not be installed on ${host.name}`, {
      likely: lastLines(reasons.join("\n") || stderr, 3) || "no error message was printed",
      fix: `on ${host.name}, run apt-get update; apt-get install ${list}, then run the same command again`,
    });
  });
}

/**
 * dpkg does not flush configuration files, so a power failure soon after an installation leaves them empty, and
 * tailscaled then does not start (docs/dev/facts/hosts.md#dpkg-and-power-failures).
 */
export const SYNC_PACKAGES = ["sync", "--file-system", "/etc", "/var/lib"] as const;

export async function syncPackages(writer: Pick<Writer, "run">): Promise<void> {
  await writer.run(SYNC_PACKAGES, { timeoutMs: SYNC_MS });
}

/**
 * Runs `apt-get update` with these flags, and returns its last result. It tries again while another apt, such as that of
 * the daily timer, has locked the lists, because apt does not wait for that lock (docs/dev/facts/hosts.md#apt-locks).
 */
export function updateLists(
  writer: Pick<Writer, "run">,
  flags: readonly string[],
  onProgress: (message: string) => void,
): Promise<RunResult> {
  const update = async () => {
    const result = await writer.run(["env", "LC_ALL=C", "apt-get", "update", ...flags], {
      timeoutMs: 600_000,
    });
    if (isLocked(result)) {
      assertNotStopped();
      onProgress("waiting for another apt to release the package lists");
    }
    return result;
  };
  return pollUntil(LOCK_MS, 3_000, update, (result) => !isLocked(result));
}

const LOCK_MS = 300_000;

function isLocked({ stderr }: RunResult): boolean {
  return unix(/^E: Could not get lock /m).test(stderr);
}
