import { UserError } from "../../errors.ts";
import { type Host, PROGRAM, type Reader, type Writer } from "../../host/host.ts";
import { orFail, poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { unitArgument } from "../../host/unit.ts";
import { VERSION } from "../../version.ts";
import { MONITOR_PORT } from "./peers.ts";
import { FACTS_DIR, readerProgram } from "./reader.ts";

export interface MonitorSettings {
  readonly node: string;
  readonly address: string;
  /** The running program: its file, and the script where an interpreter runs it. */
  readonly program: readonly [string, ...string[]];
  readonly afterS: number;
  /** Addresses of webhooks, one a line; undefined leaves what is there. */
  readonly webhooks: string | undefined;
  /** The address that is called while the cluster is whole; "" for none, and undefined leaves what is there. */
  readonly heartbeat: string | undefined;
  /** The host's name, where Tailscale gives it a certificate. */
  readonly dnsName: string | undefined;
}

const UNIT = "tailmox-monitor.service";
const READER_UNIT = "tailmox-monitor-reader.service";
const READER = "/var/lib/tailmox/monitor-reader.sh";
const WEBHOOKS = "/etc/tailmox/monitor-webhooks";
const HEARTBEAT = "/etc/tailmox/monitor-heartbeat";
const UNIT_DIR = "/etc/systemd/system";
/** Where `tailscale serve` gives the page its HTTPS. */
const MONITOR_HTTPS_PORT = 8017;

/** A unit that reads as root and hears nobody, and one that is heard and may do nothing. */
export function monitorUnits({ program, afterS, dnsName }: MonitorSettings): ReadonlyMap<string, string> {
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
Restart=always
RestartSec=10
Nice=5
CPUWeight=20
TasksMax=200
MemoryMax=200M
Environment=LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateTmp=yes
ReadWritePaths=/run/tailmox-monitor
LockPersonality=yes
RestrictNamespaces=yes
RestrictRealtime=yes
`;
  // With its version: after an upgrade it is to be started anew.
  const monitor = `# Written by tailmox ${VERSION} monitor on.
[Unit]
Description=Page, history and alerts of this cluster (tailmox monitor)
After=network.target ${READER_UNIT}
BindsTo=${READER_UNIT}

[Service]
ExecStart=${command} monitor run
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
  return new Map([
    [READER_UNIT, reader],
    [UNIT, monitor],
  ]);
}

/** Switches the monitor on, with these settings. */
export function switchOn(settings: MonitorSettings): Step {
  const { node, address, dnsName, heartbeat } = settings;
  const beats = heartbeat === undefined ? "" : `, ${heartbeat === "" ? "no " : ""}heartbeat`;
  return {
    name: "monitor",
    title: `start the monitor: dashboard at http://${address}:${MONITOR_PORT}, history, alerts${beats}`,
    why: "the monitor is read-only, and the dashboard runs as an unprivileged user",
    usually: "usually 5-20 s",
    check: async (host) => (await isAsWanted(host, settings)) && (await answers(address)),
    do: async (host, doing) => {
      const change = { what: `start ${UNIT}`, undo: "tailmox monitor off" };
      await host.change(change, async (writer) => {
        // Whoever ends this halfway finds a monitor that does not run, not one with its old settings.
        await writer.run(["systemctl", "stop", UNIT, READER_UNIT], { timeoutMs: 60_000 });
        for (const [path, text, mode] of await filesOf(writer, settings))
          await writer.write(path, text, mode);
        await must(writer, ["systemctl", "daemon-reload"]);
        await must(writer, ["systemctl", "enable", UNIT]);
        await must(writer, ["systemctl", "start", READER_UNIT, UNIT]);
        if (dnsName !== undefined) await serveHttps(writer);
      });
      doing("waiting for the first data");
      if (await poll(120_000, 500, async () => ((await answers(address)) ? true : undefined))) {
        return pageOf(settings);
      }
      throw new UserError("E_MONITOR", `the monitor on ${node} does not respond`, {
        likely: "another process is using its port, or its service has stopped",
        fix: `on ${node}: journalctl -u tailmox-monitor -u tailmox-monitor-reader -n 30; ss -ltnp sport = :${MONITOR_PORT}`,
      });
    },
  };
}

/** Where people open it. */
export function pageOf({ address, dnsName }: Pick<MonitorSettings, "address" | "dnsName">): string {
  return dnsName === undefined
    ? `http://${address}:${MONITOR_PORT}`
    : `https://${dnsName}:${MONITOR_HTTPS_PORT}`;
}

/** Takes the monitor away; its history stays unless `forget`. */
export function switchOff({ forget }: { readonly forget: boolean }): Step {
  return {
    name: "monitor",
    title: `stop and remove the monitor${forget ? ", and delete its history, webhooks and heartbeat URL" : ""}`,
    usually: "usually 2 s",
    check: async (host) => !(await isInstalled(host)),
    do: async (host) => {
      await host.change({ what: `remove ${UNIT}`, undo: "tailmox monitor on" }, async (writer) => {
        const unit = `${UNIT_DIR}/${UNIT}`;
        const isServed = (await writer.text(unit))?.includes("TAILMOX_MONITOR_HTTPS=1");
        await writer.run(["systemctl", "disable", "--now", UNIT], { timeoutMs: 60_000 });
        await writer.run(["systemctl", "stop", READER_UNIT], { timeoutMs: 60_000 });
        for (const path of [`${UNIT_DIR}/${READER_UNIT}`, READER]) await writer.remove(path);
        const left = [
          "/run/tailmox-monitor",
          ...(forget
            ? [WEBHOOKS, HEARTBEAT, "/var/lib/private/tailmox-monitor", "/var/lib/tailmox-monitor"]
            : []),
        ];
        await writer.run(["rm", "-rf", "--", ...left]);
        if (isServed) {
          await writer.run(["tailscale", "serve", "--yes", `--https=${MONITOR_HTTPS_PORT}`, "off"], {
            timeoutMs: 30_000,
          });
        }
        // Last: while it is there, this can be done again.
        await writer.remove(unit);
        await writer.run(["systemctl", "daemon-reload"]);
      });
      return "removed";
    },
  };
}

export async function isInstalled(reader: Reader): Promise<boolean> {
  return (await reader.text(`${UNIT_DIR}/${UNIT}`)) !== undefined;
}

/** How long something lasts before the monitor here tells it; undefined where none is installed. */
export async function readAfterS(reader: Pick<Reader, "text">): Promise<number | undefined> {
  const text = await reader.text(`${UNIT_DIR}/${UNIT}`);
  const found = /^Environment=TAILMOX_ALERT_AFTER=([\d.]+) /m.exec(text ?? "")?.[1];
  return found === undefined ? undefined : Number(found);
}

async function isAsWanted(reader: Reader, settings: MonitorSettings): Promise<boolean> {
  for (const [path, text] of await filesOf(reader, settings))
    if ((await reader.text(path)) !== text) return false;
  return (await reader.run(["systemctl", "is-active", UNIT])).exitCode === 0;
}

async function filesOf(
  reader: Reader,
  settings: MonitorSettings,
): Promise<(readonly [string, string, number])[]> {
  const webhooks = settings.webhooks ?? (await reader.text(WEBHOOKS)) ?? "";
  const heartbeat = settings.heartbeat ?? (await reader.text(HEARTBEAT)) ?? "";
  return [
    [READER, readerProgram(settings), 0o600],
    [WEBHOOKS, webhooks, 0o600],
    [HEARTBEAT, heartbeat, 0o600],
    ...[...monitorUnits(settings)].map(([name, text]) => [`${UNIT_DIR}/${name}`, text, 0o644] as const),
  ];
}

/** Its figures are there. */
async function answers(address: string): Promise<boolean> {
  const response = await fetch(`http://${address}:${MONITOR_PORT}/api/view`, {
    signal: AbortSignal.timeout(3_000),
  }).catch(() => undefined);
  await response?.body?.cancel();
  return response?.ok ?? false;
}

async function serveHttps(writer: Writer): Promise<void> {
  const target = `http://127.0.0.1:${MONITOR_PORT}`;
  const argv = ["tailscale", "serve", "--bg", "--yes", `--https=${MONITOR_HTTPS_PORT}`, target] as const;
  // Without HTTPS the page is still there: the tunnel is encrypted.
  await writer.run(argv, { timeoutMs: 30_000 });
}

/**
 * Where the monitor's own user can start it: a file in /root or on a stick is copied to where programs are. Gives the
 * program to name in the unit.
 */
export async function reachableProgram(
  host: Host,
  [file, ...script]: MonitorSettings["program"],
): Promise<MonitorSettings["program"]> {
  if (/^\/(usr|opt)\//.test(file) || script.length > 0) return [file, ...script];
  await host.change({ what: `copy ${file} to ${PROGRAM}`, undo: `rm ${PROGRAM}` }, (writer) =>
    must(writer, ["install", "-m", "0755", file, PROGRAM]),
  );
  return [PROGRAM];
}

const must = orFail(
  (command, likely) =>
    new UserError("E_MONITOR", `the monitor was not started: ${command} failed`, {
      likely,
      fix: "check systemctl status tailmox-monitor on this node, then run tailmox monitor on again",
    }),
);
