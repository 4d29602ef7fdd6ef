import { z } from "zod";
import { type ErrorCode, messageOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { parseJson } from "../../host/json.ts";
import { type Journal, keepSecret, noJournal } from "../../host/log.ts";
import { trustedFetch } from "../../host/tls.ts";
import { isPrivate } from "../../ip.ts";
import type { Credential } from "../keys.ts";

/** One request to a control server's API. */
interface ApiRequest {
  readonly method: "GET" | "POST" | "PUT" | "DELETE";
  /** An absolute path, such as "/api/v2/tailnet/-/acl". */
  readonly path: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
  /** The scope that an OAuth client needs for this request. The error for a 403 names it. */
  readonly scope: string;
  /** The status codes, besides 2xx, that the caller handles itself. */
  readonly expect?: readonly number[];
}

interface ApiAnswer {
  readonly status: number;
  readonly headers: Headers;
  readonly text: string;
}

export interface Api {
  readonly url: string;
  readonly isOauth: boolean;
  /** Throws E_API_*. */
  request(request: ApiRequest): Promise<ApiAnswer>;
  /** Sends a request and parses the response. Throws E_API_ANSWER if it does not match the schema. */
  json<T extends z.ZodType>(schema: T, request: ApiRequest): Promise<z.output<T>>;
}

export interface ApiOptions {
  /** The timeout of each request. The default is 20 s. */
  readonly timeoutMs?: number;
  readonly onRetry?: (message: string) => void;
  /** Receives an entry for every response. */
  readonly journal?: Journal;
}

/**
 * Opens the API of a control server. After a 429, it waits for as long as Retry-After says, at most twice and no longer
 * than MAX_WAIT_MS. After a 5xx or a broken connection, it repeats only requests that cannot take effect twice
 * (docs/dev/facts/tailscale.md#control-api). Throws E_API_PLAIN if the credential would be sent unencrypted.
 */
export function openApi(url: string, credential: Credential, options: ApiOptions = {}): Api {
  // Tailscale's documentation gives the URL with the API version at its end.
  const base = url.replace(/(?:\/api\/v\d+)?\/*$/, "");
  assertSafe(base);
  const { timeoutMs = 20_000, onRetry = () => undefined, journal = noJournal } = options;
  let token = credential.kind === "token" ? credential.token : undefined;

  const send = async ({ method, path, headers, body }: Omit<ApiRequest, "scope">): Promise<ApiAnswer> => {
    const started = clock.monotonic();
    try {
      const answer = await trustedFetch(`${base}${path}`, {
        method,
        headers: { Accept: "application/json", ...headers },
        ...(body !== undefined && { body }),
        redirect: "error",
        signal: AbortSignal.timeout(timeoutMs),
      });
      // text() would drop a byte order mark, which is part of the policy.
      const bytes = await answer.arrayBuffer();
      const ms = Math.round(clock.monotonic() - started);
      journal.write({ event: "request", method, path, status: answer.status, ms });
      return { status: answer.status, headers: answer.headers, text: DECODER.decode(bytes) };
    } catch (cause) {
      throw unreachable(base, cause);
    }
  };

  const sendWithRetries = async (request: Omit<ApiRequest, "scope">): Promise<ApiAnswer> => {
    const mayRepeat = request.method !== "POST";
    for (let attempt = 0; ; attempt++) {
      const answer = await send(request).catch((error: unknown) => {
        // After a timeout there is no point in waiting again.
        const hasTimedOut = error instanceof UserError && isTimeout(error.cause);
        if (mayRepeat && attempt < 2 && !hasTimedOut) return undefined;
        throw error;
      });
      if (answer?.status !== 429 && answer && (answer.status < 500 || !mayRepeat || attempt >= 2))
        return answer;
      const waitMs = retryDelayMs(answer, attempt);
      if (answer?.status === 429 && (attempt >= 2 || waitMs > MAX_WAIT_MS)) throw busy(base, waitMs);
      onRetry(`Retrying the request to ${new URL(base).host} in ${(waitMs / 1000).toFixed(1)} s`);
      await clock.sleep(waitMs);
    }
  };

  const authorize = async (): Promise<string> => {
    if (token !== undefined || credential.kind === "token") return token ?? "";
    const { clientId, clientSecret } = credential;
    const form = new URLSearchParams({
      client_id: clientId,
      client_secret: clientSecret,
      grant_type: "client_credentials",
    });
    const answer = await sendWithRetries({
      method: "POST",
      path: "/api/v2/oauth/token",
      headers: { "Content-Type": "application/x-www-form-urlencoded" },
      body: form.toString(),
    });
    const parsed = tokenJson.safeParse(parseJson(answer.text));
    if (answer.status !== 200 || !parsed.success) throw failureOf(answer, "the OAuth client", base);
    token = parsed.data.access_token;
    keepSecret(token);
    return token;
  };

  const request: Api["request"] = async ({ scope, expect = [], ...rest }) => {
    for (let attempt = 0; ; attempt++) {
      const bearer = await authorize();
      const headers = { Authorization: `Bearer ${bearer}`, ...rest.headers };
      const answer = await sendWithRetries({ ...rest, headers });
      if ((answer.status >= 200 && answer.status < 300) || expect.includes(answer.status)) return answer;
      // An OAuth token is valid for an hour, so one that has expired in the meantime is replaced once.
      if (answer.status === 401 && credential.kind === "oauth" && attempt === 0) token = undefined;
      else throw failureOf(answer, scope, base);
    }
  };

  return {
    url: base,
    isOauth: credential.kind === "oauth",
    request,
    async json(schema, asked) {
      const answer = await request(asked);
      const parsed = schema.safeParse(parseJson(answer.text));
      if (parsed.success) return parsed.data;
      throw new UserError(
        "E_API_ANSWER",
        `tailmox cannot parse the response to ${asked.method} ${asked.path}`,
        {
          likely: `the URL is not a Tailscale or Headscale API, or the server is much newer than tailmox: ${answer.text.slice(0, 120)}`,
          fix: "check --api-url",
        },
      );
    },
  };
}

/** The parts of a request that sends JSON. */
export function withJson(method: "POST" | "PUT", body: object) {
  return { method, body: JSON.stringify(body), headers: { "Content-Type": "application/json" } };
}

const DECODER = new TextDecoder("utf-8", { ignoreBOM: true });

const tokenJson = z.object({ access_token: z.string().min(1) });

/** Retry-After is a number of seconds or a date. Without it, the delays are 1, 2 and 4 s, with jitter. */
function retryDelayMs(answer: ApiAnswer | undefined, attempt: number): number {
  const asked = answer?.headers.get("Retry-After") ?? "";
  if (/^\d+$/.test(asked)) return Number(asked) * 1_000;
  const date = Date.parse(asked);
  if (!Number.isNaN(date)) return Math.max(0, date - clock.now());
  return 1_000 * 2 ** attempt * (0.75 + Math.random() / 2);
}

function assertSafe(url: string): void {
  const { protocol, hostname } = parseUrl(url);
  const isLocal = hostname === "localhost" || hostname === "[::1]" || isPrivate(hostname);
  if (protocol === "https:" || (protocol === "http:" && isLocal)) return;
  throw new UserError("E_API_PLAIN", `the credential would be sent unencrypted to ${url}`, {
    likely: "the URL uses plain HTTP with a public address",
    fix: "use an https:// URL or a private address",
  });
}

function parseUrl(url: string): URL {
  try {
    return new URL(url);
  } catch (cause) {
    throw new UserError("E_USAGE", `"${url}" is not a valid API URL`, {
      likely: "http:// or https:// is missing",
      fix: "give a full URL, such as --api-url https://api.tailscale.com",
      cause,
    });
  }
}

function isTimeout(cause: unknown): boolean {
  return cause instanceof Error && cause.name === "TimeoutError";
}

export function unreachable(base: string, cause: unknown): UserError {
  return new UserError("E_API_UNREACHABLE", `cannot reach ${base}`, {
    likely: isTimeout(cause) ? "the request timed out" : messageOf(cause),
    fix: "check --api-url, and this machine's DNS, clock and proxy settings",
    cause,
  });
}

/** The longest Retry-After that is honoured. */
const MAX_WAIT_MS = 30_000;

function busy(base: string, waitMs: number): UserError {
  return new UserError(
    "E_API_BUSY",
    `${base} is rate limiting requests, and accepts the next one in ${Math.ceil(waitMs / 1000)} s`,
    {
      likely: `this tailnet has sent too many requests (429), and tailmox waits at most ${MAX_WAIT_MS / 1000} s`,
      fix: "nothing was changed; try again later",
    },
  );
}

/**
 * The body of a control server's refusal. `data` names the policy tests that failed
 * (docs/dev/facts/tailscale.md#control-api). Headscale gives its reason in `message`, and since 0.30 in `detail` and
 * `errors` (docs/dev/facts/tailscale.md#headscale).
 */
const failureJson = z.object({
  message: z.string().default(""),
  detail: z.string().default(""),
  errors: z.array(z.object({ message: z.string().default("") })).nullish(),
  data: z
    .array(
      z.object({
        user: z.string().default(""),
        errors: z.array(z.string()).nullish(),
        warnings: z.array(z.string()).nullish(),
      }),
    )
    .nullish(),
});

/**
 * Returns the warnings about a policy that the server accepts, or undefined if it rejects the policy. A response with
 * only warnings has a `message` as well, so that field does not prove a rejection.
 */
export function warningsOnly(text: string): string[] | undefined {
  const parsed = failureJson.safeParse(parseJson(text === "" ? "{}" : text));
  if (!parsed.success) return undefined;
  const { message, data } = parsed.data;
  const of = data ?? [];
  if (of.some(({ errors }) => errors?.length)) return undefined;
  const warnings = of.flatMap(({ user, warnings: own }) => (own ?? []).map((one) => `${user}: ${one}`));
  return message === "" || warnings.length > 0 ? warnings : undefined;
}

/** The message of a refusal, with a line for each failed test. */
export function formatRefusal(text: string): string {
  const parsed = failureJson.safeParse(parseJson(text));
  if (!parsed.success) return text.trim().slice(0, 300);
  const { message, detail, errors: reasons, data } = parsed.data;
  const tests = (data ?? []).flatMap(({ user, errors, warnings }) =>
    [...(errors ?? []), ...(warnings ?? [])].map((one) => `${user}: ${one}`),
  );
  const parts = [message, detail, ...(reasons ?? []).map((reason) => reason.message), ...tests];
  return parts.filter((message) => message !== "").join("\n");
}

/** Turns a refusal into an error for the user. `scope` is the permission that the request needs. */
function failureOf({ status, text }: ApiAnswer, scope: string, base: string): UserError {
  const likely = formatRefusal(text) || `status ${status}`;
  const refusal = (code: ErrorCode, what: string, fix: string) =>
    new UserError(code, `${what} (${status})`, { likely, fix });
  switch (status) {
    case 401:
      return refusal(
        "E_API_LOGIN",
        `${base} does not accept this credential`,
        "create a new credential in the admin console (on a Headscale server: headscale apikeys create), and pass it with --credentials FILE",
      );
    case 403:
      return refusal(
        "E_API_SCOPE",
        `the credential lacks permission for this request: it needs ${scope}`,
        `give the OAuth client the scope ${scope}, or use an administrator's API token`,
      );
    case 404:
      return refusal(
        "E_API_NOT_FOUND",
        "the control server did not find the requested item",
        `check in the admin console that it exists, and that the credential has the scope ${scope}`,
      );
    case 409:
      return refusal(
        "E_API_CONFLICT",
        "the control server reports a conflict",
        "correct the problem in the server's message above, then try again",
      );
  }
  const what = `${base} refused the request`;
  if (likely.includes("requested tags")) {
    const fix =
      "add the tag to tagOwners in the tailnet policy. An OAuth client must have that tag. If it has others too, list the tag there as its own owner";
    return refusal("E_API_ANSWER", what, fix);
  }
  return status >= 500
    ? refusal("E_API_BUSY", what, "the server has a problem; try again later")
    : refusal("E_API_ANSWER", what, "correct the problem in the server's message above");
}
