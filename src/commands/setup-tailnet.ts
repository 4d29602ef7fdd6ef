/** Prepares the tailnet for `tailmox setup`: through its API if there are credentials, and otherwise by the owner's hands. */

import type { Given } from "../cli/command.ts";
import { policyDialog } from "../cli/policy-dialog.ts";
import type { CommandContext } from "../cli/run.ts";
import { type apiFlags, hasCredentials, openPlane } from "../cli/tailnet-flags.ts";
import { reasonOf, UserError } from "../errors.ts";
import { wrapMarked } from "../format.ts";
import { BACKUPS } from "../host/host.ts";
import { keepSecret, plain } from "../host/log.ts";
import type { Consent, Guide } from "../host/ui.ts";
import { QDEVICE_TAG } from "../membership/index.ts";
import { GUEST_USERS } from "../setup/guest-network.ts";
import type { TailnetAdmin } from "../setup/stage.ts";
import { applyPolicy } from "../tailnet/api/change-policy.ts";
import type { HeadscaleVersion } from "../tailnet/api/headscale.ts";
import { detectHeadscale } from "../tailnet/api/open.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import { adminPage } from "../tailnet/cli/login.ts";
import { type EditOptions, editPolicy } from "../tailnet/policy/edit.ts";
import type { Features } from "../tailnet/policy/needs.ts";
import type { Policy } from "../tailnet/policy/read-policy.ts";
import { describeGuestAccess, newlyOpened } from "../tailnet/policy/subnet-routers.ts";
import type { Dialect } from "../tailnet/policy/text.ts";
import { assertWholePolicy, unsavedPolicy } from "../tailnet/policy/unsaved.ts";

export interface TailnetOptions extends Given<typeof apiFlags>, Consent {
  readonly tag: string;
  /** It is undefined for Tailscale's own control server. */
  readonly loginServer: string | undefined;
  readonly mayOpenLans: boolean;
}

export interface Tailnet extends TailnetAdmin {
  /** Gives the policy what a new cluster needs. Returns whether the tag is new, so that this must be the first host. */
  prepare(own?: OwnNetwork): Promise<boolean>;
  /** The subnets whose rules for guests the owner has saved together with those of the cluster. */
  pastedSubnets(): readonly string[];
  plane(): ControlPlane | undefined;
  /** It is undefined if there are no credentials, and the owner has pasted none. */
  policy(): Promise<Policy | undefined>;
  /** The control server for a login. The API of Headscale is at the same URL. */
  loginServer(): string | undefined;
}

/** What the first host knows about its own network before it is in the tailnet. */
interface OwnNetwork {
  readonly subnets: readonly string[];
  /** The routes that it advertises already. */
  readonly routes: readonly string[];
}

/** What was added to the policy. It is undefined if the owner has left the policy alone, or could not be asked. */
type Outcome = readonly string[] | undefined;

type Screen = Pick<CommandContext, "host" | "screen" | "progress" | "journal" | "ask" | "guide">;

/** Throws E_API_* for credentials that cannot be used. */
export async function openTailnet(options: TailnetOptions, context: Screen): Promise<Tailnet> {
  const { host, screen, guide, journal } = context;
  const { tag, loginServer } = options;
  let known: Promise<HeadscaleVersion | undefined> | undefined;
  const headscaleOf = async () => {
    if (loginServer) known ??= detectHeadscale(loginServer.replace(/\/+$/, ""));
    return known;
  };
  let pasted: Policy | undefined;
  let pastedSubnets: readonly string[] = [];
  const open = async () => {
    // A credential goes to the login server only if that has an API of its own.
    const isOwn = !options.apiUrl && !process.env.TAILMOX_API_URL && (await headscaleOf()) !== undefined;
    const flags = { ...options, apiUrl: isOwn ? loginServer : options.apiUrl, json: !guide };
    return openPlane(flags, screen.say, journal, guide);
  };
  let plane = hasCredentials(options) ? await open() : undefined;

  const ensure = async (
    featuresFor: (dialect: Dialect) => Features,
    decline: string,
    own?: OwnNetwork,
  ): Promise<Outcome> => {
    if (!plane && guide) {
      const way = await guide.pick("How should the tailnet policy get its rules?", [
        ["paste", "Show me what to paste"],
        ["api", "With an API token or OAuth client, which tailmox does not store"],
        ["decline", decline],
      ]);
      if (way === "paste") {
        const headscale = await headscaleOf();
        const dialect: Dialect = headscale ? "headscale" : "hosted";
        // Tests are added only where the server can be asked whether it accepts them.
        const how = {
          features: featuresFor(dialect),
          dialect,
          hasGrants: headscale?.hasGrants,
          style: undefined,
          tests: false,
        };
        const { text, added, features } = await byHand(how, own, loginServer, guide, screen.say);
        if (own) pastedSubnets = features.guests?.subnets ?? [];
        pasted = unsavedPolicy(text, dialect);
        return added;
      }
      if (way === "api") plane = await open();
    }
    return plane ? throughApi(plane, featuresFor(plane.kind), options, context) : undefined;
  };
  const keysFor: Tailnet["keysFor"] = (wanted, reusable = false) => {
    const api = plane;
    if (!api) return undefined;
    const change = {
      what: `create an auth key for ${wanted}`,
      undo: "not needed; it expires within an hour",
    };
    const request = { tag: wanted, seconds: 3_600, reusable, description: "tailmox setup" };
    return async () => {
      const { key } = await host.change(change, () => api.createKey(request));
      keepSecret(key);
      return key;
    };
  };
  // The owner may have narrowed the cluster's other rules, so a later stage adds only its own.
  const least = { tag, admins: [], migration: false, console: false, qdevice: undefined, service: undefined };
  return {
    keysFor,
    plane: () => plane,
    pastedSubnets: () => pastedSubnets,
    policy: async () => (plane ? unsavedPolicy((await plane.policy()).text, plane.kind) : pasted),
    loginServer: () => loginServer ?? (plane?.kind === "headscale" ? plane.url : undefined),
    prepare: async (own) =>
      (await ensure((dialect) => newCluster(tag, dialect), "It has them already", own))?.includes(
        `owner of ${tag}`,
      ) === true,
    allow: async (more) =>
      (await ensure(() => ({ ...least, ...more }), "I will add them later")) !== undefined,
  };
}

/** Headscale has no group of administrators, and SSH for all of its users would be too much. */
function newCluster(tag: string, dialect: Dialect): Features {
  const admins = [dialect === "headscale" ? "autogroup:member" : "autogroup:admin"];
  return {
    ...{ tag, admins, migration: true, console: true, qdevice: QDEVICE_TAG, service: undefined },
    ...(dialect === "hosted" && { sshAdmins: admins }),
    cachesNetworkMap: true,
  };
}

async function throughApi(
  plane: ControlPlane,
  features: Features,
  options: TailnetOptions,
  context: Screen,
): Promise<Outcome> {
  const how = { ...options, features, style: undefined, tests: true, backupDir: BACKUPS };
  const result = await applyPolicy(plane, context.host, how, policyDialog("setup", options, context));
  const phase = context.progress.phase("Policy", "checking");
  if (result.kind === "written") phase.ok(`updated; the previous one is saved in ${result.backup}`);
  else if (result.kind === "dry run") phase.absent("it lacks these rules");
  else phase.ok("it has the rules");
  return result.added;
}

/** Throws E_NOT_AGREED unless the owner says that the new policy is saved. */
async function byHand(
  how: EditOptions,
  own: OwnNetwork | undefined,
  loginServer: string | undefined,
  guide: Guide,
  print: (line: string) => void,
) {
  const { dialect } = how;
  const say = (text: string) => wrapMarked(text).forEach(print);
  const isHeadscale = dialect === "headscale";
  say(
    isHeadscale
      ? "On the Headscale server, copy the output of headscale policy get. If there is no policy yet, paste only {}."
      : `Open ${adminPage(loginServer)}/acls, choose the JSON editor, and copy the whole policy.`,
  );
  const { text, added, features } = await untilUsable(how, own, guide, say);
  if (added.length === 0) {
    say("The policy already has these rules.");
    return { text, added, features };
  }
  print("\n// ---------- The new policy begins here ----------");
  print(plain(text.trimEnd()));
  print("// ---------- The new policy ends here ----------\n");
  say("Your own rules and comments are unchanged.");
  if (features.guests) say(describeGuestAccess(features.guests));
  say(
    isHeadscale
      ? "On the server, save it as a new file, and run headscale policy check -f FILE, because Headscale does not start with a policy that it rejects. tailmox needs Headscale 0.28 or later. " +
          "Then copy it to the file that policy.path names in Headscale's config.yaml, and restart Headscale. " +
          "If that path is empty, set it. With policy.mode: database, run this instead: headscale policy set -f FILE"
      : "In the editor, replace the policy with the new one, and save it.",
  );
  if (await guide.goOn("Have you saved it?")) return { text, added, features };
  throw new UserError("E_NOT_AGREED", "the new policy was not saved", {
    likely: "the answer was no",
    fix: "run tailmox setup again when you can edit the tailnet policy",
  });
}

/**
 * Adds the rules for guests, so that the guest network needs no second paste. Subnet routers cannot be seen yet, so the
 * rules must open nothing more even if one serves each subnet. They never cause a paste of their own.
 */
function withGuestRules(text: string, how: EditOptions, { subnets, routes }: OwnNetwork): Features {
  const features = { ...how.features, guests: { subnets, users: GUEST_USERS } };
  const possible = [
    ...subnets.map((route) => ({ device: "", tags: [], route, isApproved: true })),
    ...routes.map((route) => ({ device: "", tags: [features.tag], route, isApproved: false })),
  ];
  const isHarmless = newlyOpened(unsavedPolicy(text, how.dialect), features, possible).length === 0;
  const isAdded = subnets.length > 0 && isHarmless && editPolicy(text, how).added.length > 0;
  return isAdded ? features : how.features;
}

const MOST_ATTEMPTS = 3;

/** A long text is easily cut off when it is copied, so the owner can try again. Throws E_POLICY_*. */
async function untilUsable(
  how: EditOptions,
  own: OwnNetwork | undefined,
  guide: Guide,
  say: (text: string) => void,
) {
  const { dialect } = how;
  for (let attempt = 1; ; attempt++) {
    const before = await guide.paste("the policy");
    try {
      assertWholePolicy(unsavedPolicy(before, dialect));
      const features = own ? withGuestRules(before, how, own) : how.features;
      const edit = editPolicy(before, { ...how, features });
      const refused = unsavedPolicy(edit.text, dialect).problems.find(
        ({ severity }) => severity === "refused",
      );
      if (!refused) return { ...edit, features };
      throw new UserError("E_POLICY_REFUSED", "the control server would reject the new policy", {
        likely: refused.words,
        fix: "to see the new policy with its problems, run: tailmox tailnet policy print FILE",
      });
    } catch (error) {
      if (!(error instanceof UserError) || attempt === MOST_ATTEMPTS) throw error;
      say(`!! ${reasonOf(error)}`);
    }
  }
}
