import { UserError } from "../../errors.ts";
import type { Argv, Host, Writer } from "../../host/host.ts";
import { syncPackages, updateLists } from "../../host/packages.ts";
import { poll, type RunResult, waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import {
  type Distribution,
  fetchKeyring,
  KEYRING_PATH,
  LIST_PATH,
  sourcesList,
} from "../../tailnet/cli/login.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";

/** Installs Tailscale from its own apt repository. Source: docs/dev/facts/tailscale.md#installation. */
export function installTailscale(codename: string, distribution: Distribution = "debian"): Step {
  return {
    name: "install Tailscale",
    title: "install Tailscale from pkgs.tailscale.com with apt",
    usually: "usually 10-30 s",
    check: async (host) => (await readTailnet(host)).kind !== "not installed",
    do: async (host, onProgress) => {
      onProgress("fetching the repository's signing key");
      const keyring = await fetchKeyring(codename, distribution);
      await host.change(
        { what: "add Tailscale's apt repository", undo: `rm ${KEYRING_PATH} ${LIST_PATH}` },
        async (writer) => {
          await writer.write(KEYRING_PATH, keyring, 0o644);
          await writer.write(LIST_PATH, sourcesList(codename, distribution), 0o644);
        },
      );
      await host.change(
        {
          what: "install the package tailscale",
          undo: "apt-get purge tailscale tailscale-archive-keyring (deletes this host's tailnet identity)",
        },
        (writer) => installPackage(writer, onProgress),
      );
      onProgress("waiting for tailscaled");
      return `Tailscale ${await runningVersion(host)} installed`;
    },
  };
}

export function removePackage(host: Host): Promise<void> {
  return host.change({ what: "remove Tailscale and its repository", undo: "tailmox up" }, async (writer) => {
    await apt(writer, ["purge", "-y", "tailscale", "tailscale-archive-keyring"]);
    await writer.remove(KEYRING_PATH);
    await writer.remove(LIST_PATH);
  });
}

async function installPackage(writer: Writer, onProgress: (message: string) => void): Promise<void> {
  onProgress("updating the package list");
  // Only this repository is updated, because Proxmox's enterprise repository fails without a subscription.
  const only = [
    "-o",
    "Dir::Etc::sourcelist=sources.list.d/tailscale.list",
    "-o",
    "Dir::Etc::sourceparts=-",
    "-o",
    "APT::Get::List-Cleanup=0",
  ];
  assertAptWorked("update", await updateLists(writer, only, onProgress));
  onProgress("installing the package");
  await apt(writer, ["install", "-y", "tailscale", "tailscale-archive-keyring"]);
  await syncPackages(writer);
}

async function apt(writer: Writer, args: Argv): Promise<void> {
  // Another apt, such as unattended-upgrades, may hold the lock for a while.
  const argv: Argv = ["apt-get", "-o", "DPkg::Lock::Timeout=120", ...args];
  const result = await writer.run(argv, {
    timeoutMs: 420_000,
    env: { DEBIAN_FRONTEND: "noninteractive", LC_ALL: "C" },
  });
  assertAptWorked(args[0], result);
}

function assertAptWorked(command: string, result: RunResult): void {
  const broken = result.stdout
    .concat(result.stderr)
    .split("\n")
    .filter((line) => /^(?:E|W|Err)[: ]/.test(line));
  // apt-get update exits with 0 even if a repository is unreachable.
  if (result.exitCode === 0 && !(command === "update" && broken.length > 0)) return;
  throw new UserError("E_TAILSCALE_INSTALL", `apt-get ${command} failed`, {
    likely: broken.slice(-3).join("\n") || result.stderr.trim() || "apt printed nothing",
    fix: "run apt-get manually on this host and fix the errors that it reports, then run the tailmox command again",
  });
}

async function runningVersion(host: Host): Promise<string> {
  const version = await poll(30_000, 500, async () => {
    const facts = await readTailnet(host);
    return facts.kind === "answers" ? facts.status.version.split("-")[0] : undefined;
  });
  if (version !== undefined) return version;
  throw new UserError("E_TAILSCALE_DOWN", "tailscaled was installed but does not respond after 30 s", {
    likely: "the tailscaled service fails to start, often because /dev/net/tun is missing",
    fix: "check systemctl status tailscaled and journalctl -u tailscaled",
  });
}

export function startTailscaled(): Step {
  return {
    name: "start tailscaled",
    title: "enable and start the tailscaled service",
    why: "Tailscale is installed, but its service does not respond",
    usually: "usually 2 s",
    check: async (host) => (await readTailnet(host)).kind === "answers",
    do: async (host) => {
      await host.change(
        { what: "start tailscaled", undo: "systemctl disable --now tailscaled" },
        async (writer) => {
          const argv = ["systemctl", "enable", "--now", "tailscaled"] as const;
          const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 60_000 });
          if (exitCode !== 0) throw down(stderr.trim());
        },
      );
      const answers = await waitFor(30_000, 500, async () => (await readTailnet(host)).kind === "answers");
      if (!answers) throw down("it started, but does not respond after 30 s");
      return "running";
    },
  };
}

function down(likely: string): UserError {
  return new UserError("E_TAILSCALE_DOWN", "tailscaled is not running", {
    likely: likely || "systemctl gave no reason",
    fix: "check systemctl status tailscaled and journalctl -u tailscaled",
  });
}

export async function isRunning(host: Host): Promise<boolean> {
  const facts = await readTailnet(host);
  return facts.kind === "answers" && facts.status.state === "Running";
}

/** Reconnects after `tailscale down`, with the existing settings. */
export function resumeTailscale(): Step {
  return {
    name: "tailscale up",
    title: "reconnect to the tailnet (tailscale up)",
    why: "this host is logged in, but Tailscale is stopped",
    usually: "usually 2 s",
    check: isRunning,
    do: async (host) => {
      await host.change({ what: "tailscale up", undo: "tailscale down" }, async (writer) => {
        // With any flag, the command would demand all settings (docs/dev/facts/tailscale.md#all-settings-or-none).
        const result = await writer.run(["tailscale", "up"], { timeoutMs: 30_000 });
        if (result.exitCode === 0) return;
        throw new UserError("E_TAILSCALE_DOWN", "Tailscale did not reconnect", {
          likely: result.timedOut ? "no response within 30 s" : result.stderr.trim(),
          fix: "check tailscale status",
        });
      });
      return "connected";
    },
  };
}
