import { z } from "zod";
import { type CommandGroup, changeFlags, defineCommand, readOnlyFlags } from "../cli/command.ts";
import { duration, readSecretFile } from "../cli/flags.ts";
import { assertRoot, printResult } from "../cli/report-error.ts";
import { changeHere, DRY_RUN, openOwnCluster, openReadOnlyHost } from "../cli/run.ts";
import type { Screen } from "../cli/screen.ts";
import { UserError } from "../errors.ts";
import { counted, utcTime, wrap } from "../format.ts";
import { keepSecret, plain } from "../host/log.ts";
import { waitFor } from "../host/run.ts";
import { applySteps } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { channelWarnings } from "../monitor/channel-test.ts";
import { testHeartbeat } from "../monitor/heartbeat.ts";
import { isInstalled, pageOf, provideProgram, readDashboard } from "../monitor/install.ts";
import { askView, type MonitorState, monitorState } from "../monitor/peers.ts";
import { planMonitorOff, planMonitorOn } from "../monitor/switch.ts";
import type { ClusterView } from "../monitor/view.ts";
import { parseWebhooks, testWebhooks, type WebhookTest } from "../monitor/webhooks.ts";
import { whyNoUrl } from "../state/settings/urls.ts";
import { monitorTestCommand } from "./monitor-test.ts";

const onCommand = defineCommand({
  name: "on",
  summary: "Start the monitor on all nodes, or change its settings.",
  flags: {
    webhookFile: [
      "--webhook-file <FILE>",
      "file with the webhook URLs that receive alerts, one per line; - reads standard input",
      z.string().optional(),
    ],
    heartbeat: [
      "--heartbeat <URL>",
      "request this URL every minute while the cluster has quorum and no node is missing; - reads it from standard input, and off disables the heartbeat",
      z.string().optional(),
    ],
    after: [
      "--after <TIME>",
      "how long a problem must last before an alert is sent (default: the current setting, initially 2m)",
      duration("10s", "1h").optional(),
    ],
    ...changeFlags,
  },
  help: `Run this once, on any node. Nodes that are offline or join later follow by
themselves. Each node's dashboard shows the whole cluster, and one node sends
the alerts. They go to root by mail, and to your webhooks: ntfy, Gotify,
Telegram, Discord, Slack, or any service that accepts JSON. A webhook URL is a
secret, so it is read from a file. The file replaces the present webhooks, and
each URL in it gets a test message from every node.

A cluster that has lost power cannot send an alert. To cover that case, give a
--heartbeat URL from a service such as healthchecks.io or Uptime Kuma, and set
it to alert you after 5 minutes without a request. To stop the requests also
while a guest is not protected: tailmox config set heartbeat-covers protection

Examples:
  tailmox monitor on
  tailmox monitor on --webhook-file /root/webhook
  tailmox monitor on --heartbeat https://hc-ping.com/UUID
  tailmox monitor on --after 10m`,
  async run(flags) {
    return changeHere("tailmox monitor on", flags, async ({ host, gate, screen, journal, ask }) => {
      const heartbeat = await checkedHeartbeat(flags);
      const hooks =
        flags.webhookFile === undefined
          ? undefined
          : parseWebhooks(await readSecretFile(flags.webhookFile, "--webhook-file"));
      const dashboard = await readDashboard(host);
      const page = pageOf(dashboard);
      const cluster = await openOwnCluster({ gate, journal });
      const { steps, losses, tested, ...planned } = await planMonitorOn(cluster, dashboard, {
        afterS: flags.after === undefined ? undefined : flags.after / 1000,
        webhooks: hooks,
        heartbeat: heartbeat === undefined ? undefined : [heartbeat].filter(Boolean),
      });
      if (steps.length > 0) {
        const test =
          tested.length > 0 ? [{ title: `send a test message to ${counted(tested.length, "webhook")}` }] : [];
        const plan = {
          command: "monitor on",
          title: "Plan",
          steps: [...steps, ...test],
          losses: [...losses, ...planned.warnings],
        };
        if (!(await agreed(plan, flags, { progress: screen, journal, ask })))
          return { outcome: "dry run", result: { page }, lines: ["", DRY_RUN] };
        if (heartbeat) await assertHeartbeatWorks(heartbeat, screen);
        await provideProgram(host);
        await applySteps(host, steps, screen);
      }
      const tests = flags.dryRun ? [] : await showTests(tested, dashboard.node, screen);
      const isTested = !flags.dryRun && (tested.length > 0 || Boolean(heartbeat));
      const warnings = [
        ...planned.warnings,
        ...(isTested ? await channelWarnings(cluster, tested.length > 0) : []),
      ];
      const verdict =
        steps.length > 0 ? ["", `Dashboard: ${page}`] : [`The monitor is already running: ${page}`];
      return {
        outcome: steps.length > 0 ? "on" : "nothing to do",
        result: { page, webhooks: tests, warnings },
        lines: [...verdict, ...failureLines(tests), ...warningLines(warnings)],
      };
    });
  },
});

function warningLines(warnings: readonly string[]): string[] {
  return warnings.flatMap((warning) => wrap(warning, "!! ", "   "));
}

async function showTests(hooks: readonly string[], node: string, screen: Screen): Promise<WebhookTest[]> {
  if (hooks.length === 0) return [];
  const first = screen.phase("Webhook 1", `sending a test message to ${counted(hooks.length, "webhook")}`);
  const tests = await testWebhooks(hooks, node);
  for (const [index, { server, problem }] of tests.entries()) {
    const phase = index === 0 ? first : screen.phase(`Webhook ${index + 1}`, server);
    if (problem === null) phase.ok(`${server} accepted a test message`);
    else phase.warn(`${server}: ${problem}`);
  }
  return tests;
}

/** A webhook that fails is kept, because its server may only be down for the moment. */
function failureLines(tests: readonly WebhookTest[]): string[] {
  const failed = tests.filter(({ problem }) => problem !== null).length;
  if (failed === 0) return [];
  return [
    `!! The test failed for ${failed} of ${counted(tests.length, "webhook")}, so alerts may not arrive there.`,
    "   Check the URLs, then run: tailmox monitor on --webhook-file FILE",
  ];
}

/** Returns "" for "off". Throws E_USAGE for a value that is not a URL, without quoting it. */
export async function checkedHeartbeat({
  heartbeat,
  webhookFile,
}: Partial<Record<"heartbeat" | "webhookFile", string | undefined>>): Promise<string | undefined> {
  if (heartbeat === undefined) return undefined;
  if (heartbeat === "off") return "";
  if (heartbeat === "-" && webhookFile === "-") {
    throw new UserError("E_USAGE", "--heartbeat and --webhook-file cannot both read standard input", {
      likely: "both were given as -",
      fix: "set one of them now and the other in a second run; the monitor keeps its settings",
    });
  }
  const address = plain(heartbeat === "-" ? await readSecretFile("-", "--heartbeat") : heartbeat).trim();
  keepSecret(address);
  const likely = whyNoUrl(address);
  if (likely === undefined) return address;
  throw new UserError("E_USAGE", "--heartbeat needs a URL or the word off", {
    likely,
    fix: "put the URL in quotes, exactly as the service shows it: --heartbeat 'https://hc-ping.com/UUID'",
  });
}

async function assertHeartbeatWorks(address: string, screen: Screen): Promise<void> {
  const phase = screen.phase("Heartbeat", "sending a test request");
  phase.ok(await testHeartbeat(address));
}

const offCommand = defineCommand({
  name: "off",
  summary: "Stop and remove the monitor on all nodes.",
  flags: {
    forget: ["--purge", "also delete the history, the webhook URLs and the heartbeat URL"],
    ...changeFlags,
  },
  help: `To remove it from only one node, run: tailmox config set monitor.NODE off

Examples:
  tailmox monitor off
  tailmox monitor off --purge`,
  async run(flags) {
    return changeHere("tailmox monitor off", flags, async ({ host, gate, screen, journal, ask }) => {
      const { steps, warnings } = await planMonitorOff(await openOwnCluster({ gate, journal }), flags);
      const lines = warningLines(warnings);
      if (steps.length === 0)
        return {
          outcome: "nothing to do",
          result: { warnings },
          lines: ["The monitor is not installed on this node.", ...lines],
        };
      const plan = { command: "monitor off", title: "Plan", steps, losses: warnings };
      if (!(await agreed(plan, flags, { progress: screen, journal, ask }))) {
        return { outcome: "dry run", result: {}, lines: ["", DRY_RUN] };
      }
      await applySteps(host, steps, screen);
      return { outcome: "off", result: { warnings }, lines };
    });
  },
});

const statusCommand = defineCommand({
  name: "status",
  summary: "Show the dashboard URL, each node's monitor and the open alerts.",
  flags: readOnlyFlags,
  help: `Examples:
  tailmox monitor status
  tailmox monitor status --json`,
  async run(flags) {
    assertRoot();
    const here = openReadOnlyHost(flags);
    const settings = await readDashboard(here);
    const isOn = await isInstalled(here);
    const view = isOn ? await readView(settings.address) : undefined;
    const members = await Promise.all(
      (view?.members ?? []).map(async ({ name, address, here }) => {
        // The view may be a minute old, and another node's monitor may have been started since.
        return { name, state: here ? "on" : await monitorState(address) };
      }),
    );
    const alerts = view?.alerts ?? [];
    const result = view
      ? {
          page: pageOf(settings),
          members: members.map(({ name, state }) => ({ name, monitor: state === "on" })),
          heartbeat: view.heartbeat,
          alerts: alerts.map(({ name, what, repeats, isDismissed }) => ({
            name,
            what,
            repeats,
            dismissed: isDismissed,
          })),
          events: view.events,
        }
      : null;
    const lines = view
      ? [
          `${pageOf(settings)}  ${view.verdict.text}`,
          ...members.map(
            ({ name, state }) =>
              `  ${name}  ${STATE_LABELS[state]}${name === view.heartbeat ? "; sends the heartbeat" : ""}`,
          ),
          ...view.events.slice(0, 5).map(({ time, text }) => `  ${utcTime(time * 1000)} UTC  ${text}`),
          ...(alerts.length > 0 ? ["", "Open alerts:"] : []),
          ...alerts.flatMap(({ name, what, isDismissed }) =>
            wrap(`${name}${isDismissed ? " (dismissed)" : ""}  ${what}`, "  ", "    "),
          ),
        ]
      : [
          isOn
            ? "The monitor is not responding. Check: journalctl -u tailmox-monitor -n 30"
            : "The monitor is not installed on this node. Next: tailmox monitor on",
        ];
    printResult(flags.json, result, lines);
    return view ? 0 : 1;
  },
});

const STATE_LABELS: Readonly<Record<MonitorState, string>> = {
  on: "on",
  starting: "starting; collecting its first data",
  off: "!! off or still starting; to start it: tailmox monitor on",
  silent: "!! not responding; check tailmox status",
};

/** Waits for a monitor that has just started, because it listens only once it has its first data. */
async function readView(address: string): Promise<ClusterView | undefined> {
  await waitFor(STARTS_MS, 500, async () => (await monitorState(address)) === "on");
  return askView(address, 5_000);
}

const STARTS_MS = 15_000;

export const monitorCommands: CommandGroup = {
  name: "monitor",
  summary: "Manage the alerts, the web dashboard and the Prometheus metrics.",
  commands: [statusCommand, onCommand, offCommand, monitorTestCommand],
  usual: "status",
  help: `The monitor never changes the cluster by itself. With HTTPS, root can log in
to Proxmox and run a failover, a failback or a restore from the dashboard.
For details, see tailmox help monitoring.

Examples:
  tailmox monitor on
  tailmox monitor test
  tailmox monitor`,
};
