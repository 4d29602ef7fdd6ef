import { defineCommand, type Given, type OtherWords } from "../cli/command.ts";
import { readAuthKey } from "../cli/flags.ts";
import { assertRoot } from "../cli/report-error.ts";
import { changeHere, type Done, DRY_RUN, openReadOnlyHost } from "../cli/run.ts";
import { formatFlags, upFlags } from "../cli/up-flags.ts";
import { readPasswords, upHere, upOptions } from "../cli/up-here.ts";
import { isCalled } from "../cluster/peers.ts";
import { detailsOf, problemsOf, UserError } from "../errors.ts";
import { counted, wrap } from "../format.ts";
import { ownHost } from "../host/local.ts";
import type { Journal } from "../host/log.ts";
import { inTailnetRange } from "../ip.ts";
import { moveBackToLan, type ToLanResult } from "../membership/lan/back-to-lan.ts";
import { setUpWeb } from "../membership/lan/web.ts";
import { upFromController } from "../membership/remote/controller.ts";
import type { ControllerOptions, ControllerResult } from "../membership/remote/hosts.ts";
import { makeConnections, parseTargets, type Target } from "../membership/remote/ssh.ts";
import { assertSiteHosts } from "../membership/up/site.ts";
import type { UpResult } from "../membership/up/up.ts";
import { isInstalled } from "../monitor/install.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { VERSION } from "../version.ts";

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

See also: tailmox help cluster, tailmox help existing-guests,
tailmox help lan-cluster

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
    const passwords = await readPasswords(flags);
    return changeHere("tailmox up", flags, async (context) => {
      if (flags.toLan)
        return toLanResult(await moveBackToLan(await ownHost(context.gate, context.journal), flags, context));
      if (flags.webOnly) {
        const here = await ownHost(context.gate, context.journal);
        const result = await setUpWeb(here, upOptions(flags, { authKey, passwords }), context);
        return { outcome: result.outcome, result, lines: [] };
      }
      const { result, advice, isMoved } = await upHere(context, flags, { authKey, passwords });
      const monitor =
        result.outcome === "joined" && !(await isInstalled(context.host))
          ? ["For alerts and a dashboard: tailmox monitor on"]
          : [];
      const lines = closing(
        result,
        [...advice.sites, ...advice.timeouts, ...advice.bandwidth, ...monitor],
        context.journal,
        isMoved,
      );
      return { outcome: result.outcome, result, lines };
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

function toLanResult(result: ToLanResult): Done {
  const messages = {
    changed:
      "The cluster runs on its LAN again. To revert the remaining changes, run on each node: tailmox undo",
    "nothing to do": "Nothing to do: the cluster already runs on its LAN.",
    "dry run": DRY_RUN,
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
  if (flags.rename !== undefined) {
    throw new UserError("E_USAGE", "--rename cannot be used with HOST arguments", {
      likely: "it renames the host on which it runs",
      fix: `on that host, run: tailmox up --rename ${flags.rename}`,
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
    lines: ["", ...(dryRun ? [DRY_RUN] : summarize(hosts, cluster, sites, isUnchanged)), ...reasons],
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

function closing(result: UpResult, timers: readonly string[], { path }: Journal, isMoved: boolean): string[] {
  const log = path === undefined ? "" : `     Log: ${path}`;
  const { node, cluster, outcome, tailnet, web } = result;
  if (outcome === "staged") {
    const where = cluster ? `and in the cluster "${cluster.name}"` : "but not in a cluster yet";
    return ["", `${node} is in the tailnet, ${where}.`, `Next: tailmox up${log}`];
  }
  if (outcome === "dry run" || !cluster) return ["", DRY_RUN];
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
