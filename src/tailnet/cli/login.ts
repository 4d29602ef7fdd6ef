import { messageOf, UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { trustedFetch } from "../../host/tls.ts";
import { unix } from "../../host/unix-text.ts";
import { isHeadscaleKey } from "../keys.ts";

/** The result of `tailscale up`. */
export type LoginAnswer =
  | { readonly kind: "ok" }
  | { readonly kind: "tags refused" | "key refused" | "failed"; readonly message: string }
  | { readonly kind: "nobody came"; readonly waitingFor: WaitingFor };

/** What a login was still waiting for when it timed out. */
export type WaitingFor = "login" | "approval" | "control server";

/**
 * Distinguishes the ways in which a login fails. Sources: docs/dev/facts/tailscale.md#login,
 * docs/dev/facts/tailscale.md#tags-and-keys.
 */
export function readLoginAnswer(exitCode: number | null, stderr: string): LoginAnswer {
  const message = stderr.trim();
  if (exitCode === 0) return { kind: "ok" };
  if (unix(/requested tags \[.*\] are invalid or not permitted/).test(stderr))
    return { kind: "tags refused", message };
  if (/invalid (?:pre)?auth ?key|invalid key|authkey (?:expired|already used)/i.test(stderr)) {
    return { kind: "key refused", message };
  }
  return { kind: "failed", message };
}

/**
 * Returns why an auth key must not be used, or undefined if it may. By default, an OAuth secret creates an ephemeral
 * device, which is deleted from the tailnet whenever the host is off (docs/dev/facts/tailscale.md#tags-and-keys).
 */
export function keyObjection(key: string, loginServer: string | undefined): string | undefined {
  if (key === "") return "the key is empty";
  if (unix(/\s/).test(key)) return "the key contains whitespace";
  if (key.startsWith("tskey-api-")) return "it is an API access token, not an auth key";
  if (isHeadscaleKey(key) && loginServer === undefined) {
    return "it is a Headscale key, but --login-server URL is missing";
  }
  if (!key.startsWith("tskey-client-")) return undefined;
  const options = new URLSearchParams(key.split("?")[1] ?? "");
  return options.get("ephemeral") === "false"
    ? undefined
    : "this OAuth secret would create an ephemeral device, which is deleted from the tailnet when it goes offline";
}

/**
 * `tailscale up` refuses unless its flags repeat all existing settings, and prints the complete command. This returns
 * the flags of that command that were not `given`, or none if it refused for another reason. Source:
 * docs/dev/facts/tailscale.md#all-settings-or-none.
 */
export function unmentionedFlags(stderr: string, given: readonly string[]): string[] {
  if (!stderr.includes("requires mentioning all")) return [];
  const command = unix(/^\ttailscale up (.+)$/m).exec(stderr)?.[1] ?? "";
  const names = new Set(given.map(flagName));
  return splitArguments(command).filter((arg) => arg.startsWith("--") && !names.has(flagName(arg)));
}

/**
 * Returns the page on which an administrator approves devices. The client derives it in the same way
 * (ipn.Prefs.AdminPageURL).
 */
export function adminPage(loginServer: string | undefined): string {
  return `${ownLoginServer(loginServer)?.replace(/\/+$/, "") ?? "https://login.tailscale.com"}/admin`;
}

/** Returns undefined for Tailscale's own control server. */
export function ownLoginServer(url = ""): string | undefined {
  return url === "" || /^https:\/\/(?:controlplane|login)\.tailscale\.com\/?$/.test(url) ? undefined : url;
}

function flagName(flag: string): string {
  return flag.split("=")[0] ?? flag;
}

/** Splits a command line as a POSIX shell would. The client quotes only with single quotes and backslashes. */
function splitArguments(line: string): string[] {
  const args = line.match(unix(/(?:'[^']*'|\\.|[^\s'\\])+/g)) ?? [];
  return args.map((arg) =>
    arg.replace(
      /'([^']*)'|\\(.)/g,
      (_, quoted: string | undefined, escaped: string | undefined) => quoted ?? escaped ?? "",
    ),
  );
}

/** The files that configure Tailscale's package repository. Source: docs/dev/facts/tailscale.md#installation. */
export const KEYRING_PATH = "/usr/share/keyrings/tailscale-archive-keyring.gpg";
export const LIST_PATH = "/etc/apt/sources.list.d/tailscale.list";

/** The distributions for which Tailscale has an apt repository, by their ID in /etc/os-release. */
export const DISTRIBUTIONS = ["debian", "ubuntu", "raspbian"] as const;
export type Distribution = (typeof DISTRIBUTIONS)[number];

/** Returns the apt source in the form that Tailscale's own updater recognises. */
export function sourcesList(codename: string, distribution: Distribution = "debian"): string {
  return [
    `# Tailscale packages for ${distribution} ${codename}`,
    `deb [signed-by=${KEYRING_PATH}] ${REPOSITORY}/${distribution} ${codename} main`,
    "",
  ].join("\n");
}

/** Fetches the repository's signing key, with a timeout of 20 s. Throws E_TAILSCALE_INSTALL. */
export async function fetchKeyring(codename: string, distribution: Distribution): Promise<Uint8Array> {
  const url = `${REPOSITORY}/${distribution}/${codename}.noarmor.gpg`;
  const answer = await trustedFetch(url, { signal: AbortSignal.timeout(20_000) }).catch((cause: unknown) => {
    throw failed(url, messageOf(cause), cause);
  });
  if (!answer.ok) throw failed(url, `the server answered ${answer.status} ${answer.statusText}`);
  const key = new Uint8Array(await answer.arrayBuffer());
  // The first byte of an OpenPGP packet has its highest bit set, unlike that of a captive portal's page.
  if (key.length < 100 || ((key[0] ?? 0) & 0x80) === 0)
    throw failed(url, "the response is not a signing key");
  return key;
}

const REPOSITORY = "https://pkgs.tailscale.com/stable";

function failed(url: string, likely: string, cause?: unknown): UserError {
  return new UserError("E_TAILSCALE_INSTALL", `${url} could not be fetched`, {
    likely,
    fix: `check that this host can reach the internet (DNS, clock, proxy), then run ${advised("up")} again`,
    cause,
  });
}

/** Otherwise the login never finishes. This keeps the host's address, unlike deleting its device (docs/dev/facts/tailscale.md#headscale). */
export const AFTER_HEADSCALE_LOGOUT =
  "Headscale lets a tagged host log in again only after you have run this on its server, with the host's ID from " +
  "headscale nodes list: headscale nodes expire --disable -i ID";
