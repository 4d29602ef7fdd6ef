import { readMembership } from "../cluster/membership.ts";
import { UserError } from "../errors.ts";
import { MONITOR_HTTPS_PORT, serveHttps } from "../health/dashboard-address.ts";
import { advised } from "../host/advised.ts";
import type { Host, Reader } from "../host/host.ts";
import { PROGRAM } from "../host/programs.ts";
import { commandFailed, type Failure, ownProgram, runOrThrow, waitFor } from "../host/run.ts";
import { FRUGAL_RUNTIME } from "../host/runtime.ts";
import type { Step } from "../host/step.ts";
import {
  hasFiles,
  type InstalledFile,
  installUnit,
  isActive,
  removeUnit,
  type UnitFile,
  unitFile,
  unitPath,
} from "../host/unit.ts";
import { inTailnetRange } from "../ip.ts";
import { isThere } from "../pve/backups.ts";
import { readLocalNode } from "../pve/node.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { type AlertOptions, HEARTBEAT_FILE, MONITOR_UNIT, WEBHOOKS_FILE } from "./installed.ts";
import { MONITOR_PORT, monitorState } from "./peers.ts";
import { FACTS_DIR, readerProgram } from "./reader.ts";
import { RUNS_SOCKET } from "./runs/protocol.ts";

export interface Dashboard {
  readonly node: string;
  readonly address: string;
  /** The node's DNS name, if Tailscale can issue a certificate for it. */
  readonly dnsName: string | undefined;
}

interface MonitorSettings extends AlertOptions, Omit<Dashboard, "dnsName"> {
  readonly hasHttps: boolean;
}

const READER_UNIT = "tailmox-monitor-reader.service";
const ACTIONS_SOCKET = "tailmox-actions.socket";
const ACTIONS_UNIT = "tailmox-actions.service";
const READER = "/var/lib/tailmox/monitor-reader.sh";

/** Throws E_NO_CLUSTER, or E_LAN_CLUSTER if the nodes do not communicate over the tailnet. */
export async function readDashboard(host: Host): Promise<Dashboard> {
  const [{ name: node }, membership, dnsName] = await Promise.all([
    readLocalNode(host),
    readMembership(host),
    readDnsName(host),
  ]);
  if (membership.kind !== "member") {
    throw new UserError("E_NO_CLUSTER", `${node} is not in a cluster`, {
      likely: `${advised("up")} has not been run on this host yet`,
      fix: `run ${advised("up")} on this host`,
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
  return { node, address, dnsName };
}

export async function readDnsName(host: Reader): Promise<string | undefined> {
  const tailnet = await readTailnet(host);
  const status = tailnet.kind === "answers" ? tailnet.status : undefined;
  return status?.certifiable.find((name) => name === status.self.dnsName);
}

/**
 * The reader runs as root and accepts no input. The monitor listens on the network and has no privileges. The service for
 * actions runs as root, and only while the dashboard uses it.
 */
function monitorUnits({ afterS, hasHttps }: MonitorSettings): UnitFile[] {
  const reader = `# Written by tailmox monitor on.
[Unit]
Description=tailmox: collects this node's status for the monitor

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
  const monitor = `# Written by tailmox monitor on.
[Unit]
Description=tailmox: serves the cluster's dashboard and sends alerts
After=network.target ${READER_UNIT}
BindsTo=${READER_UNIT}
${hasHttps ? `Wants=${ACTIONS_SOCKET}\n` : ""}
[Service]
ExecStart=${PROGRAM} monitor run
TimeoutStopSec=10
Restart=always
RestartSec=5
Environment=TAILMOX_ALERT_AFTER=${afterS} TAILMOX_MONITOR_HTTPS=${hasHttps ? 1 : 0}
${FRUGAL_RUNTIME}
MemoryDenyWriteExecute=yes
LoadCredential=webhooks:${WEBHOOKS_FILE}
LoadCredential=heartbeat:${HEARTBEAT_FILE}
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
  const socket = `# Written by tailmox monitor on.
[Unit]
Description=tailmox: takes the dashboard's requests to run a command
# Sockets start before all services by default, but this one needs the reader's directory.
DefaultDependencies=no
After=${READER_UNIT}
BindsTo=${READER_UNIT}

[Socket]
ListenStream=${FACTS_DIR}/${RUNS_SOCKET}
# Only root can enter the directory above. The monitor sees the socket through its bind mount.
SocketMode=0666
RemoveOnStop=yes
`;
  const actions = `# Written by tailmox monitor on.
[Unit]
Description=tailmox: runs commands for a user of the dashboard who is logged in as root
After=${ACTIONS_SOCKET}
BindsTo=${ACTIONS_SOCKET}

[Service]
ExecStart=${PROGRAM} monitor actions
Environment=HOME=/root
TimeoutStopSec=10
`;
  return [
    unitFile(READER_UNIT, reader),
    unitFile(ACTIONS_SOCKET, socket),
    unitFile(ACTIONS_UNIT, actions),
    unitFile(MONITOR_UNIT, monitor),
  ];
}

/** Writes the monitor's files and starts it anew. It does not wait for the first data. */
export function installMonitor(settings: MonitorSettings, title: string): Step {
  return {
    name: "monitor",
    title,
    usually: "usually 2 s",
    do: async (host) => {
      await host.change({ what: `start ${MONITOR_UNIT}`, undo: "tailmox monitor off" }, async (writer) => {
        // It is stopped first, so that an interrupted run cannot leave it running with its old settings.
        await writer.run(["systemctl", "stop", MONITOR_UNIT, READER_UNIT], { timeoutMs: 60_000 });
        const enable = monitorUnits(settings).filter(({ name }) => name === MONITOR_UNIT);
        await installUnit(writer, {
          files: filesOf(settings),
          enable,
          start: [READER_UNIT, MONITOR_UNIT],
          unlessMasked: [ACTIONS_SOCKET, ACTIONS_UNIT],
          failure,
        });
        if (settings.hasHttps) await serveHttps(writer);
      });
      return "started the monitor";
    },
  };
}

/** The reader keeps running, so the monitor has its data at once. */
export const RESTART_MONITOR: Step = {
  name: "monitor",
  title: "restart the monitor with this release",
  usually: "usually 2 s",
  async do(host) {
    await host.change({ what: `restart ${MONITOR_UNIT}`, undo: "nothing" }, (writer) =>
      installUnit(writer, { restart: [MONITOR_UNIT], failure }),
    );
    return "started the monitor";
  },
};

/** Installs the monitor unless it is running with these settings, and waits until it serves the dashboard. */
export function switchOn(settings: MonitorSettings): Step {
  const { node, address, heartbeat } = settings;
  const title = `start the monitor: dashboard at http://${address}:${MONITOR_PORT}, history, alerts${heartbeat.length > 0 ? ", heartbeat" : ""}`;
  const isServing = async () => (await monitorState(address)) === "on";
  return {
    name: "monitor",
    code: "start-monitor",
    title,
    why: "it runs as an unprivileged user, and changes nothing by itself",
    usually: "usually 5-20 s",
    check: async (host) => (await isAsWanted(host, settings)) && (await isServing()),
    do: async (host, onProgress) => {
      onProgress("waiting for the first data");
      // A monitor that runs but does not answer gets a restart.
      if ((await isAsWanted(host, settings)) && (await waitFor(45_000, 500, isServing))) return "running";
      await installMonitor(settings, title).do(host, onProgress);
      if (await waitFor(120_000, 500, isServing)) return "running";
      throw new UserError("E_MONITOR", `the monitor on ${node} does not respond`, {
        likely: "another process is using its port, or its service has stopped",
        fix: `on ${node}: journalctl -u tailmox-monitor -u tailmox-monitor-reader -n 30; ss -ltnp sport = :${MONITOR_PORT}`,
      });
    },
  };
}

/** The URL of the dashboard. */
export function pageOf({ address, dnsName }: Dashboard): string {
  return dnsName === undefined
    ? `http://${address}:${MONITOR_PORT}`
    : `https://${dnsName}:${MONITOR_HTTPS_PORT}`;
}

interface Removal {
  /** Also deletes the history and the URLs. */
  readonly forget: boolean;
  /** Also deletes this node's copies of the cluster's secret URLs. */
  readonly withUrls?: boolean;
}

/** Removes this node's monitor. It never changes the cluster's settings. */
export function switchOff({ forget, withUrls }: Removal): Step {
  const data = forget ? DATA : withUrls ? [WEBHOOKS_FILE, HEARTBEAT_FILE] : [];
  return {
    name: "monitor",
    title: `stop and remove the monitor${forget ? ", and delete its history, webhooks and heartbeat URL" : ""}`,
    usually: "usually 2 s",
    check: async (host) => !(await isInstalled(host)) && !(await hasAny(host, data)),
    do: async (host) => {
      await host.change({ what: `remove ${MONITOR_UNIT}`, undo: "tailmox monitor on" }, async (writer) => {
        const isServed = (await writer.text(unitPath(MONITOR_UNIT)))?.includes("TAILMOX_MONITOR_HTTPS=1");
        await removeUnit(writer, {
          stop: [READER_UNIT],
          disable: [MONITOR_UNIT],
          cleanUp: async () => {
            const paths = ["/run/tailmox-monitor", ...data];
            await runOrThrow(writer, ["rm", "-rf", "--", ...paths], commandFailed(host));
            const off = ["tailscale", "serve", "--yes", `--https=${MONITOR_HTTPS_PORT}`, "off"] as const;
            if (isServed) await writer.run(off, { timeoutMs: 30_000 });
          },
          files: [
            ...[ACTIONS_SOCKET, ACTIONS_UNIT, READER_UNIT].map(unitPath),
            READER,
            unitPath(MONITOR_UNIT),
          ],
        });
      });
      return "removed";
    },
  };
}

const DATA = [WEBHOOKS_FILE, HEARTBEAT_FILE, "/var/lib/private/tailmox-monitor", "/var/lib/tailmox-monitor"];

async function hasAny(reader: Reader, paths: readonly string[]): Promise<boolean> {
  return (await Promise.all(paths.map((path) => isThere(reader, path)))).includes(true);
}

export async function isInstalled(reader: Reader): Promise<boolean> {
  // The owner's mask is an empty file, which outlasts the monitor.
  const unit = await reader.text(unitPath(MONITOR_UNIT));
  return unit === "" ? (await reader.text(READER)) !== undefined : unit !== undefined;
}

async function isAsWanted(reader: Reader, settings: MonitorSettings): Promise<boolean> {
  return (await hasMonitorFiles(reader, settings)) && isActive(reader, MONITOR_UNIT, 60_000);
}

export function hasMonitorFiles(reader: Reader, settings: MonitorSettings): Promise<boolean> {
  return hasFiles(reader, filesOf(settings));
}

function filesOf(settings: MonitorSettings): InstalledFile[] {
  return [
    { path: READER, text: readerProgram(settings), mode: 0o600 },
    { path: WEBHOOKS_FILE, text: settings.webhooks.map((hook) => `${hook}\n`).join(""), mode: 0o600 },
    { path: HEARTBEAT_FILE, text: settings.heartbeat.join("\n"), mode: 0o600 },
    ...monitorUnits(settings),
  ];
}

/** The unit starts the executable at the package's path, so one that runs from /root or a USB stick is copied there. */
export async function provideProgram(host: Host): Promise<void> {
  const [file, ...script] = ownProgram();
  if (script.length > 0 || (/^\/(usr|opt)\//.test(file) && (await isThere(host, PROGRAM)))) return;
  await host.change({ what: `copy ${file} to ${PROGRAM}`, undo: `rm ${PROGRAM}` }, (writer) =>
    runOrThrow(writer, ["install", "-m", "0755", file, PROGRAM], failure),
  );
}

const failure: Failure = (command, likely) =>
  new UserError("E_MONITOR", `the monitor was not started: ${command} failed`, {
    likely,
    fix: "check systemctl status tailmox-monitor on this node, then run tailmox monitor on again",
  });
