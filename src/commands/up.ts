import { z } from "zod";
import { changeFlags, defineCommand, type Flags, type Given, type OtherWords } from "../cli/command.ts";
import { clusterName, duration, loginFlags, readAuthKey, readSecretFile, riskFlag } from "../cli/flags.ts";
import { assertRoot, changeHere, type Done, openReadOnlyHost } from "../cli/run.ts";
import { makeScreen } from "../cli/screen.ts";
import { serviceName, tagFlag } from "../cli/tailnet-flags.ts";
import { detailsOf, problemsOf, UserError } from "../errors.ts";
import { counted, wrap } from "../format.ts";
import { isInstalled } from "../health/monitor/install.ts";
import type { Reader } from "../host/host.ts";
import { ownHost } from "../host/local.ts";
import type { Journal } from "../host/log.ts";
import { inTailnetRange } from "../ip.ts";
import { measureAfterJoin } from "../links/bandwidth/after-join.ts";
import { PEER_WAIT_MS } from "../links/discovery/find.ts";
import { parsePasswords } from "../links/discovery/passwords.ts";
import type { Mesh } from "../links/forecast/mesh.ts";
import { checkTimeouts, timeoutsStep } from "../links/tune/after-join.ts";
import { moveBackToLan, type ToLanResult } from "../membership/lan/back-to-lan.ts";
import { moveOntoTailnet } from "../membership/lan/onto-tailnet.ts";
import { setUpWeb } from "../membership/lan/web.ts";
import { upFromController } from "../membership/remote/controller.ts";
import type { ControllerOptions, ControllerResult } from "../membership/remote/hosts.ts";
import { makeConnections, parseTargets, type Target } from "../membership/remote/ssh.ts";
import { assertSiteHosts, siteAdvice, siteFlag } from "../membership/up/site.ts";
import type { LocalFacts, Risk } from "../membership/up/types.ts";
import { type UpResult, up } from "../membership/up/up.ts";
import { openCluster } from "../pve/cluster.ts";
import { awayIn } from "../pve/planned-absence.ts";
import { START_WITHOUT_QUORUM } from "../pve/settings/keys.ts";
import { readLanState } from "../pve/state/lan-move.ts";
import { type ClusterStatus, isCalled } from "../pve/types.ts";
import { applyAfterJoin } from "../settings/change.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { VERSION } from "../version.ts";

const upFlags = {
  ...loginFlags,
  loginTimeout: [
    "--login-timeout <TIME>",
    "how long to wait for a browser login or for device approval",
    duration("5s", "1d").prefault("10m"),
  ],
  web: [
    "--web <MODE>",
    "HTTPS for the web interface: serve (port 443), cert (port 8006) or none; serve and cert publish the hostname permanently (default: the remembered mode, or serve if possible)",
    z.enum(["serve", "cert", "none"], "serve, cert or none").optional(),
  ],
  service: [
    "--service <SERVICE>",
    "advertise this Tailscale Service, such as svc:tailmox, as one name for the web interface of all nodes",
    serviceName.optional(),
  ],
  staging: [
    "--staging",
    "only set up Tailscale and fetch a certificate, and join later; the certificate publishes the hostname permanently (--web none skips it)",
  ],
  // A LAN move runs this on the other nodes.
  webOnly: ["--web-only", ""],
  webLater: ["--web-later", ""],
  toLan: ["--to-lan", "move a cluster from the tailnet back to its original LAN"],
  clusterName: [
    "--cluster-name <NAME>",
    "name of a new cluster, at most 15 characters",
    clusterName.default("tailmox"),
  ],
  site: [
    "--site <NAME>",
    "name of this host's site (default: detected); with HOST arguments, that of the new nodes, or HOST=NAME,HOST=NAME",
    siteFlag.optional(),
  ],
  startWithoutQuorum: [
    "--start-without-quorum <MODE>",
    'which guests with "Start at boot" also start when a node boots without quorum: all, tagged or off (default: ask once; with --yes, leave the setting as it is)',
    START_WITHOUT_QUORUM.schema.optional(),
  ],
  create: [
    "--create",
    "create the cluster on this host, even if no peer is visible or another host would be chosen",
  ],
  without: [
    "--without <NAME...>",
    "create the cluster even though this peer is unreachable or its state is unknown",
    z
      .array(z.string().regex(/^(?:[\w.-]+|fd7a:[\da-f:]+)$/i, "expected a peer's tailnet name or address"))
      .default([]),
  ],
  wait: [
    "--wait <TIME>",
    "how long to wait for another host to create the cluster, finish its join, or authorize this host",
    duration("0s", "1d").prefault("5m"),
  ],
  joinTimeout: [
    "--join-timeout <TIME>",
    "how long a join may take before it is aborted and rolled back",
    duration("10s", "30m").prefault("120s"),
  ],
  renumber: [
    "--renumber",
    "give stopped VMs and containers a free VMID if the cluster already uses theirs, and rename their disks",
  ],
  join: [
    "--join <PEER>",
    "join the cluster of this peer, given by its tailnet name or address",
    z.string().optional(),
  ],
  ...tagFlag,
  acceptRisk: riskFlag<Risk>({
    "lose-ssh": "turn off a Tailscale setting although an SSH session depends on it",
    cgnat: "this host uses 100.64.0.0/10 outside the tailnet, and Tailscale's firewall drops that traffic",
    "router-guest":
      "this host's router, DNS or control server is one of its own guests, and start-without-quorum does not cover it",
    "storage-name": "a storage names a node as its server, and will be reached over the tailnet",
    "firewall-switch": "joining turns this host's firewall on or off, to match the cluster",
    "udp-unproven": "corosync's UDP ports to a peer could not be tested",
    "forecast-red": "the forecast says that the cluster will be unstable on these links",
  }),
  passwordFile: [
    "--password-file <FILE>",
    "file with the root password of a cluster node, as a line HOST=PASSWORD (with --join, just PASSWORD)",
    z.string().optional(),
  ],
  ...changeFlags,
} as const satisfies Flags;

/** `tailmox up` is also the default command. */
export const upCommand = defineCommand({
  name: "up",
  summary: "Create or join a cluster, on this host or on several over SSH.",
  args: "[HOST...]",
  areListValues: arePeers,
  flags: upFlags,
  help: `Checks this host, shows a plan, and asks before it changes anything. If a run
is interrupted, run the command again to resume. On a node that is already in
the cluster, it only completes what is missing.

Without an auth key, tailmox shows a login link and waits for you to open it.
You can also pass the key in the environment variable TAILMOX_AUTH_KEY.

With HOST arguments, tailmox sets up those hosts from your workstation or from
one of them: it copies itself to each host and runs there. It uses your SSH
configuration, and needs root or passwordless sudo. If you list an existing
node, the other hosts join its cluster. If setup fails on one host, the others
are unaffected. Run the command again to resume.

On a node of a LAN cluster, tailmox offers to move the whole cluster to the
tailnet while it keeps running. This needs a reusable auth key, or one browser
login for each node.

See also: tailmox help cluster, tailmox help existing-guests

Examples:
  tailmox up --auth-key-file key root@home.lan root@parents.example.org
      create a cluster of two hosts from this machine
  tailmox up --auth-key-file key --create
      on the first host: create the cluster "tailmox"
  tailmox up --auth-key-file key --password-file peers
      on another host: join; the file peers has a line pve1=PASSWORD
  tailmox up --yes --auth-key-file key --password-file peers
      on all hosts at once: one creates the cluster, the others join in turn
  tailmox up --login-server https://headscale.example.com --auth-key-file key
      use a Headscale server
  tailmox up --dry-run
      show the plan without changing anything`,
  async run(flags, hosts) {
    assertSiteHosts(flags.site, parseTargets(hosts));
    const authKey = await readAuthKey(flags);
    if (hosts.length > 0) return upOnAll(parseTargets(hosts), flags, authKey);
    assertRoot();
    const text =
      flags.passwordFile === undefined ? "" : await readSecretFile(flags.passwordFile, "--password-file");
    const passwords = parsePasswords(text, flags.join);
    return changeHere("tailmox up", flags, async (context) => {
      const { host, screen: progress, gate, journal, ask } = context;
      const here = await ownHost(gate, journal);
      const ui = { progress, gate, journal, ask };
      if (flags.toLan) return toLanResult(await moveBackToLan(here, flags, ui));
      const options = {
        ...flags,
        version: VERSION,
        authKey,
        passwords,
        acceptRisks: flags.acceptRisk,
        loginTimeoutMs: flags.loginTimeout,
        // Other hosts may be starting right now. With --create, the wait is only for the network map to arrive.
        peerWaitMs: flags.create ? 3_000 : PEER_WAIT_MS,
        waitMs: flags.wait,
        joinTimeoutMs: flags.joinTimeout,
      };
      if (flags.webOnly) {
        const result = await setUpWeb(here, options, ui);
        return { outcome: result.outcome, result, lines: [] };
      }
      const isOnLan = !flags.staging && flags.join === undefined && (await readLanState(here, here.name));
      const moved = isOnLan && (await moveOntoTailnet(here, { ...options, flags: formatFlags(flags) }, ui));
      if (moved && !moved.isDone) return plannedMove(moved.own);
      const ownCluster = openCluster(here);
      const fits = (member: Reader, mesh: Mesh) =>
        timeoutsStep(ownCluster, member, mesh, { journal, progress: makeScreen(process.stderr) });
      const { mesh, ...end } = await up(host, options, { progress, ask, journal, fitTimers: fits });
      const result: UpResult = moved ? { ...end, outcome: "changed", changed: true } : end;
      const cluster = tunableCluster(result);
      const timers =
        cluster && (await checkTimeouts(ownCluster, { mesh, node: result.node, status: cluster }, ui));
      const bandwidth =
        cluster && result.outcome === "joined"
          ? await measureAfterJoin(ownCluster, { node: result.node, status: cluster }, ui)
          : [];
      if (result.cluster && (result.changed || flags.web) && !flags.dryRun && !flags.staging)
        await applyAfterJoin(ownCluster, ui);
      const sites = result.cluster && result.changed ? await siteAdvice(here) : [];
      const advice = [...sites, ...(timers?.lines ?? []), ...bandwidth];
      if (result.outcome === "joined" && !(await isInstalled(here)))
        advice.push("For alerts and a dashboard: tailmox monitor on");
      return {
        outcome: result.outcome,
        result: {
          ...result,
          ...(timers && { timers: { outcome: timers.outcome, changes: timers.changes } }),
        },
        lines: closing(result, advice, journal, Boolean(moved)),
      };
    });
  },
});

/** These flags are refused with HOST arguments. */
const LOCAL_FLAGS = ["--create", "--join", "--password-file", "--to-lan"];

/**
 * Whether the further words in `--without old older` are peers. Taking a host for a peer would set up this machine in
 * its place, so there must be evidence.
 */
async function arePeers(words: readonly string[], { args, flags }: OtherWords): Promise<boolean> {
  if (flags.some((flag) => LOCAL_FLAGS.includes(flag))) return true;
  const hasUsers = args.length > 0 && args.every((host) => host.includes("@"));
  if (hasUsers && words.every((word) => !word.includes(".") || inTailnetRange(word))) return true;
  const tailnet = await readTailnet(openReadOnlyHost({ json: false, verbose: false, logFile: undefined }));
  const peers = tailnet.kind === "answers" ? tailnet.status.peers : [];
  return words.every((word) => {
    const named = peers.filter((peer) => isCalled({ ...peer, address: peer.address ?? "" }, word));
    return named.length > 0 && named.every(({ online }) => !online);
  });
}

function plannedMove({ node, facts }: LocalFacts): Done {
  const about = { node: node.name, pve: node.pve.version, host: facts };
  const result: UpResult = { ...about, outcome: "dry run", changed: true, peers: [] };
  return { outcome: result.outcome, result, lines: ["", "Dry run: nothing was changed."] };
}

function toLanResult(result: ToLanResult): Done {
  const messages = {
    changed:
      "The cluster runs on its LAN again. To revert the remaining changes, run on each node: tailmox undo",
    "nothing to do": "Nothing to do: the cluster already runs on its LAN.",
    "dry run": "Dry run: nothing was changed.",
  };
  return { outcome: result.outcome, result, lines: ["", ...wrap(messages[result.outcome], "", "")] };
}

/** Runs `up HOST...` from this machine, which need not be a Proxmox host. Each host keeps its own log. */
async function upOnAll(
  targets: readonly Target[],
  flags: Given<typeof upFlags>,
  authKey: string | undefined,
): Promise<number> {
  const wrong = (["join", "create", "passwordFile"] as const).find((name) => flags[name]);
  if (wrong !== undefined) {
    throw new UserError("E_USAGE", `${upFlags[wrong][0].split(" ")[0]} cannot be used with HOST arguments`, {
      likely: "when hosts are listed, tailmox chooses which one creates the cluster, and needs no passwords",
      fix: "omit the option; to add hosts to an existing cluster, also list one of its nodes",
    });
  }
  if (flags.toLan) {
    throw new UserError("E_USAGE", "--to-lan cannot be used with HOST arguments", {
      likely: "it moves the whole cluster of the node on which it runs",
      fix: "on a cluster node, run: tailmox up --to-lan",
    });
  }
  const connections = makeConnections();
  const logFile = process.getuid?.() === 0 ? flags.logFile : undefined;
  const { loginTimeout, wait, joinTimeout } = flags;
  const options: ControllerOptions = {
    ...flags,
    targets,
    authKey,
    version: VERSION,
    flags: formatFlags(flags),
    upMs: loginTimeout + wait + joinTimeout + 5 * 60_000,
  };
  return changeHere(
    "tailmox up",
    { ...flags, logFile },
    async ({ host, screen, journal, ask }) => {
      const ui = { progress: screen, together: screen.together, journal, ask };
      return controllerResult(await upFromController(host, connections, options, ui), flags.dryRun);
    },
    { isTailnetOnly: true },
  );
}

/** The controller sets these flags for each host itself. */
const NOT_PASSED: readonly string[] = [
  ...["authKeyFile", "authKey", "staging", "create", "join", "passwordFile", "site"],
  ...Object.keys(changeFlags),
];

/** Turns parsed flags back into arguments for `tailmox up` on another host. */
export function formatFlags(flags: Partial<Given<typeof upFlags>>): string[] {
  return Object.entries(flags).flatMap(([name, value]) => {
    const [word = ""] = upFlags[name as keyof typeof upFlags][0].split(" ");
    if (NOT_PASSED.includes(name) || value === undefined || value === false) return [];
    if (value === true) return [word];
    if (Array.isArray(value)) return value.map((one) => `${word}=${one}`);
    // All numeric flags are durations in milliseconds.
    return [`${word}=${typeof value === "number" ? `${value}ms` : value}`];
  });
}

function controllerResult({ hosts, cluster, sites = [] }: ControllerResult, dryRun: boolean): Done {
  const failed = hosts.flatMap(({ host, error }) => (error ? [{ host, error }] : []));
  const isUnchanged = hosts.every(({ outcome }) => outcome === "nothing to do");
  const reasons = failed.flatMap(({ host, error }) =>
    problemsOf(error).flatMap(({ message, likely, fix }) => [
      "",
      ...wrap(`${host}: ${message}`, "!! ", "   "),
      ...wrap(likely, "   Likely: ", "           "),
      ...wrap(fix, "   Fix: ", "        "),
    ]),
  );
  const all = failed.map(({ host }) => host).join(", ");
  return {
    outcome: failed.length > 0 ? "failed" : isUnchanged ? "nothing to do" : "changed",
    result: {
      cluster: cluster ?? null,
      hosts: hosts.map(({ error, ...host }) => ({
        ...host,
        ...(error && {
          error: { ...detailsOf(error), problems: problemsOf(error).map(detailsOf) },
        }),
      })),
    },
    lines: [
      "",
      ...(dryRun ? ["Dry run: nothing was changed."] : summarize(hosts, cluster, sites, isUnchanged)),
      ...reasons,
    ],
    failure:
      failed.length === 0
        ? undefined
        : new UserError(
            "E_SEAT_HOSTS",
            `setup failed on ${failed.length} of ${counted(hosts.length, "host")}: ${all}`,
            {
              likely: "see the reason for each host above; the other hosts are unaffected",
              fix: "fix those errors, then run the same command again to resume",
            },
          ),
  };
}

function summarize(
  hosts: ControllerResult["hosts"],
  cluster: ControllerResult["cluster"],
  sites: readonly string[],
  isUnchanged: boolean,
): readonly string[] {
  const staged = hosts.filter(({ outcome }) => outcome === "staged").map(({ host }) => host);
  if (staged.length > 0)
    return [`In the tailnet: ${staged.join(", ")}.`, "Next: run the same command without --staging"];
  if (!cluster) return [];
  const { name, members } = cluster;
  const size = counted(members.length, "node");
  const all = members.map((member) => member.name).join(", ");
  return [
    ...wrap(`${isUnchanged ? "Nothing to do: " : ""}"${name}" has ${size}: ${all}.`, "", ""),
    `Web interface: https://${members[0]?.link0}:8006`,
    ...(isUnchanged ? [] : sites).flatMap((line) => wrap(line, "", "")),
    "Next, on any node: tailmox status",
  ];
}

/**
 * Returns the cluster if its timeouts can be checked, which needs several nodes and none of them offline on purpose.
 */
function tunableCluster({ outcome, cluster }: UpResult): ClusterStatus | undefined {
  if (outcome === "dry run" || outcome === "staged" || !cluster) return undefined;
  return cluster.members.length > 1 && awayIn(cluster).length === 0 ? cluster : undefined;
}

function closing(result: UpResult, timers: readonly string[], { path }: Journal, isMoved: boolean): string[] {
  const log = path === undefined ? "" : `     Log: ${path}`;
  const { node, cluster, outcome, tailnet, web } = result;
  if (outcome === "staged") {
    const where = cluster ? `and in the cluster "${cluster.name}"` : "but not in a cluster yet";
    return ["", `${node} is in the tailnet, ${where}.`, `Next: tailmox up${log}`];
  }
  if (outcome === "dry run" || !cluster) return ["", "Dry run: nothing was changed."];
  const messages: Record<Exclude<UpResult["outcome"], "dry run" | "staged">, string> = {
    "nothing to do": `Nothing to do: ${node} is already in the cluster "${cluster.name}".`,
    changed: isMoved
      ? `"${cluster.name}" runs over the tailnet.`
      : `${node} is a node of the cluster "${cluster.name}".`,
    created: `${node} is the first node of the new cluster "${cluster.name}".`,
    joined: `${node} has joined the cluster "${cluster.name}".`,
  };
  const next = outcome === "created" || isMoved ? "tailmox up on the next host" : "tailmox status";
  const url = web?.url ?? (tailnet && `https://${tailnet.address}:8006`) ?? "";
  const about = timers.flatMap((line) => wrap(line, "", ""));
  return ["", messages[outcome], `Web interface: ${url}`, ...about, `Next: ${next}${log}`];
}
