import { UserError } from "../../errors.ts";
import { parseDuration } from "../../host/duration.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { PROGRAM } from "../../host/programs.ts";
import { commandFailed, type Failure, ownProgram, runOrThrow, waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import {
  hasFiles,
  type InstalledFile,
  installUnit,
  isActive,
  removeUnit,
  type UnitFile,
  unitArgument,
  unitFile,
  unitPath,
} from "../../host/unit.ts";
import { inTailnetRange } from "../../ip.ts";
import { isThere } from "../../pve/backups.ts";
import { readMembership } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { VERSION } from "../../version.ts";
import { MONITOR_PORT } from "./peers.ts";
import { FACTS_DIR, readerProgram } from "./reader.ts";

export interface MonitorSettings {
  readonly node: string;
  readonly address: string;
  /** The path of the running executable, followed by the script if Bun runs it from source. */
  readonly program: readonly [string, ...string[]];
  readonly afterS: number;
  /** The webhook URLs, one per line. Undefined keeps the present ones. */
  readonly webhooks: string | undefined;
  /** The heartbeat URL, or "" for none. Undefined keeps the present one. */
  readonly heartbeat: string | undefined;
  /** The node's DNS name, if Tailscale can issue a certificate for it. */
  readonly dnsName: string | undefined;
}

const UNIT = "tailmox-monitor.service";
const READER_UNIT = "tailmox-monitor-reader.service";
const READER = "/var/lib/tailmox/monitor-reader.sh";
const WEBHOOKS = "/etc/tailmox/monitor-webhooks";
const HEARTBEAT = "/etc/tailmox/monitor-heartbeat";
/** The port on which `tailscale serve` offers the dashboard over HTTPS. */
const MONITOR_HTTPS_PORT = 8017;

/** Throws E_NO_CLUSTER, or E_LAN_CLUSTER if the nodes do not communicate over the tailnet. */
export async function readSettings(
  host: Host,
): Promise<Omit<MonitorSettings, "afterS" | "webhooks" | "heartbeat">> {
  const [{ name: node }, membership, tailnet] = await Promise.all([
    readLocalNode(host),
    readMembership(host),
    readTailnet(host),
  ]);
  if (membership.kind !== "member") {
    throw new UserError("E_NO_CLUSTER", `${node} is not in a cluster`, {
      likely: "tailmox up has not been run on this host yet",
      fix: "run tailmox up on this host",
    });
  }
  const address = membership.cluster.members.find(({ name }) => name === node)?.link0 ?? "";
  if (!inTailnetRange(address)) {
    throw new UserError(
      "E_LAN_CLUSTER",
      `the nodes of "${membership.cluster.name}" do not communicate over the tailnet`,
      {
        likely: "the cluster was created on a LAN, without tailmox",
        fix: "use tailmox status and tailmox doctor, which also work on a LAN cluster",
      },
    );
  }
  const self = tailnet.kind === "answers" ? tailnet.status : undefined;
  const dnsName = self?.certifiable.find((name) => name === self.self.dnsName);
  return { node, address, program: ownProgram(), dnsName };
}

/** The reader runs as root and accepts no input. The monitor listens on the network and has no privileges. */
function monitorUnits({ program, afterS, dnsName }: MonitorSettings): UnitFile[] {
  const command = program.map(unitArgument).join(" ");
  const reader = `# Written by tailmox monitor on.
[Unit]
Description=Reads the figures of this cluster member for tailmox-monitor

[Service]
Type=exec
RuntimeDirectory=tailmox-monitor
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
ExecStartPre=install -d -m 755 ${FACTS_DIR}
ExecStart=sh ${READER}
TimeoutStopSec=10
Restart=always
RestartSec=10
Nice=5
CPUWeight=20
TasksMax=200
MemoryMax=200M
Environment=LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
NoNewPrivileges=yes
ProtectSystem=strict
# A container's bind mount may be below /home.
ProtectHome=read-only
InaccessiblePaths=-/root/.ssh
PrivateTmp=yes
ReadWritePaths=/run/tailmox-monitor
LockPersonality=yes
RestrictNamespaces=yes
RestrictRealtime=yes
`;
  // The text contains the version, so that `monitor on` restarts the monitor after an upgrade.
  const monitor = `# Written by tailmox ${VERSION} monitor on.
[Unit]
Description=Page, history and alerts of this cluster (tailmox monitor)
After=network.target ${READER_UNIT}
BindsTo=${READER_UNIT}

[Service]
ExecStart=${command} monitor run
TimeoutStopSec=10
Restart=always
RestartSec=5
Environment=TAILMOX_ALERT_AFTER=${afterS} TAILMOX_MONITOR_HTTPS=${dnsName === undefined ? 0 : 1}
# Without compiled JavaScript it needs 14 MB less, and no more CPU.
Environment=BUN_JSC_useJIT=0
MemoryDenyWriteExecute=yes
LoadCredential=webhooks:${WEBHOOKS}
LoadCredential=heartbeat:${HEARTBEAT}
# A user of its own, with no right to anything but its history.
DynamicUser=yes
StateDirectory=tailmox-monitor
StateDirectoryMode=0700
BindReadOnlyPaths=${FACTS_DIR}:/run/tailmox-monitor
InaccessiblePaths=-/etc/pve -/var/lib/pve-cluster -/etc/corosync -/run/tailscale
UMask=0077
CapabilityBoundingSet=
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
LockPersonality=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged @resources
SystemCallErrorNumber=EPERM
# Whatever is asked of it, the guests come first.
Nice=10
CPUWeight=10
CPUQuota=30%
# 12 MB are its own, the rest are pages of its program. With less than it uses they would be read again and again.
MemoryHigh=100M
MemoryMax=200M
TasksMax=64
LimitNOFILE=1024

[Install]
WantedBy=multi-user.target
`;
  return [unitFile(READER_UNIT, reader), unitFile(UNIT, monitor)];
}

export function switchOn(settings: MonitorSettings): Step {
  const { node, address, dnsName, heartbeat } = settings;
  const beats = heartbeat === undefined ? "" : `, ${heartbeat === "" ? "no " : ""}heartbeat`;
  return {
    name: "monitor",
    title: `start the monitor: dashboard at http://${address}:${MONITOR_PORT}, history, alerts${beats}`,
    why: "the monitor is read-only, and the dashboard runs as an unprivileged user",
    usually: "usually 5-20 s",
    check: async (host) => (await isAsWanted(host, settings)) && (await isServing(address)),
    do: async (host, onProgress) => {
      const change = { what: `start ${UNIT}`, undo: "tailmox monitor off" };
      await host.change(change, async (writer) => {
        // It is stopped first, so that an interrupted run cannot leave it running with its old settings.
        await writer.run(["systemctl", "stop", UNIT, READER_UNIT], { timeoutMs: 60_000 });
        const files = await filesOf(writer, settings);
        const enable = monitorUnits(settings).filter(({ name }) => name === UNIT);
        await installUnit(writer, { files, enable, start: [READER_UNIT, UNIT], failure });
        if (dnsName !== undefined) await serveHttps(writer);
      });
      onProgress("waiting for the first data");
      if (await waitFor(120_000, 500, () => isServing(address))) {
        return pageOf(settings);
      }
      throw new UserError("E_MONITOR", `the monitor on ${node} does not respond`, {
        likely: "another process is using its port, or its service has stopped",
        fix: `on ${node}: journalctl -u tailmox-monitor -u tailmox-monitor-reader -n 30; ss -ltnp sport = :${MONITOR_PORT}`,
      });
    },
  };
}

/** The URL of the dashboard. */
export function pageOf({ address, dnsName }: Pick<MonitorSettings, "address" | "dnsName">): string {
  return dnsName === undefined
    ? `http://${address}:${MONITOR_PORT}`
    : `https://${dnsName}:${MONITOR_HTTPS_PORT}`;
}

/** Removes the monitor. Its history and its secret URLs stay unless `forget` is set. */
export function switchOff({ forget }: { readonly forget: boolean }): Step {
  return {
    name: "monitor",
    title: `stop and remove the monitor${forget ? ", and delete its history, webhooks and heartbeat URL" : ""}`,
    usually: "usually 2 s",
    // `leave` and a plain `monitor off` remove the monitor, but keep its data.
    check: async (host) => !(await isInstalled(host)) && !(forget && (await hasData(host))),
    do: async (host) => {
      await host.change({ what: `remove ${UNIT}`, undo: "tailmox monitor on" }, async (writer) => {
        const isServed = (await writer.text(unitPath(UNIT)))?.includes("TAILMOX_MONITOR_HTTPS=1");
        await removeUnit(writer, {
          stop: [READER_UNIT],
          disable: [UNIT],
          cleanUp: async () => {
            const paths = ["/run/tailmox-monitor", ...(forget ? DATA : [])];
            await runOrThrow(writer, ["rm", "-rf", "--", ...paths], commandFailed(host));
            const off = ["tailscale", "serve", "--yes", `--https=${MONITOR_HTTPS_PORT}`, "off"] as const;
            if (isServed) await writer.run(off, { timeoutMs: 30_000 });
          },
          files: [unitPath(READER_UNIT), READER, unitPath(UNIT)],
        });
      });
      return "removed";
    },
  };
}

const DATA = [WEBHOOKS, HEARTBEAT, "/var/lib/private/tailmox-monitor", "/var/lib/tailmox-monitor"];

async function hasData(reader: Reader): Promise<boolean> {
  return (await Promise.all(DATA.map((path) => isThere(reader, path)))).includes(true);
}

export async function isInstalled(reader: Reader): Promise<boolean> {
  return (await reader.text(unitPath(UNIT))) !== undefined;
}

/** The seconds that a problem must last before the installed monitor alerts. Undefined if none is installed. */
export async function readAfterS(reader: Pick<Reader, "text">): Promise<number | undefined> {
  const text = await reader.text(unitPath(UNIT));
  const ms = parseDuration(/^Environment=TAILMOX_ALERT_AFTER=(\S+) /m.exec(text ?? "")?.[1] ?? "", "s");
  return ms === undefined ? undefined : ms / 1000;
}

/** The stored webhook URLs, which outlast `monitor off`. */
export async function readWebhooks(reader: Pick<Reader, "text">): Promise<string[]> {
  return ((await reader.text(WEBHOOKS)) ?? "").split("\n").filter((line) => line.trim() !== "");
}

async function isAsWanted(reader: Reader, settings: MonitorSettings): Promise<boolean> {
  return (await hasFiles(reader, await filesOf(reader, settings))) && isActive(reader, UNIT, 60_000);
}

async function filesOf(reader: Reader, settings: MonitorSettings): Promise<InstalledFile[]> {
  const webhooks = settings.webhooks ?? (await reader.text(WEBHOOKS)) ?? "";
  const heartbeat = settings.heartbeat ?? (await reader.text(HEARTBEAT)) ?? "";
  return [
    { path: READER, text: readerProgram(settings), mode: 0o600 },
    { path: WEBHOOKS, text: webhooks, mode: 0o600 },
    { path: HEARTBEAT, text: heartbeat, mode: 0o600 },
    ...monitorUnits(settings),
  ];
}

/** Whether the monitor has collected its first data and serves it. */
async function isServing(address: string): Promise<boolean> {
  const response = await fetch(`http://${address}:${MONITOR_PORT}/api/view`, {
    signal: AbortSignal.timeout(3_000),
  }).catch(() => undefined);
  await response?.body?.cancel();
  return response?.ok ?? false;
}

async function serveHttps(writer: Writer): Promise<void> {
  const target = `http://127.0.0.1:${MONITOR_PORT}`;
  const argv = ["tailscale", "serve", "--bg", "--yes", `--https=${MONITOR_HTTPS_PORT}`, target] as const;
  // A failure is ignored, because the dashboard is also served over HTTP inside the encrypted tunnel.
  await writer.run(argv, { timeoutMs: 30_000 });
}

/**
 * Returns the executable to name in the unit. One that the monitor's user could not start, such as a file in /root or
 * on a USB stick, is first copied to the package's path.
 */
export async function reachableProgram(
  host: Host,
  [file, ...script]: MonitorSettings["program"],
): Promise<MonitorSettings["program"]> {
  if (/^\/(usr|opt)\//.test(file) || script.length > 0) return [file, ...script];
  await host.change({ what: `copy ${file} to ${PROGRAM}`, undo: `rm ${PROGRAM}` }, (writer) =>
    runOrThrow(writer, ["install", "-m", "0755", file, PROGRAM], failure),
  );
  return [PROGRAM];
}

const failure: Failure = (command, likely) =>
  new UserError("E_MONITOR", `the monitor was not started: ${command} failed`, {
    likely,
    fix: "check systemctl status tailmox-monitor on this node, then run tailmox monitor on again",
  });
