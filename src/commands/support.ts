import { open } from "node:fs/promises";
import { z } from "zod";
import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, openReadOnlyHost } from "../cli/run.ts";
import { messageOf, UserError } from "../errors.ts";
import { diagnose } from "../health/diagnose.ts";
import { clock } from "../host/clock.ts";
import { gather, type Probe } from "../host/gather.ts";
import type { Reader } from "../host/host.ts";
import { redact } from "../host/log.ts";
import { type Inspection, inspectCluster } from "../pve/inspect.ts";
import { VERSION } from "../version.ts";
import { doctorLines } from "./doctor.ts";

export const supportCommand = defineCommand({
  name: "support",
  summary: "Collect findings, versions and logs from all nodes into a support archive.",
  flags: {
    out: [
      "--out <FILE>",
      "where to write the archive (default: tailmox-support-TIME.tar.gz)",
      z.string().optional(),
    ],
    ...readOnlyFlags,
  },
  help: `The archive is meant for a bug report or for someone who is helping you. It
contains hostnames, addresses and the last day's logs. It leaves out keys,
passwords, tailnet users and guest configurations. Review it before you share
it. This command changes nothing and uploads nothing.

Examples:
  tailmox support
  tailmox support --out /tmp/cluster.tar.gz`,
  async run(flags) {
    assertRoot();
    const here = openReadOnlyHost(flags);
    const options = { withinMs: 10_000, isThorough: true };
    const time = new Date(clock.now()).toISOString().slice(0, 19).replace(/[:T]/g, "-");
    const path = flags.out ?? `tailmox-support-${time}.tar.gz`;
    const seen = await inspectCluster(here, options);
    const shells = seen ? [...seen.shells] : [["this-host", here] as const];
    const texts = await Promise.all(shells.map(([name, shell]) => textsOf(name, shell)));
    const files = Object.fromEntries([...summaryOf(seen), ...texts.flat()]);
    await writeArchive(path, files);
    const missing =
      seen?.facts.members.filter(({ name }) => !seen.shells.has(name)).map(({ name }) => name) ?? [];
    const result = { path, members: shells.map(([name]) => name), missing };
    const without =
      missing.length === 0 ? "" : `\nNot included, because SSH as root failed: ${missing.join(", ")}.`;
    const written = `Wrote ${path} with data from ${shells.length} ${shells.length === 1 ? "host" : "hosts"}.`;
    console.log(flags.json ? envelope({ ok: true, result }) : `${written}${without}`);
    return 0;
  },
});

/** Root's alone: it has the names and addresses of the whole cluster. Never over a file that is there. */
async function writeArchive(path: string, files: Record<string, string>): Promise<void> {
  const file = await open(path, "wx", 0o600).catch((cause: unknown) => {
    throw new UserError("E_USAGE", `${path} cannot be written`, {
      likely: messageOf(cause),
      fix: "choose a different path with --out FILE",
      cause,
    });
  });
  try {
    await file.writeFile(await new Bun.Archive(files, { compress: "gzip" }).bytes());
  } finally {
    await file.close();
  }
}

function summaryOf(seen: Inspection | undefined): [string, string][] {
  const version: [string, string] = ["tailmox.txt", `tailmox ${VERSION}\n`];
  if (!seen) return [version];
  const findings = diagnose(seen.facts);
  const json = JSON.stringify(
    findings,
    (_, value: unknown) => (typeof value === "function" ? undefined : value),
    1,
  );
  const lines = doctorLines(seen.facts, findings).join("\n");
  return [version, ["doctor.txt", clean(`${lines}\n`)], ["findings.json", clean(`${json}\n`)]];
}

/** Everything that a host answered, a file for each. */
async function textsOf(name: string, reader: Reader): Promise<[string, string][]> {
  const read = await gather(reader, PROBES, 40_000);
  return [...(read?.answers ?? [])].map(([probe, { stdout }]) => [`${name}/${probe}.txt`, clean(stdout)]);
}

/** The text without secrets, and without the people of the tailnet. */
export function clean(text: string): string {
  return HIDDEN.reduce((left, [form, instead]) => left.replace(form, instead), redact(text));
}

const HIDDEN: readonly (readonly [form: RegExp, instead: string])[] = [
  // On that page anybody can log the host in, and tailscaled logs its address (docs/facts/tailscale.md#login).
  [/("AuthURL": *)"[^"]*"/g, '$1"[secret]"'],
  [/\bhttps?:\/\/[^\s"\\/]+\/(?:a|register)\/[^\s"\\]+/g, "[secret]"],
  // The cluster's key itself, as corosync.conf may hold it: corosync takes blanks on both sides of the colon.
  [/((?:^|\\n)[ \t]*key[ \t]*:)[^\n\\]*/gm, "$1 [secret]"],
  // Who uses the tailnet. A personal one is named after its owner.
  [/("(?:LoginName|DisplayName|ProfilePicURL|ProfileName|OperatorUser)": *)"[^"]*"/g, '$1"[person]"'],
  [/("CurrentTailnet": *\{\s*"Name": *)"[^"]*"/g, '$1"[person]"'],
  // The same in logs. Not root@HOST, and no unit of systemd; from the beginning of a word, or it would take minutes.
  [
    /(?<![\w.+-])(?!root@)[\w.+-]{1,64}@(?:github|passkey|(?:[\w-]{1,63}\.)+(?!service\b)[a-zA-Z]{2,63})\b/g,
    "[person]",
  ],
];

const PROBES = {
  "corosync-conf": probe("cat", "--", "/etc/corosync/corosync.conf"),
  "corosync-conf-in-etc-pve": probe("cat", "--", "/etc/pve/corosync.conf"),
  "corosync-quorum": probe("corosync-quorumtool", "-siH"),
  "corosync-stats": probe("corosync-cmapctl", "-m", "stats"),
  "corosync-runtime": probe("corosync-cmapctl", "runtime."),
  "corosync-groups": probe("corosync-cpgtool"),
  "pve-members": probe("cat", "--", "/etc/pve/.members"),
  hosts: probe("cat", "--", "/etc/hosts"),
  addresses: probe("ip", "-json", "address", "show"),
  routes: probe("ip", "-json", "route", "show"),
  packages: probe("dpkg-query", "-W"),
  units: probe(
    "systemctl",
    "show",
    "--property=Id,ActiveState,Result",
    "corosync",
    "pve-cluster",
    "tailscaled",
  ),
  tailscale: probe("tailscale", "status", "--json"),
  "tailscale-settings": probe("tailscale", "debug", "prefs"),
  "log-corosync": journal("-t", "corosync"),
  "log-pve-cluster": journal("-u", "pve-cluster"),
  "log-tailscaled": journal("-u", "tailscaled"),
  "log-tailmox": probe("tail", "-n", "300", "--", "/var/log/tailmox.log"),
};

function probe(...argv: [string, ...string[]]): Probe {
  return { argv, seconds: 15 };
}

function journal(...which: readonly string[]): Probe {
  return probe("journalctl", "--no-pager", ...which, "--since=-1d", "-n", "3000");
}
