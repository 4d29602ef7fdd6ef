import type { Cluster } from "../cluster/cluster.ts";
import { gather, type Probe } from "../host/gather.ts";
import type { Reader } from "../host/host.ts";
import { redact } from "../host/log.ts";
import { unix } from "../host/unix-text.ts";
import { LOCAL_CONF, MASTER_CONF } from "../pve/corosync/files.ts";
import { QUORUM_QUERY, STATS_QUERY } from "../pve/corosync/runtime.ts";
import { stateProbes } from "../state/registry/clean-up.ts";
import { VERSION } from "../version.ts";
import { type Diagnosis, diagnoseCluster } from "./doctor.ts";

interface SupportFiles {
  /** The texts by their paths in the archive. */
  readonly files: Record<string, string>;
  /** The nodes whose data is included. */
  readonly members: readonly string[];
  /** The nodes that tailmox could not log in to. */
  readonly missing: readonly string[];
}

/** Collects the findings, and each node's versions, state and logs, without secrets. It changes nothing. */
export async function collectSupportFiles(cluster: Cluster): Promise<SupportFiles> {
  const diagnosis = await diagnoseCluster(cluster, 10_000);
  const { inspection } = diagnosis;
  const shells = inspection?.shells ?? new Map([["this-host", cluster.here]]);
  const texts = await Promise.all([...shells].map(([name, shell]) => textsOf(name, shell)));
  return {
    files: Object.fromEntries([...summaryOf(diagnosis), ...texts.flat()]),
    members: [...shells.keys()],
    missing: (inspection?.facts.members ?? []).map(({ name }) => name).filter((name) => !shells.has(name)),
  };
}

function summaryOf({ findings, lines }: Diagnosis): [string, string][] {
  const version: [string, string] = ["tailmox.txt", `tailmox ${VERSION}\n`];
  const json = JSON.stringify(
    findings,
    (_, value: unknown) => (typeof value === "function" ? undefined : value),
    1,
  );
  return [version, ["doctor.txt", clean(`${lines.join("\n")}\n`)], ["findings.json", clean(`${json}\n`)]];
}

/** Returns one file for each answer of a node. State files that do not exist are left out. */
async function textsOf(name: string, reader: Reader): Promise<[string, string][]> {
  const read = await gather(reader, { ...PROBES, ...stateProbes() }, 40_000);
  return [...(read?.answers ?? [])]
    .filter(([probe, { exitCode }]) => exitCode === 0 || !probe.startsWith("state-"))
    .map(([probe, { stdout }]) => [`${name}/${probe}.txt`, clean(stdout)]);
}

/** Removes secrets and the identities of tailnet users from a text. */
export function clean(text: string): string {
  return HIDDEN.reduce((left, [pattern, replacement]) => left.replace(pattern, replacement), redact(text));
}

const HIDDEN: readonly (readonly [pattern: RegExp, replacement: string])[] = [
  // Anybody who opens a login URL can log the host in, and tailscaled logs it (docs/dev/facts/tailscale.md#login).
  [/("AuthURL": *)"[^"]*"/g, '$1"[secret]"'],
  [/\bhttps?:\/\/[^\s"\\/]+\/(?:a|register)\/[^\s"\\]+/g, "[secret]"],
  // corosync.conf may contain the cluster's key. corosync accepts spaces on both sides of the colon.
  [unix(/((?:^|\\n)[ \t]*key[ \t]*:)[^\n\\]*/gm), "$1 [secret]"],
  // These fields name the users of the tailnet. A personal tailnet is also named after its owner.
  [/("(?:LoginName|DisplayName|ProfilePicURL|ProfileName|OperatorUser)": *)"[^"]*"/g, '$1"[person]"'],
  [/("CurrentTailnet": *\{\s*"Name": *)"[^"]*"/g, '$1"[person]"'],
  // Users also appear in logs, where root@HOST and systemd units must not match. The pattern starts only at the
  // beginning of a word, because matching would otherwise take minutes.
  [
    /(?<![\w.+-])(?!root@)[\w.+-]{1,64}@(?:github|passkey|(?:[\w-]{1,63}\.)+(?!service\b)[a-zA-Z]{2,63})\b/g,
    "[person]",
  ],
];

const PROBES = {
  "corosync-conf": probe("cat", "--", LOCAL_CONF),
  "corosync-conf-in-etc-pve": probe("cat", "--", MASTER_CONF),
  "corosync-quorum": probe(...QUORUM_QUERY),
  "corosync-stats": probe(...STATS_QUERY),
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
