import { messageOf, throwAll, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import type { ShownPlan } from "../../host/plan.ts";
import type { Program } from "../../host/program.ts";
import { type Consent, type Phase, SILENT_PHASE, type Together, type Ui } from "../../host/ui.ts";
import type { LocalNode } from "../../pve/node.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";
import { siteFlagFor } from "../up/site.ts";
import type { StartChoice } from "../up/start-offer.ts";
import { planThere, type RemoteResult, type RemoteRun } from "./remote-up.ts";
import type { Target } from "./ssh.ts";

export interface ControllerOptions extends StartChoice, Consent {
  readonly targets: readonly Target[];
  /** The flags of `tailmox up` that are passed on to each host. */
  readonly flags: readonly string[];
  readonly authKey: string | undefined;
  readonly tag: string;
  readonly site?: string | undefined;
  readonly staging: boolean;
  /** How long `tailmox up` may take on one host. */
  readonly upMs: number;
  readonly version: string;
}

/** The outcome for one host. It is part of the output of --json. */
interface HostResult {
  /** The host as the user named it. */
  readonly host: string;
  readonly outcome: "nothing to do" | "changed" | "created" | "joined" | "staged" | "dry run" | "failed";
  readonly error?: UserError;
}

export interface ControllerResult {
  readonly hosts: readonly HostResult[];
  /** Undefined if none of the hosts is in a cluster. */
  readonly cluster: ClusterStatus | undefined;
  /** Sentences about its sites. */
  readonly sites?: readonly string[];
}

export type ControllerUi = Ui & Together;

/** One of the listed hosts, with a root connection to it. */
export interface RemoteHost {
  readonly name: string;
  readonly host: Host;
  readonly node: LocalNode;
  readonly membership: Membership;
  readonly program: Program;
  /** Whether it already has the same tailmox binary as the controller. */
  readonly isReady: boolean;
  /** It is in the tailnet, but lacks firewall rules. They are part of the plan for Tailscale, at which a dry run ends. */
  readonly isFiltered: boolean;
  /** Its tailnet address, once it is logged in with the tag. */
  readonly address: string | undefined;
}

export type InTailnet = RemoteHost & { readonly address: string };

export interface Controller {
  readonly options: ControllerOptions;
  readonly ui: ControllerUi;
  end(name: string, outcome: HostResult["outcome"]): void;
  fail(name: string, error: unknown): void;
  endOf(name: string): HostResult;
  ends(): HostResult[];
  /** The warnings that have been shown, each with the name of its host. */
  readonly shownWarnings: Set<string>;
  /**
   * Runs `work` on several hosts at once, with a progress line for each. Returns the results of those that succeeded.
   */
  onAll<H extends { readonly name: string }, T>(
    hosts: readonly H[],
    activity: string,
    work: (host: H, phase: Phase) => Promise<readonly [result: T, message: string]>,
  ): Promise<T[]>;
}

export function createController(options: ControllerOptions, ui: ControllerUi): Controller {
  const ends = new Map<string, HostResult>();
  const endOf = (host: string): HostResult => ends.get(host) ?? { host, outcome: "nothing to do" };
  const fail = (host: string, cause: unknown) => {
    const error =
      cause instanceof UserError
        ? cause
        : new UserError("E_INTERNAL", messageOf(cause), {
            likely: "a bug in tailmox, or unexpected output from another program",
            fix: "please report this with the log",
            cause,
          });
    ends.set(host, { host, outcome: "failed", error });
  };
  return {
    options,
    ui,
    fail,
    end: (host, outcome) => ends.set(host, { host, outcome }),
    endOf,
    shownWarnings: new Set(),
    ends: () => options.targets.map(({ name }) => endOf(name)),
    async onAll(hosts, activity, work) {
      if (hosts.length === 0) return [];
      assertNotStopped();
      const lines = ui.together(
        hosts.map(({ name }) => name),
        activity,
      );
      const results = await Promise.all(
        hosts.map(async (host, index) => {
          const phase = lines[index] ?? SILENT_PHASE;
          try {
            const [result, message] = await work(host, phase);
            phase.ok(message);
            return [result];
          } catch (error) {
            phase.warn(messageOf(error));
            fail(host.name, error);
            return [];
          }
        }),
      );
      assertNotStopped();
      return results.flat();
    },
  };
}

/** Returns the plan of `tailmox up` on a host, without the warnings that have already been shown. */
export async function planOf(
  controller: Controller,
  one: RemoteHost,
  phase: Phase,
  flags: readonly string[],
): Promise<RemoteResult> {
  const end = await planThere(one.host, runOn(controller, one, phase, flags));
  // The host would refuse for these after the user has confirmed its plan.
  if (!controller.options.dryRun) throwAll(end.risks ?? []);
  const warnings = end.warnings.filter((message) => !controller.shownWarnings.has(`${one.name}: ${message}`));
  for (const message of warnings) controller.shownWarnings.add(`${one.name}: ${message}`);
  return { ...end, warnings };
}

export function runOn(
  controller: Controller,
  { name }: RemoteHost,
  phase: Phase,
  flags: readonly string[],
): RemoteRun {
  const { authKey, upMs, site, targets } = controller.options;
  const isNew = flags.includes("--create") || flags.includes("--join");
  const all =
    site === undefined ? flags : [...flags, ...siteFlagFor(site, name, isNew || targets.length === 1)];
  const visit: RemoteRun["visit"] = (message, url) =>
    controller.ui.progress.visit(`${name}: ${message}`, url);
  return { flags: all, authKey, timeoutMs: upMs, onProgress: phase.update, visit };
}

interface Planned {
  readonly name: string;
  readonly end: Pick<RemoteResult, "plans" | "warnings">;
}

/** Merges the plans of several hosts. A line that all share appears once, and any other names its hosts. */
export function planFor(hosts: readonly Planned[]): ShownPlan {
  const names = namesOf(hosts);
  const of = (lines: readonly { readonly name: string; readonly line: string }[]) =>
    [...Map.groupBy(lines, ({ line }) => line)].map(([line, those]) => {
      const isAll = those.length === hosts.length;
      return { line, on: isAll ? "" : namesOf(those) };
    });
  // The longest plan comes first, so that steps for only some hosts precede the shared steps that follow them.
  const longest = hosts.toSorted((a, b) => stepsOf(b).length - stepsOf(a).length);
  const steps = longest.flatMap((one) =>
    stepsOf(one).map(({ title, why }) => ({ name: one.name, line: title, why })),
  );
  const losses = hosts.flatMap(({ name, end }) =>
    [...end.warnings, ...end.plans.flatMap((plan) => plan.losses)].map((line) => ({ name, line })),
  );
  return {
    title: `Plan for ${names}`,
    steps: of(steps).map(({ line, on }) => {
      const why = steps.find((step) => step.line === line)?.why;
      return { title: on === "" ? line : `${on}: ${line}`, ...(why !== undefined && { why }) };
    }),
    losses: of(losses).map(({ line, on }) => (on === "" ? line : `${on}: ${line}`)),
    question: `Continue with ${names}?`,
  };
}

function stepsOf({ end }: Planned): ShownPlan["steps"] {
  return end.plans.flatMap(({ steps }) => steps);
}

export function namesOf(hosts: readonly { readonly name: string }[]): string {
  return hosts.map(({ name }) => name).join(", ");
}
