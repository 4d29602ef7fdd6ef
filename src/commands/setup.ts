import { z } from "zod";
import { typedCommand } from "../cli/argv.ts";
import { defineCommand, type Flags, type Given, readFlags } from "../cli/command.ts";
import { duration, readAuthKey, readSecretFile, riskFlag } from "../cli/flags.ts";
import { assertRoot, errorLines } from "../cli/report-error.ts";
import { type CommandContext, changeHere, type Done, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import { apiFlags, hasCredentials } from "../cli/tailnet-flags.ts";
import { UP_RISKS, upFlags } from "../cli/up-flags.ts";
import { readPasswords, upHere } from "../cli/up-here.ts";
import { UserError } from "../errors.ts";
import { counted, wrap } from "../format.ts";
import { recordApprovedSubnets } from "../guest-network/index.ts";
import { asSetup } from "../host/advised.ts";
import type { Host } from "../host/host.ts";
import { quote } from "../host/ssh.ts";
import type { Passwords } from "../links/index.ts";
import { logInOverSsh, parseTarget } from "../membership/index.ts";
import { assertSiteHosts } from "../membership/up/site.ts";
import { RISKS } from "../membership/up/types.ts";
import { parseWebhooks } from "../monitor/index.ts";
import { readLocalNode } from "../pve/node.ts";
import { type ClusterStatus, isAlone, type Membership } from "../pve/types.ts";
import { protectionAfterJoin } from "../setup/before-join.ts";
import { briefProgress, isInFull, joinProgress } from "../setup/brief.ts";
import { REPLACE_POOL } from "../setup/disks.ts";
import { ownSubnets } from "../setup/guest-network.ts";
import { type KernelOutcome, offerKernel } from "../setup/kernel.ts";
import { outageNotes } from "../setup/outage.ts";
import { completeCluster, inspectStages, overviewLines, STAGES, type StageReport } from "../setup/setup.ts";
import { asDryRun, type Setup } from "../setup/stage.ts";
import { laterTestLines } from "../setup/test-failover.ts";
import { ownLoginServer } from "../tailnet/cli/login.ts";
import { DEFAULT_TAG, readTailnet } from "../tailnet/cli/tailnet.ts";
import { keepTriedKernel } from "../upgrade/index.ts";
import { openTailnet, type Tailnet } from "./setup-tailnet.ts";

const STAGE_IDS = STAGES.map(({ id }) => id);

// The errors of `up` advise its flags, so all that concern one host work here too.
const { staging, toLan, webOnly, webLater, service, join, ...shared } = upFlags;

const setupFlags = {
  join,
  qdevice: [
    "--qdevice <HOST>",
    "SSH destination of a Debian machine at a third site, which becomes the QDevice host",
    z.string().optional(),
  ],
  webhookFile: [
    "--webhook-file <FILE>",
    "file with the webhook URLs that receive alerts, one per line",
    z.string().optional(),
  ],
  skip: [
    "--skip <STAGE...>",
    "leave out these stages (see below)",
    z.array(z.enum(STAGE_IDS, `expected one of: ${STAGE_IDS.join(", ")}`)).default([]),
  ],
  bootTimeout: [
    "--boot-timeout <TIME>",
    "how long a guest may take to boot in the test failover (default: 3m)",
    duration("1s", "1h").optional(),
  ],
  ...apiFlags,
  ...shared,
  site: ["--site <NAME>", "name of this host's site (default: site1, site2 and so on)", shared.site[2]],
  acceptRisk: riskFlag({
    ...UP_RISKS,
    guest: "the QDevice host is a guest of this cluster, so its vote fails together with its node",
    qdisc: "replace traffic shaping that another program has set on tailscale0",
    [REPLACE_POOL]: "replace a node's empty thin pool by a ZFS pool, so that it can take replicas from ZFS",
    "subnet-router": "let the tailnet's rules for guests also open a LAN that a subnet router serves",
    "missing-data":
      "no longer needed, because the test always runs guests without data that the other node lacks",
  }),
  yes: ["--yes", "confirm every plan, and take the default answers"],
} as const satisfies Flags;
type SetupFlags = Given<typeof setupFlags>;

export const setupCommand = defineCommand({
  name: "setup",
  summary: "Guide you from a Proxmox host to a cluster with a tested failover.",
  flags: setupFlags,
  help: `Run this on each host. On the first, it prepares the tailnet and creates the
cluster. On the next, it joins, and then offers what the cluster still lacks:

${wrap(STAGE_IDS.join(", "), "  ", "  ").join("\n")}

You accept or change one list of these stages, and then confirm one plan.
With --dry-run or --verbose, the plans have every step and detail.
You can stop at any time. Run it again, on any node, to see what is missing.

Without a terminal, add --yes. A stage whose setting is already "off" stays off
(tailmox help settings).
More: tailmox help quick-start, tailmox help setup-stages

Examples:
  tailmox setup
      on the first host
  tailmox setup --join pve1
      on the next host
  tailmox setup --dry-run
      show what is missing, and change nothing
  tailmox setup --yes --create --credentials token --site home
      on the first host, without questions
  tailmox setup --yes --join pve1 --credentials token --password-file password \\
      --qdevice root@vps.example.com --webhook-file webhook --skip guest-network`,
  async run(flags) {
    assertSiteHosts(flags.site, []);
    if (flags.qdevice !== undefined) parseTarget(flags.qdevice);
    assertRoot();
    const authKey = await readAuthKey(flags);
    const passwords = await readPasswords(flags);
    const webhooks =
      flags.webhookFile === undefined
        ? undefined
        : parseWebhooks(await readSecretFile(flags.webhookFile, "--webhook-file"));
    return changeHere("tailmox setup", flags, (context) =>
      asSetup(() => setUp(flags, { authKey, passwords, webhooks }, context)),
    );
  },
});

interface Secrets {
  readonly authKey: string | undefined;
  readonly passwords: Passwords;
  readonly webhooks: readonly string[] | undefined;
}

async function setUp(flags: SetupFlags, secrets: Secrets, given: CommandContext): Promise<Done> {
  const guide = flags.yes || flags.dryRun ? undefined : given.guide;
  const progress = isInFull(flags) ? given.progress : briefProgress(given);
  const context = { ...given, progress, guide, ask: given.guide };
  const { host, screen } = context;
  const say = (...lines: readonly string[]) => screen.say(lines.join("\n"));
  // This refuses a machine that is no Proxmox host before the tailnet is changed.
  await readLocalNode(host);
  const cluster = await openOwnCluster(context);
  // `upHere` repairs a host whose /etc/pve is down after a rename or an interrupted run, or else reports that.
  const [own, before] = await Promise.all([readTailnet(host), cluster.membership().catch(() => undefined)]);
  if (before && isAlone(before)) {
    if (!flags.dryRun) await keepTriedKernel(host, progress);
    const kernel = await offerKernel({ cluster, guide, ui: context, say, isDryRun: flags.dryRun });
    if (kernel) return beforeReboot(cluster.here.name, before, kernel);
  }
  const login =
    own.kind === "answers" && !["NeedsLogin", "NoState"].includes(own.status.state) ? own : undefined;
  const loginServer = flags.loginServer ?? ownLoginServer(login?.prefs.loginServer);
  const mayOpenLans = flags.acceptRisk.includes("subnet-router");
  const tailnet = await openTailnet({ ...flags, loginServer, mayOpenLans }, context);

  const isTagged = login?.status.self.tags.includes(flags.tag) === true;
  const isPrepared = isTagged || flags.join !== undefined || secrets.authKey !== undefined;
  let isFirst = false;
  if (!isTagged && (hasCredentials(flags) || (!isPrepared && guide))) {
    screen.say(["== Tailnet", ...wrap(TAILNET_PURPOSE, "", "")].join("\n"));
    const subnets = await ownSubnets(cluster);
    const routes = login?.prefs.advertisedRoutes ?? [];
    isFirst = (await tailnet.prepare({ subnets, routes })) && flags.join === undefined;
    screen.say("\n== Cluster");
  }
  const needsKey = !login && secrets.authKey === undefined && !flags.dryRun;
  // The nodes of a LAN cluster all log in with one key.
  const authKey = needsKey
    ? await tailnet.keysFor(flags.tag, before?.kind === "member")?.()
    : secrets.authKey;
  const forUp = {
    ...readFlags({ staging, toLan, webOnly, webLater, service }, {}),
    ...flags,
    loginServer: login ? flags.loginServer : tailnet.loginServer(),
    create: flags.create || isFirst,
    acceptRisk: RISKS.filter((risk) => flags.acceptRisk.includes(risk)),
  };
  let qdeviceHost: Promise<Host> | undefined;
  const applying: Setup = {
    cluster,
    guide,
    tailnet,
    ui: context,
    options: {
      ...flags,
      dryRun: false,
      // A script that leaves out the QDevice has decided about the votes.
      skip: !guide && flags.skip.includes("qdevice") ? [...flags.skip, "primary-site"] : flags.skip,
      webhooks: secrets.webhooks,
      acceptRisks: flags.acceptRisk,
      loginTimeoutMs: flags.loginTimeout,
    },
    say,
    fail(error) {
      screen.fail();
      screen.say(errorLines(error).slice(0, -1).join("\n"));
    },
    reach(destination) {
      // The stage is planned twice, and each login may ask for a password.
      qdeviceHost ??= logInOverSsh(host, parseTarget(destination), context);
      return qdeviceHost;
    },
  };
  // In a dry run this tailnet is behind the closed gate already, and shows how its policy would change.
  const setup = flags.dryRun ? { ...asDryRun(applying), tailnet } : applying;
  const joined = await upHere(
    isInFull(flags) ? context : { ...context, progress: joinProgress(progress) },
    forUp,
    { authKey, passwords: secrets.passwords, admin: tailnet },
    { beforeJoin: (joining) => protectionAfterJoin(joining.host, joining), offersStartLater: true },
  ).catch(async (error: unknown) => {
    // A node that has a problem at the moment still learns what is done and what is missing.
    const isWorthListing = before?.kind === "member" && before.cluster.members.length > 1 && isTagged;
    if (isWorthListing && error instanceof UserError && error.exitCode !== 3) {
      screen.fail();
      setup.say("", ...overviewLines(await inspectStages(setup).catch(() => [])));
    }
    throw error;
  });
  const { node, cluster: status, outcome, web, tailnet: address } = joined.result;
  const about = { node, cluster: status?.name ?? null };
  if (!status || outcome === "dry run")
    return {
      outcome: "dry run",
      result: { outcome: "dry run", ...about, stages: [], next: null },
      lines: ["", DRY_RUN],
    };
  const lines = [
    `Web interface: ${web?.url ?? `https://${address?.address}:8006`}`,
    ...joined.advice.timeouts.flatMap((line) => wrap(line, "", "")),
  ];
  const pasted = tailnet.pastedSubnets();
  if (pasted.length > 0) await recordApprovedSubnets(await openOwnCluster(context), pasted);
  // Unlike the tailnet name, the hostname may fit several devices.
  const device = address?.dnsName.split(".")[0] || (address?.address ?? node);
  if (status.members.length === 1) return firstNode(about, nextCommand(device, flags, tailnet), lines);
  // The host may have been renamed for the join.
  const shown = new Map<string, StageReport>();
  const stages = await completeCluster({ ...setup, cluster: await openOwnCluster(context) }, shown);
  const notes = flags.dryRun ? [] : await outageNotes(await openOwnCluster(context));
  return closing(status, about, stages, shown, [...lines, ...notes], flags.dryRun);
}

const TAILNET_PURPOSE =
  "The hosts reach each other through your tailnet. Its policy needs a tag and rules for them, once for the cluster.";

function nextCommand(device: string, { tag }: SetupFlags, tailnet: Tailnet): string {
  const server = tailnet.loginServer();
  const flags = [
    ...(server ? ["--login-server", server] : []),
    ...(tag === DEFAULT_TAG ? [] : ["--tag", tag]),
  ];
  return ["tailmox setup --join", device, ...flags.map(quote)].join(" ");
}

function beforeReboot(node: string, membership: Membership, outcome: KernelOutcome): Done {
  const cluster = membership.kind === "member" ? membership.cluster.name : null;
  const next = `tailmox ${typedCommand()}`;
  const reboot =
    outcome === "rebooting" ? [`${node} reboots in 10 s.`] : [`Next, reboot ${node}:`, "  reboot"];
  return {
    outcome,
    result: { outcome, node, cluster, stages: [], next },
    lines: ["", ...reboot, "When it is back, continue with:", `  ${next}`],
  };
}

function firstNode(
  about: { node: string; cluster: string | null },
  next: string,
  lines: readonly string[],
): Done {
  const outcome = "needs another node";
  return {
    outcome,
    result: { outcome, ...about, stages: [], next },
    lines: [
      "",
      `${about.node} is the only node of "${about.cluster}" so far.`,
      ...lines,
      "",
      "Next, install tailmox on the next host, and run there:",
      `  ${next}`,
    ],
  };
}

function closing(
  { name, members }: ClusterStatus,
  about: object,
  stages: readonly StageReport[],
  shown: ReadonlyMap<string, StageReport>,
  lines: readonly string[],
  dryRun: boolean,
): Done {
  const open = stages.filter(({ state }) => ["missing", "waiting", "failed", "unknown"].includes(state));
  const failed = open.filter(({ state }) => state === "failed" || state === "unknown").map(({ id }) => id);
  const outcome = dryRun ? "dry run" : open.length === 0 ? "complete" : "incomplete";
  const needsOwner = open.some(({ endsByItself }) => !endsByItself);
  const next = needsOwner ? "tailmox setup" : "tailmox status";
  const settled = open.length === 0 ? "is complete" : "finishes by itself after the initial sync";
  const verdict = needsOwner ? `has ${counted(open.length, "stage")} left` : settled;
  return {
    outcome,
    result: { outcome, ...about, stages, next },
    lines: [
      "",
      ...wrap(`The setup of "${name}" (${members.map((one) => one.name).join(", ")}) ${verdict}.`, "", ""),
      ...overviewLines(stages.filter((one) => !Bun.deepEquals(one, shown.get(one.id)))),
      ...laterTestLines(stages),
      "",
      ...lines,
      ...(needsOwner ? ["", `To continue, run on any node: ${next}`] : []),
      ...(dryRun ? [DRY_RUN] : []),
    ],
    failure:
      failed.length === 0
        ? undefined
        : new UserError("E_SETUP", `setup could not complete: ${failed.join(", ")}`, {
            likely: "see the reason for each stage above; the other stages are unaffected",
            fix: "correct the cause, then run tailmox setup again",
          }),
  };
}
