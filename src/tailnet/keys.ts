import { UserError } from "../errors.ts";
import { keyLines } from "../host/given-file.ts";
import { keepSecret } from "../host/log.ts";

/** An administrator's credential for a control server. */
export type Credential =
  | { readonly kind: "token"; readonly token: string }
  | { readonly kind: "oauth"; readonly clientId: string; readonly clientSecret: string };

/** What a text is by its form (docs/dev/facts/tailscale.md#tags-and-keys). Each name completes "it is ...". */
const KINDS = {
  auth: "an auth key, which logs hosts in but gives no access to the API",
  api: "an API token",
  client: "an OAuth client secret",
  /** Tailscale's early keys do not say what they are for. */
  untyped: "a Tailscale key",
  other: "a key for another purpose",
  id: "only the ID of a key, without its secret part",
  shortened: "shortened, as in a list of keys",
  cut: "too short, so its end is missing",
  prefix: "a key whose beginning is missing or has been changed",
  damaged: "a key with characters that are not valid in one",
  unknown: "not in the form of any Tailscale or Headscale key",
} as const;

/** A key that is signed for tailnet lock ends with base64, and an OAuth client secret may end with options. */
const PREFIXED = /^(?:tskey|hskey)-[\w-]+(?:--TL[\w+/-]+|\?[\w=&.:,%/-]*)?$/;
const TAILSCALE_ID = /^(?:tskey-(?:[a-z]+-)?)?\w+CNTRL-?$/;
const HEADSCALE_ID = /^hskey-[a-z]+-[\w-]{12}-?$/;
/**
 * Tailscale documents no lengths, so only clear cases count: an auth key without a secret part, a few characters after
 * an ID of the usual form, and less than the 64 that follow Headscale's ID.
 */
const CUT =
  /^(?:[th]skey-auth-\w+|tskey-(?:[a-z]+-)?\w{6,}CNTRL-\w{1,15}|hskey-[a-z]+-[\w-]{12}-[\w-]{1,63})(?:$|\?)/;
const REMAINS = /^(?:[th]?s?key-(?:auth|api|client)-|[\w-]{0,40}CNTRL-)/i;
/** Before 0.28, Headscale's keys had no prefix. */
const OLD_HEADSCALE_AUTH = /^[0-9a-f]{48}$/;
const OLD_HEADSCALE_API = /^[\w-]{7,10}\.[\w-]{32,43}$/;

function kindOf(text: string): keyof typeof KINDS {
  if (OLD_HEADSCALE_AUTH.test(text)) return "auth";
  if (OLD_HEADSCALE_API.test(text)) return "api";
  if (TAILSCALE_ID.test(text) || HEADSCALE_ID.test(text)) return "id";
  const [, issuer, type] = /^(tskey|hskey)-(?:([a-z]+)(?:-|$))?/.exec(text) ?? [];
  if (issuer === undefined) return REMAINS.test(text) ? "prefix" : "unknown";
  if (/\.\.|[…*•]|^\w+-(?:auth|api|client)?-?$/.test(text)) return "shortened";
  if (!PREFIXED.test(text) || /.(?:tskey|hskey)-/.test(text)) return "damaged";
  if (CUT.test(text)) return "cut";
  if (type === "auth" || type === "api" || type === "client") return type;
  if (type === "oauthtok") return "api";
  return issuer === "hskey" || type === "scim" || type === "webhook" ? "other" : "untyped";
}

/** Whether only a Headscale server can have issued this key. */
export function isHeadscaleKey(key: string): boolean {
  return key.startsWith("hskey-") || OLD_HEADSCALE_AUTH.test(key) || OLD_HEADSCALE_API.test(key);
}

/**
 * Parses an auth key before anything is installed, because a control server would only call it invalid. `source` names
 * where the text came from. Throws E_SECRET, whose message never contains the text.
 */
export function parseAuthKey(text: string, source: string, loginServer: string | undefined): string {
  const lines = keyLines(text);
  for (const line of lines) keepSecret(line);
  const [key = ""] = lines;
  const wrong = lines.length > 1 ? `it has ${lines.length} lines` : whyNoAuthKey(key, loginServer);
  if (wrong === undefined) return key;
  throw new UserError("E_SECRET", `${source} does not contain an auth key: ${wrong}`, {
    likely: "this is the wrong file, or the key was not copied completely",
    fix: "provide only the key, exactly as the control server showed it when it was created (Tailscale's keys begin with tskey-auth-)",
  });
}

function whyNoAuthKey(key: string, loginServer: string | undefined): string | undefined {
  if (key === "") return "it is empty";
  const kind = kindOf(key);
  if (kind === "auth" || kind === "client" || kind === "untyped") return undefined;
  // A control server other than Headscale has forms of its own.
  if (kind === "unknown" && loginServer !== undefined && /^[\w.-]{24,}$/.test(key)) return undefined;
  return `it is ${KINDS[kind]}`;
}

/**
 * Parses an API token, an OAuth client secret, or a client ID and its secret on two lines. Throws E_API_CREDENTIALS,
 * whose message never contains the text. Source: docs/dev/facts/tailscale.md#control-api.
 */
export function parseCredential(text: string, source = "the credential"): Credential {
  const lines = keyLines(text);
  for (const line of lines) keepSecret(line);
  const refusal = (likely: string) =>
    new UserError("E_API_CREDENTIALS", `${source} is neither an API token nor an OAuth client`, {
      likely: `${likely}; nothing was sent`,
      fix: "provide only an API token (tskey-api-... or hskey-api-...) or an OAuth client secret (tskey-client-...), which needs no client ID",
    });
  const [first, second] = lines;
  if (first === undefined) throw refusal("it is empty");
  if (lines.length > 2) throw refusal(`it has ${lines.length} lines`);
  // The options that follow a secret are for logins only.
  const [clientSecret] = lines.find((line) => kindOf(line) === "client")?.split("?") ?? [];
  if (clientSecret !== undefined) {
    const ownId = clientSecret.split("-")[2] ?? "";
    const clientId = lines.find((line) => kindOf(line) !== "client") ?? ownId;
    if (lines.filter((line) => kindOf(line) === "client").length > 1) throw refusal("it has two secrets");
    if (clientId === ownId || /^\w+CNTRL$/.test(clientId)) return { kind: "oauth", clientId, clientSecret };
    throw refusal("what comes with the client secret is not its client ID, which you can leave out");
  }
  if (second !== undefined) {
    const [one, other] = [KINDS[kindOf(first)], KINDS[kindOf(second)]];
    if (one === other) throw refusal(`it has two lines, and each is ${one}`);
    throw refusal(`it has two lines, of which the first is ${one}, and the second is ${other}`);
  }
  const kind = kindOf(first);
  if (kind === "api" || kind === "untyped") return { kind: "token", token: first };
  throw refusal(`it is ${KINDS[kind]}`);
}
