import { messageOf, UserError } from "../../errors.ts";
import { trustedFetch } from "../../host/tls.ts";

/** The result of `tailscale up`. */
export type LoginAnswer =
  | { readonly kind: "ok" }
  | { readonly kind: "tags refused"; readonly words: string }
  | { readonly kind: "key refused"; readonly words: string }
  | { readonly kind: "nobody came"; readonly waitingFor: WaitingFor }
  | { readonly kind: "failed"; readonly words: string };

/** What a login still waits for when the time is over. */
export type WaitingFor = "login" | "approval" | "control server";

/**
 * Tells apart the ways in which a login fails. Source: docs/facts/tailscale.md#login,
 * docs/facts/tailscale.md#tags-and-keys.
 */
export function readLoginAnswer(exitCode: number | null, stderr: string): LoginAnswer {
  const words = stderr.trim();
  if (exitCode === 0) return { kind: "ok" };
  if (/requested tags \[.*\] are invalid or not permitted/.test(words))
    return { kind: "tags refused", words };
  if (/invalid (?:pre)?auth ?key|invalid key|authkey (?:expired|already used)/i.test(words)) {
    return { kind: "key refused", words };
  }
  return { kind: "failed", words };
}

/**
 * Why this key must not be used, undefined when it may. An OAuth secret makes an ephemeral node unless told
 * otherwise: the host would be deleted from the tailnet whenever it is off (docs/facts/tailscale.md#tags-and-keys).
 */
export function keyObjection(key: string, loginServer: string | undefined): string | undefined {
  if (key === "") return "the key is empty";
  if (/\s/.test(key)) return "the key contains whitespace";
  if (key.startsWith("tskey-api-")) return "it is an API access token, not an auth key";
  if (key.startsWith("hskey-") && loginServer === undefined) {
    return "it is a Headscale key, but --login-server URL is missing";
  }
  if (!key.startsWith("tskey-client-")) return undefined;
  const options = new URLSearchParams(key.split("?")[1] ?? "");
  return options.get("ephemeral") === "false"
    ? undefined
    : "this OAuth secret would create an ephemeral device, which is deleted from the tailnet when it goes offline";
}

/**
 * The settings that somebody made before, as flags, when `tailscale up` refused because they were missing: it prints
 * the whole command, ours first. None when it refused for another reason. Source:
 * docs/facts/tailscale.md#all-settings-or-none.
 */
export function unmentionedFlags(stderr: string, given: readonly string[]): string[] {
  if (!stderr.includes("requires mentioning all")) return [];
  const command = /^\ttailscale up (.+)$/m.exec(stderr)?.[1] ?? "";
  const names = new Set(given.map(flagName));
  return shellWords(command).filter((word) => word.startsWith("--") && !names.has(flagName(word)));
}

/** Where an administrator approves hosts; the client itself names this page (ipn.Prefs.AdminPageURL). */
export function adminPage(loginServer: string | undefined): string {
  const vendors =
    loginServer === undefined || /^https:\/\/(?:controlplane|login)\.tailscale\.com\/?$/.test(loginServer);
  return `${vendors ? "https://login.tailscale.com" : loginServer.replace(/\/+$/, "")}/admin`;
}

function flagName(flag: string): string {
  return flag.split("=")[0] ?? flag;
}

/** Words as a POSIX shell would part them; the client quotes with single quotes and backslashes. */
function shellWords(line: string): string[] {
  const words = line.match(/(?:'[^']*'|\\.|[^\s'\\])+/g) ?? [];
  return words.map((word) =>
    word.replace(
      /'([^']*)'|\\(.)/g,
      (_, quoted: string | undefined, escaped: string | undefined) => quoted ?? escaped ?? "",
    ),
  );
}

/** The vendor's package repository for a Debian release. Source: docs/facts/tailscale.md#installation. */
export const KEYRING_PATH = "/usr/share/keyrings/tailscale-archive-keyring.gpg";
export const LIST_PATH = "/etc/apt/sources.list.d/tailscale.list";

export type Codename = "bookworm" | "trixie";

/** The list file: one line, by the name and in the form that the vendor's own updater recognises. */
export function sourcesList(codename: Codename): string {
  return [
    `# Tailscale packages for debian ${codename}`,
    `deb [signed-by=${KEYRING_PATH}] ${REPOSITORY} ${codename} main`,
    "",
  ].join("\n");
}

/** Fetches the repository's signing key. Throws E_TAILSCALE_INSTALL. Bounded to 20 s. */
export async function fetchKeyring(codename: Codename): Promise<Uint8Array> {
  const url = `${REPOSITORY}/${codename}.noarmor.gpg`;
  const answer = await trustedFetch(url, { signal: AbortSignal.timeout(20_000) }).catch((cause: unknown) => {
    throw failed(url, messageOf(cause), cause);
  });
  if (!answer.ok) throw failed(url, `the server answered ${answer.status} ${answer.statusText}`);
  const key = new Uint8Array(await answer.arrayBuffer());
  // An OpenPGP packet has its highest bit set: a captive portal's page has not.
  if (key.length < 100 || ((key[0] ?? 0) & 0x80) === 0)
    throw failed(url, "the response is not a signing key");
  return key;
}

const REPOSITORY = "https://pkgs.tailscale.com/stable/debian";

function failed(url: string, likely: string, cause?: unknown): UserError {
  return new UserError("E_TAILSCALE_INSTALL", `${url} could not be fetched`, {
    likely,
    fix: "check that this host can reach the internet (DNS, clock, proxy), then run tailmox up again",
    cause,
  });
}
