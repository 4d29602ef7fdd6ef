import { z } from "zod";
import { messageOf, UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import type { Journal } from "../host/log.ts";
import { readState } from "../host/state-file.ts";
import type { Ask } from "../host/ui.ts";
import { networkOf, overlaps, parsePrefix, TAILNET_RANGE } from "../ip.ts";
import { NETWORK_STATE } from "../state/records/network.ts";
import { HOSTED_API, openControlPlane } from "../tailnet/api/open.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import { type Credential, parseCredential } from "../tailnet/keys.ts";
import type { Features, GuestAccess } from "../tailnet/policy/needs.ts";
import { parseSelector } from "../tailnet/policy/rules.ts";
import type { Dialect } from "../tailnet/policy/text.ts";
import type { changeFlags, Flags, Given } from "./command.ts";
import { givenSecret, readSecretFile, sourceName } from "./flags.ts";
import { askOnTerminal } from "./prompt.ts";
import { type CommandContext, changeHere, type Done } from "./run.ts";

/** The flags of every command that uses the control server's API. */
export const apiFlags = {
  apiUrl: [
    "--api-url <URL>",
    "URL of the control server's API (default: TAILMOX_API_URL, or Tailscale's hosted API)",
    z.url({ protocol: /^https?$/ }).optional(),
  ],
  credentials: [
    "--credentials <FILE>",
    "file with an API token or OAuth client secret; - reads standard input",
    z.string().optional(),
  ],
} as const satisfies Flags;

export const tagName = z
  .string()
  .regex(/^tag:[A-Za-z][A-Za-z0-9-]*$/, "a tag is tag: followed by letters, digits and hyphens");

export const tagFlag = {
  tag: ["--tag <TAG>", "Tailscale tag of the cluster's hosts", tagName.default("tag:tailmox")],
} as const satisfies Flags;

export const USUAL_SERVICE = "svc:tailmox";

export const serviceName = z
  .string()
  .regex(/^svc:[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/, "a Service name is svc: followed by a DNS label");

/** The flags that name the features that a cluster uses. */
export const featureFlags = {
  ...tagFlag,
  admins: [
    "--admins <WHO...>",
    "who may reach the web interface (default: autogroup:admin; on Headscale, autogroup:member)",
    z.array(z.string().refine(isSource, "not a user, group, tag, autogroup or address")).optional(),
  ],
  adminSsh: ["--admin-ssh", "let the same people reach the nodes and the QDevice host over SSH"],
  web: ["--no-web", "let only the nodes themselves reach the web interface"],
  console: ["--no-console", "omit the ports for VNC and SPICE consoles between nodes"],
  migration: [
    "--no-migration",
    "omit the ports for migration with type=insecure; migration over SSH still works",
  ],
  qdevice: [
    "--qdevice <HOST>",
    "allow access to a QDevice host with this tailnet address or tag",
    z.string().refine(isHost, "an IP address or a tag").optional(),
  ],
  service: [
    "--service <SERVICE>",
    "name of the Tailscale Service for the web interface, or none (default: svc:tailmox if the tailnet uses it)",
    z
      .union([serviceName, z.literal("none")], "a Service name is svc: followed by a DNS label, or none")
      .optional(),
  ],
  guestSubnet: [
    "--guest-subnet <SUBNET...>",
    "home subnets or addresses of guests that keep their address, or none (default: those of tailmox network)",
    z
      .array(
        z
          .string()
          .refine(isGuestSubnet, "an IPv4 subnet outside the tailnet, such as 192.168.1.0/24, or none"),
      )
      .refine(isNoneAlone, "none cannot be combined with a subnet")
      .optional(),
  ],
  guestUsers: [
    "--guest-users <WHO...>",
    "who may reach guests at other sites, or none (default: autogroup:member)",
    z
      .array(
        z
          .string()
          .refine(
            (term) => term === "none" || isSource(term),
            "not a user, group, tag, autogroup or address",
          ),
      )
      .refine(isNoneAlone, "none cannot be combined with a user")
      .optional(),
  ],
} as const satisfies Flags;

/** headscale has neither administrators' groups nor Services (docs/dev/facts/tailscale.md#headscale). */
export function featuresOf(flags: Given<typeof featureFlags>, dialect: Dialect): Features {
  const { tag, admins, adminSsh, web, console, migration, qdevice, service } = flags;
  const usual = dialect === "headscale" ? "autogroup:member" : "autogroup:admin";
  if (dialect === "headscale" && service !== undefined && service !== "none") {
    throw new UserError("E_NO_SUCH_FEATURE", "Headscale does not support Tailscale Services", {
      likely: "Services need Tailscale's hosted control server",
      fix: "omit --service",
    });
  }
  const who = admins ?? [usual];
  return {
    tag,
    admins: web ? who : [],
    ...(adminSsh && { sshAdmins: who }),
    migration,
    console,
    qdevice,
    service: service === "none" || !web ? undefined : service,
  };
}

/** Without --guest-subnet, the subnets come from the network table, which only a node can have. */
export async function guestAccessOf(
  { guestSubnet, guestUsers }: Pick<Given<typeof featureFlags>, "guestSubnet" | "guestUsers">,
  here: Pick<Reader, "text">,
): Promise<GuestAccess | undefined> {
  const given = guestSubnet ?? (await recordedSubnets(here));
  const prefixes = given.flatMap((subnet) => parsePrefix(subnet) ?? []);
  const subnets = [...new Set(prefixes.map(({ address, bits }) => networkOf(address, bits)))];
  const users = (guestUsers ?? ["autogroup:member"]).filter((user) => user !== "none");
  if (subnets.length > 0) return { subnets, users };
  if (guestUsers === undefined) return undefined;
  throw new UserError("E_USAGE", "--guest-users needs the guests' subnets", {
    likely: "this host is not a node on which tailmox network is enabled",
    fix: "add --guest-subnet SUBNET",
  });
}

async function recordedSubnets(here: Pick<Reader, "text">): Promise<string[]> {
  try {
    const table = await readState(here, NETWORK_STATE);
    return table && !table.disabled ? table.lans.map(({ subnet }) => subnet) : [];
  } catch (cause) {
    throw new UserError("E_STATE_FILE", `the guests' subnets could not be read from ${NETWORK_STATE.path}`, {
      likely: messageOf(cause),
      fix: "name them with --guest-subnet SUBNET..., or leave out their rules with --guest-subnet none",
      cause,
    });
  }
}

/**
 * Opens the control server's API with a credential from a file, the environment or a prompt, but never from an
 * argument. Throws E_API_CREDENTIALS.
 */
export async function openPlane(
  { apiUrl, credentials, json }: Given<typeof apiFlags> & { readonly json?: boolean | undefined },
  onRetry: (message: string) => void,
  journal: Journal,
  ask = json ? undefined : askOnTerminal(),
): Promise<ControlPlane> {
  const url = apiUrl ?? process.env.TAILMOX_API_URL ?? HOSTED_API;
  return openControlPlane(url, await credentialFor(credentials, url, ask), { onRetry, journal });
}

/** Opens the API only if a credential was given, for commands that also work without one. */
export async function planeIfGiven(
  flags: Given<typeof apiFlags>,
  onRetry: (message: string) => void,
  journal: Journal,
): Promise<ControlPlane | undefined> {
  return hasCredentials(flags) ? openPlane(flags, onRetry, journal) : undefined;
}

export function hasCredentials({ credentials }: Given<typeof apiFlags>): boolean {
  const inEnvironment = givenSecret("TAILMOX_API_TOKEN") || givenSecret("TAILMOX_OAUTH_CLIENT_SECRET");
  return credentials !== undefined || Boolean(inEnvironment);
}

/** Runs a command that changes the tailnet and nothing on this host. */
export function changeTailnet(
  command: string,
  flags: Given<typeof apiFlags & typeof changeFlags>,
  work: (plane: ControlPlane, context: CommandContext) => Promise<Done>,
  stream?: NodeJS.WriteStream,
): Promise<number> {
  const withPlane = async (context: CommandContext) =>
    work(await openPlane(flags, context.screen.say, context.journal), context);
  return changeHere(command, flags, withPlane, { isTailnetOnly: true, ...(stream && { stream }) });
}

async function credentialFor(
  file: string | undefined,
  url: string,
  ask: Ask | undefined,
): Promise<Credential> {
  const token = givenSecret("TAILMOX_API_TOKEN");
  const id = givenSecret("TAILMOX_OAUTH_CLIENT_ID");
  const secret = givenSecret("TAILMOX_OAUTH_CLIENT_SECRET");
  if (file !== undefined)
    return parseCredential(await readSecretFile(file, "--credentials"), `the content of ${sourceName(file)}`);
  if (token) return parseCredential(token, "TAILMOX_API_TOKEN");
  if (secret) return parseCredential(id ? `${id}\n${secret}` : secret, "TAILMOX_OAUTH_CLIENT_SECRET");
  const typed = await ask?.password(`API token or OAuth client secret for ${url}`);
  if (typed) return parseCredential(typed, "what you entered");
  throw new UserError("E_API_CREDENTIALS", `no API credential was given for ${url}`, {
    likely:
      "none of --credentials, TAILMOX_API_TOKEN and TAILMOX_OAUTH_CLIENT_SECRET is set, and none was entered at a prompt",
    fix: "create an API token or OAuth client (see tailmox help tailnet), and pass it with --credentials FILE",
  });
}

/** Whether a value is allowed in `src`. Nothing that could end a string in the policy file is. */
function isSource(term: string): boolean {
  return !/["\\\s]/.test(term) && !["unknown", "host", "service"].includes(parseSelector(term).kind);
}

/** A rule for tailnet addresses would open the nodes and everybody's devices. */
function isGuestSubnet(text: string): boolean {
  const prefix = parsePrefix(text);
  return (
    text === "none" || (prefix?.family === "ipv4" && prefix.bits >= 8 && !overlaps(prefix, TAILNET_RANGE))
  );
}

function isNoneAlone(values: readonly string[]): boolean {
  return values.length === 1 || !values.includes("none");
}

function isHost(term: string): boolean {
  return ["prefix", "tag"].includes(parseSelector(term).kind) && !/["\\\s]/.test(term);
}
