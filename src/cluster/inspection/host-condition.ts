/** What expires, fills up or gets switched off on a host, long after its setup. */

import { parseClockError } from "../../host/clock-skew.ts";
import { FILE_SYSTEMS, type FileSystem, parseFileSystems } from "../../host/free-space.ts";
import type { Answer, Probe } from "../../host/gather.ts";
import { READ_CLOCK_ERROR, READ_WEB_CERTIFICATE } from "../../host/programs.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { unix } from "../../host/unix-text.ts";
import { knownHostsFile, parseKnownHost } from "../../pve/ssh.ts";
import {
  ACME_SETTING,
  AUTHORITY_PATH,
  CERTIFICATE,
  type Certificate,
  parseCertificate,
  proxyCertificatePath,
} from "../../pve/web-certificate.ts";
import { PERMANENT_UNITS } from "../../state/registry/units.ts";

/** A field that is undefined is unknown. */
export interface HostCondition {
  readonly isClockSynchronized?: boolean | undefined;
  /** The certificate in pveproxy-ssl.pem, and who renews it. */
  readonly customCertificate?: (Certificate & { readonly from: "tailmox" | "acme" | "owner" }) | undefined;
  /** What pveproxy has presented. It reads its files only when it starts. */
  readonly presentedCertificate?: Certificate | undefined;
  readonly authority?: Certificate | undefined;
  readonly fileSystems?: readonly FileSystem[] | undefined;
  /** The units that are running, and would not start at the next boot. */
  readonly disabledUnits?: readonly string[] | undefined;
  /** Whether its SSH host key differs from the one that the other nodes expect. */
  readonly hasNewHostKey?: boolean | undefined;
}

/** Where Proxmox, apt and tailmox write. Each may be a file system of its own. */
const SYSTEM_PATHS = [
  ...["/", "/var/lib/pve-cluster", "/var/lib/tailmox", "/var/lib/vz", "/var/log", "/var/tmp"],
  ...["/boot", "/boot/efi", "/run"],
];

/** corosync is not among them, because pve-cluster starts it. */
const BOOT_UNITS = [
  ...["tailscaled.service", "ssh.service", "ssh.socket", "pvescheduler.service", "corosync-qdevice.service"],
  ...PERMANENT_UNITS.flatMap(({ names }) => names),
];

export function conditionProbes(node: string) {
  const file = (path: string): Probe => ({ argv: ["cat", "--", path], seconds: 5 });
  return {
    clockError: { argv: READ_CLOCK_ERROR, seconds: 5 },
    customCertificate: file(proxyCertificatePath(node)),
    setCertificate: file(CERTIFICATE.set),
    presentedCertificate: { argv: READ_WEB_CERTIFICATE, seconds: 5 },
    acme: { argv: ["grep", "-E", ACME_SETTING, `/etc/pve/nodes/${node}/config`], seconds: 5 },
    authority: file(AUTHORITY_PATH),
    fileSystems: { argv: [...FILE_SYSTEMS, ...SYSTEM_PATHS], seconds: 5 },
    bootUnits: {
      argv: ["systemctl", "show", "--property=Id,ActiveState,UnitFileState", ...BOOT_UNITS],
      seconds: 6,
    },
    hostKey: file("/etc/ssh/ssh_host_rsa_key.pub"),
    knownHostKey: file(knownHostsFile(node)),
  } as const satisfies Record<string, Probe>;
}

export function parseCondition(
  node: string,
  answer: (probe: keyof ReturnType<typeof conditionProbes>) => Answer | undefined,
): HostCondition {
  const stdout: (...args: Parameters<typeof answer>) => string = (probe) => answer(probe)?.stdout ?? "";
  const custom = certificateIn(stdout("customCertificate"));
  const isOurs = custom?.fingerprint === certificateIn(stdout("setCertificate"))?.fingerprint;
  const [type, key] = stdout("hostKey").split(unix(/\s/));
  const known = parseKnownHost(stdout("knownHostKey"), node);
  return {
    isClockSynchronized: parseClockError(stdout("clockError")),
    customCertificate: custom && {
      ...custom,
      from: isOurs ? "tailmox" : stdout("acme") === "" ? "owner" : "acme",
    },
    presentedCertificate: certificateIn(stdout("presentedCertificate")),
    authority: certificateIn(stdout("authority")),
    // The exit status is ignored, because it is 1 if one of the paths does not exist.
    fileSystems: answer("fileSystems") && parseFileSystems(stdout("fileSystems")),
    disabledUnits: answer("bootUnits") && disabledIn(stdout("bootUnits")),
    hasNewHostKey: known && known.type === type ? known.key !== key : undefined,
  };
}

/** The monitor sees the same certificates of each node in every round. */
const certificateIn = rememberLast(parseCertificate, 32);

function disabledIn(text: string): string[] {
  const units = text.split("\n\n").map((block) => block.split("\n"));
  const withLine = (line: string) =>
    units
      .filter((lines) => lines.includes(line))
      .flatMap((lines) => lines.find((one) => one.startsWith("Id="))?.slice("Id=".length) ?? []);
  const [active, enabled] = [withLine("ActiveState=active"), withLine("UnitFileState=enabled")];
  // Either unit of sshd is enough.
  const hasSsh = enabled.some((unit) => unit.startsWith("ssh."));
  return withLine("UnitFileState=disabled").filter(
    (unit) => BOOT_UNITS.includes(unit) && active.includes(unit) && !(hasSsh && unit.startsWith("ssh.")),
  );
}
